//! Loads image archives from transfers, streaming `docker save` output to the daemon a few chunks at a time.
//!
//! The tail of the archive is held back until the transfer's hash is verified, so the daemon never accepts an
//! incomplete archive. The tail is the last nonzero chunk and the trailing zeros, of any length, that mark
//! the end. An archive contains the names of its images, and loading it points those names at the loaded
//! images. If the policy does not allow such a name, the name is pointed back at its previous image.

use std::collections::BTreeMap;
use std::io;
use std::task::{Poll, ready};
use std::time::Duration;

use bollard::Docker as Api;
use bollard::query_parameters::{
    ImportImageOptionsBuilder, ListImagesOptionsBuilder, RemoveImageOptions, TagImageOptionsBuilder,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use phalanx_jobs::{TaskContext, Transfer};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use super::class::Docker;
use super::daemon::{is_podman, to_docker_error};
use super::error::{DockerError, shortened};
use super::policy::Policy;
use super::reference::{Reference, Version};

/// How long a task waits for the archive transfer to start. Callers send it immediately after starting the
/// task.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an archive transfer may stall.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of chunks queued for the daemon. Small, because the transfer has its own queue.
const CHUNKS_MAX: usize = 2;

/// How long the daemon may take to unpack an archive after its last byte. Allows for many gigabytes on a slow
/// disk.
const UNPACK_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The maximum number of image names reported for one archive. Real archives have far fewer.
const NAMES_MAX: usize = 256;

/// Ensures that only one image archive is loaded at a time. A load can repoint image names, and with
/// concurrent loads it would be unclear which archive repointed a name.
static LOAD_LOCK: Mutex<()> = Mutex::const_new(());

/// The prefix of the daemon's output lines that name a loaded image.
const LOADED: &str = "Loaded image: ";

/// The prefix that Podman adds to an image name without a registry.
const PODMAN_LOCAL_REGISTRY: &str = "localhost/";

/// A block of zeros to send from. An archive's trailing zeros are held back until the transfer's hash is
/// verified, and are then sent as slices of this block.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

type Chunks = mpsc::Sender<io::Result<Bytes>>;

/// Loads the image archive that is sent as the task's first transfer, and returns the full references of its
/// images.
///
/// The names of the loaded images are then checked against the policy. That check is spawned on `runtime`, so
/// it runs even if this future is dropped or the transfer is interrupted.
pub(super) async fn load(
    cx: &TaskContext<Docker>,
    api: &Api,
    policy: &Policy,
    runtime: &Handle,
) -> Result<Vec<String>, DockerError> {
    let refused = || DockerError::Refused("image archives".to_owned());
    let bytes_max = policy.archive_bytes_max.ok_or_else(refused)?;
    let timed_out =
        || DockerError::LoadFailed(format!("no archive arrived within {} s", START_TIMEOUT.as_secs()));
    let transfer = timeout(START_TIMEOUT, cx.transfer()).await.map_err(|_| timed_out())?;
    let transfer = transfer.ok_or(DockerError::ShuttingDown)?;
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let (api, policy) = (api.clone(), policy.clone());
    let importing = runtime.spawn(async move {
        let _guard = LOAD_LOCK.lock().await;
        let before = names(&api).await?;
        let (reported, loaded) = import(&api, receiver).await;
        let checked = check(&api, &policy, &before, reported).await;
        loaded.and(checked)
    });
    let (pumped, loaded) = tokio::join!(pump(transfer, sender, bytes_max), importing);
    // A transfer error is more informative than the daemon's error about a partial archive.
    pumped?;
    loaded.map_err(|error| DockerError::LoadFailed(error.to_string()))?
}

/// Forwards the transfer's chunks to the daemon. If the transfer ends early, the daemon request is aborted
/// with an error.
async fn pump(mut transfer: Transfer, chunks: Chunks, bytes_max: u64) -> Result<(), DockerError> {
    let (mut held, mut bytes) = (HeldTail::default(), 0_u64);
    let broken = || Err(io::Error::other("the archive transfer was interrupted"));
    loop {
        // Time out, because other loads are waiting for the lock.
        let Ok(next) = timeout(IDLE_TIMEOUT, transfer.next()).await else {
            let _ = chunks.send(broken()).await;
            return Err(DockerError::LoadFailed(format!(
                "the transfer stalled for {} s",
                IDLE_TIMEOUT.as_secs()
            )));
        };
        match next {
            Some(Ok(chunk)) => {
                bytes = bytes.saturating_add(chunk.len() as u64);
                if bytes > bytes_max {
                    let _ = chunks.send(broken()).await;
                    return Err(DockerError::ArchiveTooLarge(bytes_max));
                }
                // If the daemon stops reading, its response gives the reason.
                if held.push(chunk, &chunks).await.is_err() {
                    return Ok(());
                }
            }
            Some(Err(error)) => {
                let _ = chunks.send(broken()).await;
                return Err(DockerError::LoadFailed(error.to_string()));
            }
            None => {
                if held.release(&chunks).await.is_ok() {
                    // An empty chunk marks the end. A channel that closes without one means that the sender
                    // aborted.
                    let _ = chunks.send(Ok(Bytes::new())).await;
                }
                return Ok(());
            }
        }
    }
}

/// Yields chunks up to the empty end marker. If the channel closes before the marker, yields one error and
/// ends.
fn until_end(mut chunks: mpsc::Receiver<io::Result<Bytes>>) -> impl Stream<Item = io::Result<Bytes>> {
    let mut is_done = false;
    stream::poll_fn(move |context| {
        if is_done {
            return Poll::Ready(None);
        }
        let chunk = ready!(chunks.poll_recv(context));
        is_done = !matches!(&chunk, Some(Ok(bytes)) if !bytes.is_empty());
        Poll::Ready(match chunk {
            Some(Ok(bytes)) if bytes.is_empty() => None,
            None => Some(Err(io::Error::other("the archive transfer was interrupted"))),
            chunk => chunk,
        })
    })
}

/// The possible end of an image archive: the last nonzero chunk and the zeros after it. It is withheld from
/// the Docker daemon until more data arrives or the transfer's hash is verified.
#[derive(Debug, Default)]
struct HeldTail {
    chunk: Bytes,
    /// The number of zero bytes that follow `chunk`.
    zeros: u64,
}

/// The error returned when the daemon has stopped reading.
type Closed = mpsc::error::SendError<io::Result<Bytes>>;

impl HeldTail {
    async fn push(&mut self, chunk: Bytes, chunks: &Chunks) -> Result<(), Closed> {
        if chunk.iter().all(|byte| *byte == 0) {
            self.zeros += chunk.len() as u64;
            return Ok(());
        }
        self.release(chunks).await?;
        self.chunk = chunk;
        Ok(())
    }

    async fn release(&mut self, chunks: &Chunks) -> Result<(), Closed> {
        let chunk = std::mem::take(&mut self.chunk);
        if !chunk.is_empty() {
            chunks.send(Ok(chunk)).await?;
        }
        while self.zeros > 0 {
            let zeros = usize::try_from(self.zeros).unwrap_or(usize::MAX).min(ZEROS.len());
            chunks.send(Ok(Bytes::from_static(&ZEROS[..zeros]))).await?;
            self.zeros -= zeros as u64;
        }
        Ok(())
    }
}

/// Sends the archive to the daemon and collects the image names that the daemon reports, including names that
/// it assigned before a failure.
async fn import(
    api: &Api,
    chunks: mpsc::Receiver<io::Result<Bytes>>,
) -> (Vec<String>, Result<(), DockerError>) {
    // The daemon responds only after it has read the whole archive.
    let api = api.clone().with_timeout(UNPACK_TIMEOUT);
    let options = ImportImageOptionsBuilder::new().quiet(true).build();
    collect(api.import_image_stream(options, until_end(chunks), None)).await
}

async fn collect(
    responses: impl Stream<Item = Result<bollard::models::BuildInfo, bollard::errors::Error>>,
) -> (Vec<String>, Result<(), DockerError>) {
    let mut responses = std::pin::pin!(responses);
    let mut names = Vec::new();
    while let Some(response) = responses.next().await {
        match response.map_err(to_docker_error) {
            Ok(response) => {
                let text = response.stream.unwrap_or_default();
                let found = text.lines().filter_map(|line| line.strip_prefix(LOADED));
                names.extend(found.map(|name| name.trim().to_owned()));
            }
            Err(DockerError::Api { text, .. }) => return (names, Err(DockerError::LoadFailed(text))),
            Err(error) => return (names, Err(error)),
        }
    }
    (names, Ok(()))
}

/// Returns the image ID for each tagged image name.
async fn names(api: &Api) -> Result<BTreeMap<String, String>, DockerError> {
    let listed =
        api.list_images(Some(ListImagesOptionsBuilder::new().build())).await.map_err(to_docker_error)?;
    let mut names = BTreeMap::new();
    for image in listed {
        names.extend(image.repo_tags.into_iter().map(|name| (name, image.id.clone())));
    }
    Ok(names)
}

/// Checks the names of the loaded images against the policy. If a name is not allowed, undoes the change that
/// the load made to it.
async fn check(
    api: &Api,
    policy: &Policy,
    before: &BTreeMap<String, String>,
    loaded: Vec<String>,
) -> Result<Vec<String>, DockerError> {
    let (mut allowed, mut refused) = (Vec::new(), None);
    for name in loaded {
        match policy.image(&name) {
            Ok(reference) => allowed.push(reference.to_string()),
            Err(error) => {
                if let Some(name) = retag_as_docker(api, policy, &name).await? {
                    allowed.push(name);
                    continue;
                }
                // Continue after an error so that the remaining names are reverted too.
                refused = Some(revert_name(api, &name, before.get(&name)).await.err().unwrap_or(error));
            }
        }
    }
    allowed.truncate(NAMES_MAX);
    match refused {
        Some(error) => Err(error),
        None if allowed.is_empty() => Err(DockerError::LoadFailed(
            "it contains no named image: save the image by name and tag".to_owned(),
        )),
        None => Ok(allowed),
    }
}

/// Retags an image with the name that Docker would give it, because Podman puts names without a registry
/// under `localhost/`. Returns the new name, or `None` if the policy does not allow it or the daemon is not
/// Podman.
async fn retag_as_docker(api: &Api, policy: &Policy, name: &str) -> Result<Option<String>, DockerError> {
    let reference = name.strip_prefix(PODMAN_LOCAL_REGISTRY).and_then(|short| policy.image(short).ok());
    let Some(reference) = reference else { return Ok(None) };
    let Version::Tag(tag) = &reference.version else { return Ok(None) };
    if !is_podman(api).await? {
        return Ok(None);
    }
    let options = TagImageOptionsBuilder::new().repo(&reference.name).tag(tag).build();
    api.tag_image(name, Some(options)).await.map_err(to_docker_error)?;
    api.remove_image(name, None::<RemoveImageOptions>, None).await.map_err(to_docker_error)?;
    Ok(Some(reference.to_string()))
}

async fn revert_name(api: &Api, name: &str, before: Option<&String>) -> Result<(), DockerError> {
    tracing::warn!(
        image = shortened(name),
        "an archive contains an image name that the policy does not allow"
    );
    let Some(reference) = Reference::parse(name) else { return Ok(()) };
    match (before, &reference.version) {
        (Some(image), Version::Tag(tag)) => {
            let options = TagImageOptionsBuilder::new().repo(&reference.name).tag(tag).build();
            api.tag_image(image, Some(options)).await.map_err(to_docker_error)
        }
        _ => {
            let removed = api.remove_image(&reference.to_string(), None::<RemoveImageOptions>, None).await;
            removed.map(|_| ()).map_err(to_docker_error)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::runtime::Builder;

    use super::*;

    #[tokio::test]
    async fn stream_without_end_marker_fails() {
        for sends_end in [true, false] {
            let (sender, receiver) = mpsc::channel(4);
            sender.send(Ok(Bytes::from_static(b"half"))).await.unwrap();
            if sends_end {
                sender.send(Ok(Bytes::new())).await.unwrap();
            }
            drop(sender);
            let body: Vec<_> = until_end(receiver).collect().await;
            assert_eq!((body[0].is_ok(), body.len()), (true, if sends_end { 1 } else { 2 }));
            assert_eq!(body.last().unwrap().is_ok(), sends_end);
        }
    }

    proptest! {
        /// However an archive is split into chunks, exactly its bytes must be passed on. The last chunk with
        /// a nonzero byte, and all chunks after it, must be held back until `release` is called.
        #[test]
        fn archive_tail_is_held_back(pieces in prop::collection::vec((any::<bool>(), 1..100_000_usize), 1..12)) {
            let pieces = pieces.into_iter().map(|(is_zero, length)| vec![u8::from(!is_zero); length]);
            let pieces: Vec<Vec<u8>> = pieces.collect();
            let archive = pieces.concat();
            let last = pieces.iter().rposition(|piece| piece[0] != 0).unwrap_or(0);
            let before_last: usize = pieces[..last].iter().map(Vec::len).sum();
            let runtime = Builder::new_current_thread().build().unwrap();
            let (sent_before, sent) = runtime.block_on(async {
                let (sender, mut receiver) = mpsc::channel(4_096);
                let mut held = HeldTail::default();
                for piece in pieces {
                    held.push(piece.into(), &sender).await.unwrap();
                }
                let mut sent = Vec::new();
                while let Ok(chunk) = receiver.try_recv() {
                    sent.extend(chunk.unwrap());
                }
                let sent_before = sent.len();
                held.release(&sender).await.unwrap();
                drop(sender);
                while let Some(chunk) = receiver.recv().await {
                    sent.extend(chunk.unwrap());
                }
                (sent_before, sent)
            });
            prop_assert!(sent == archive);
            prop_assert_eq!(sent_before, before_last);
        }
    }
}
