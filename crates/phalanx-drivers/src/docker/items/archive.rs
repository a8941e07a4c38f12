//! Streams files into a container through the Docker API, so that it needs no access to the host.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bollard::Docker as Api;
use bollard::query_parameters::UploadToContainerOptionsBuilder;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::artifact::EntryKind;
use phalanx_jobs::items::{CHUNK_BYTES, ItemFailure, ItemRun, TreeEntry, transfer_files};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::tar;
use crate::docker::daemon::to_docker_error;
use crate::items::artifacts::Shipment;
use crate::items::stage::{Entries, size};
use crate::items::{
    ITEM_BYTES_MAX, Invocation, Scope, Share, Source, Spool, Template, disk_failure, read_inputs,
    staging_time,
};

/// The attempt's directory in the container.
pub(in crate::docker) const DIRECTORY: &str = "/phalanx";

/// How long the daemon may take to accept a piece of an archive, or to respond after the last one.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The time limit of the whole request, which includes the download of the files.
const COPY_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The number of directories that are remembered as archived. An archive may list a directory twice.
const DIRECTORIES_MAX: usize = 1_024;

/// An archive of an attempt's directory. Everything in it is writable for all, because the image chooses the
/// user.
pub(in crate::docker) struct Archive {
    buffer: Vec<u8>,
    sender: Option<mpsc::Sender<Bytes>>,
    directories: SortedSet<Vec<u8>>,
    /// The modification time of the newest entries, in Unix seconds.
    pub(super) modified: u64,
}

fn stalled() -> ItemFailure {
    disk_failure(format!("the Docker daemon has not accepted them for {STALL_TIMEOUT:?}"))
}

impl Archive {
    pub(in crate::docker) fn new(share: Option<&Share>) -> Self {
        let newest = share.map_or_else(staging_time, |share| share.newest);
        let modified = newest.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Self { buffer: Vec::new(), sender: None, directories: SortedSet::new(), modified }
    }

    pub(in crate::docker) async fn copy_artifacts(
        mut self,
        target: (&Api, &str),
        shipment: &Shipment,
    ) -> Result<(), ItemFailure> {
        let pieces = self.start();
        let write = async move {
            for (entry, spool, range) in shipment.entries() {
                let path = entry.path.as_bytes();
                match &entry.kind {
                    EntryKind::Directory => self.add_directory(path),
                    EntryKind::File { is_executable, .. } => {
                        self.add_file(path, (*is_executable, 0), spool, range).await?
                    }
                    EntryKind::Link(target) => self.add_link(path, target.as_bytes()),
                }
            }
            self.finish().await
        };
        upload(target, pieces, write).await
    }

    /// Copies an item's uploads and inputs. Large files that are not cached wait in `spools`.
    pub(super) async fn copy_item(
        mut self,
        target: (&Api, &str),
        (template, invocation): (&Template, &Invocation),
        run: &ItemRun,
        spools: &Path,
    ) -> Result<(), ItemFailure> {
        let (pieces, list) = (self.start(), template.source(run, Scope::Inputs));
        let uploads = template.uploads(run).await?;
        let parts = [
            (stream::iter(uploads.iter().cloned().map(Ok)).boxed(), Scope::Uploads),
            (stream::iter(invocation.entries()).map(Ok).boxed(), Scope::Item),
            (read_inputs(run, &list, ITEM_BYTES_MAX), Scope::Inputs),
        ];
        let write = async move {
            self.add_directory(b"in");
            self.add_directory(b"out");
            for (entries, scope) in parts {
                self.add_entries(entries, &template.source(run, scope), spools).await?;
            }
            self.finish().await
        };
        let copied = upload(target, pieces, write.boxed()).await;
        if copied.as_ref().is_err_and(|failure| failure.lacks_resources) {
            template.files.cache.yield_to(&template.files.lease).await;
        }
        copied
    }

    fn start(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, pieces) = mpsc::channel(1);
        self.sender = Some(sender);
        self.add_parents(b"");
        pieces
    }

    async fn add_entries(
        &mut self,
        entries: Entries<'_>,
        source: &Source,
        spools: &Path,
    ) -> Result<(), ItemFailure> {
        let open = |entry: Result<TreeEntry, ItemFailure>| async move {
            let spool = match &entry {
                Ok(TreeEntry::File(file, _)) => source.open(&file.content, spools).await?,
                _ => Spool::default(),
            };
            entry.map(|entry| (entry, spool))
        };
        let mut opened =
            transfer_files(entries.map(|it| (it.as_ref().map_or(0, size), open(it).boxed()))).boxed();
        while let Some((entry, spool)) = opened.try_next().await? {
            match entry {
                TreeEntry::File(file, age) => {
                    self.add_file(&file.path, (file.is_executable, age), &spool, 0..spool.len()).await?
                }
                TreeEntry::Directory(path) => self.add_directory(&path),
                TreeEntry::Link { path, target } => self.add_link(&path, &target),
                TreeEntry::Shared(path) => _ = self.add_parents(&path),
            }
            self.send(CHUNK_BYTES).await?;
        }
        Ok(())
    }

    /// Adds the directories above `path`, and returns its name in the archive.
    fn add_parents(&mut self, path: &[u8]) -> Vec<u8> {
        if self.directories.len() > DIRECTORIES_MAX {
            self.directories.clear();
        }
        let path = [&DIRECTORY.as_bytes()[1..], b"/", path].concat();
        for slash in (0..path.len()).filter(|at| path[*at] == b'/') {
            if self.directories.insert(path[..slash].to_vec()) {
                self.buffer.extend(tar::header(&path[..=slash], tar::DIRECTORY, 0o777, 0, self.modified));
            }
        }
        path
    }

    fn add_directory(&mut self, path: &[u8]) {
        self.add_parents(&[path, b"/"].concat());
    }

    fn add_link(&mut self, path: &[u8], target: &[u8]) {
        let path = self.add_parents(path);
        self.buffer.extend(tar::link(&path, target, self.modified));
    }

    async fn add_file(
        &mut self,
        path: &[u8],
        (is_executable, age): (bool, u32),
        spool: &Spool,
        mut range: Range<u64>,
    ) -> Result<(), ItemFailure> {
        let (path, len) = (self.add_parents(path), range.end - range.start);
        let mode = if is_executable { 0o777 } else { 0o666 };
        self.buffer.extend(tar::header(
            &path,
            tar::FILE,
            mode,
            len,
            self.modified.saturating_sub(age.into()),
        ));
        while let Some(piece) = spool.read(&mut range).await? {
            self.buffer.extend_from_slice(&piece);
            self.send(CHUNK_BYTES).await?;
        }
        self.buffer.extend_from_slice(tar::padding(len));
        Ok(())
    }

    /// Sends the buffer if it has at least `bytes_min` bytes.
    async fn send(&mut self, bytes_min: usize) -> Result<(), ItemFailure> {
        if let Some(sender) = self.sender.as_ref().filter(|_| self.buffer.len() >= bytes_min) {
            // If the request has ended, it has the better error.
            let sending = sender.send(std::mem::take(&mut self.buffer).into());
            let _ = timeout(STALL_TIMEOUT, sending).await.map_err(|_| stalled())?;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<(), ItemFailure> {
        self.buffer.extend_from_slice(tar::END);
        self.send(0).await
    }
}

/// Extracts the archive whose `pieces` are sent by `write`.
async fn upload(
    (api, container): (&Api, &str),
    mut pieces: mpsc::Receiver<Bytes>,
    write: impl Future<Output = Result<(), ItemFailure>>,
) -> Result<(), ItemFailure> {
    let body = bollard::body_stream(stream::poll_fn(move |cx| pieces.poll_recv(cx)));
    let (api, options) =
        (api.clone().with_timeout(COPY_TIMEOUT), UploadToContainerOptionsBuilder::new().path("/").build());
    let failure = async {
        write.await?;
        sleep(STALL_TIMEOUT).await;
        Err(stalled())
    };
    // The daemon may accept an archive that a failure has cut short.
    tokio::select! {
        biased;
        failed = failure => failed,
        copied = api.upload_to_container(container, Some(options), body) => {
            copied.map_err(|error| disk_failure(to_docker_error(error)))
        }
    }
}
