//! Sends the recorded files of a batch or pipeline to a worker, which uploads them to S3.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, NodeId};
use phalanx_jobs::items::s3::{S3Error, Upload, Written};
use phalanx_jobs::items::{BatchId, Content, ContentError};

use super::buckets::{Buckets, invalid_response};
use crate::catalog::{Group, TreeStore};
use crate::model::error::BatchErrorKind;
use crate::model::in_place::{DirectoryReport, SavedTotals, Unsaved};
use crate::model::s3::{KEY_BYTES_MAX, S3Url};
use crate::output::{Destination, Output, as_path, check_path};
use crate::routes::bucket::{Request, Response};
use crate::routes::shared::{Response as SessionResponse, SavedOutput, SessionRequest, Synced};
use crate::store::Files;

/// The number of files that are uploaded at once.
const FILES_IN_FLIGHT: usize = 16;

/// The number of chunks that fit into one call to the worker.
const CHUNKS_PER_CALL: usize = 3;

/// A session that saves results to a bucket. It serves the same requests as a worker's session for an output directory,
/// but runs on the control node. After a failure, a new session skips the objects that are already uploaded.
pub(super) struct Uploads {
    sender: Sender,
    /// The input prefixes below which no result may be written, because it could replace an input. An input prefix is
    /// omitted if the output prefix is nested in it, because its listing skips the output prefix.
    inputs: Vec<S3Url>,
    claims: Claims,
    unsaved: SortedMap<BatchId, Unsaved>,
    totals: SavedTotals,
}

struct Sender {
    buckets: Buckets,
    files: Files,
    entropy: Arc<dyn Entropy>,
    worker: NodeId,
    url: S3Url,
}

impl Uploads {
    /// Starts a session with a worker that can write to `url`.
    pub(super) async fn open(
        buckets: Buckets,
        files: Files,
        entropy: Arc<dyn Entropy>,
        (group, url): (&Group, S3Url),
        avoid: &mut Vec<NodeId>,
    ) -> Result<Self, S3Error> {
        let specs = Vec::from_iter(group.specs());
        let request = Request::CheckWritable { prefix: url.prefix.clone() };
        let (worker, _) = buckets.call_any(&specs, avoid, &url.bucket, request).await?;

        let inputs = specs.iter().filter_map(|spec| Some(spec.s3_input()?.url));
        Ok(Self {
            inputs: inputs.filter(|input| !url.is_inside(input)).collect(),
            sender: Sender { buckets, files, entropy, worker, url },
            claims: Claims::default(),
            unsaved: SortedMap::new(),
            totals: SavedTotals::default(),
        })
    }

    pub(super) fn worker(&self) -> &NodeId {
        &self.sender.worker
    }

    /// Serves a session request. `Sync` and `Finish` only report the outcome, because an object is durable as soon as it
    /// is written.
    pub(super) async fn serve(
        &mut self,
        group: &Group,
        request: SessionRequest,
    ) -> Result<SessionResponse, S3Error> {
        let report = match request {
            SessionRequest::Save { batch, destination, outputs } => {
                return self.save(group, batch, &destination, outputs).await.map(|()| SessionResponse::Done);
            }
            SessionRequest::Sync => None,
            SessionRequest::Finish { .. } => {
                Some(DirectoryReport { totals: self.totals, others: None, changed: None })
            }
        };

        let unsaved = self.unsaved.iter().map(|(batch, unsaved)| (*batch, unsaved.clone()));
        Ok(SessionResponse::Synced(Synced { unsaved: unsaved.collect(), report }))
    }

    async fn save(
        &mut self,
        group: &Group,
        batch: BatchId,
        destination: &Destination,
        outputs: Vec<SavedOutput>,
    ) -> Result<(), S3Error> {
        let mut problems = Vec::new();
        let mut files = Vec::new();
        for (index, output) in outputs {
            // Skip empty directories, which a bucket cannot represent.
            let Output::File { file, .. } = output else { continue };

            let path = destination.path_of(&file.path);
            match self.claim(index + 1, &path) {
                Ok(key) => files.push((key, file.content)),
                Err(reason) => {
                    let path = as_path(&path[..path.len().min(256)]);
                    problems.push(format!("cannot save {path:?} of item {}: {reason}", index + 1));
                }
            }
        }

        let sender = &self.sender;
        let uploads =
            Vec::from_iter(files.into_iter().map(|(key, content)| async move {
                (content.size(), sender.send(group, key, &content).await)
            }));
        let mut outcomes = stream::iter(uploads).buffer_unordered(FILES_IN_FLIGHT);
        while let Some((bytes, outcome)) = outcomes.next().await {
            match outcome {
                Ok(written) => {
                    self.totals.files += 1;
                    self.totals.bytes += bytes;
                    self.totals.unchanged += u64::from(written == Written::Unchanged);
                    self.totals.replaced += u64::from(written == Written::Replaced);
                }
                Err(S3Error::InvalidObject(reason)) => problems.push(reason),
                Err(error) => return Err(error),
            }
        }

        for first in problems {
            self.unsaved.entry(batch).or_insert(Unsaved { count: 0, first }).count += 1;
        }
        Ok(())
    }

    /// Reserves `path` for a file of the item with the number `item`. Returns the file's object key, or the reason why
    /// the file cannot be saved.
    fn claim(&mut self, item: u64, path: &[u8]) -> Result<String, String> {
        check_path(path).map_err(|error| error.to_string())?;
        let path = str::from_utf8(path).map_err(|_| "the name is not UTF-8, which S3 requires")?;

        let S3Url { bucket, prefix } = &self.sender.url;
        let key = format!("{prefix}{path}");
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("its key would exceed {KEY_BYTES_MAX} bytes"));
        }
        if let Some(input) = self.inputs.iter().find(|input| input.contains(bucket, &key)) {
            return Err(format!("it would be among the inputs in {input}"));
        }

        self.claims.add(item, path).map(|()| key)
    }
}

/// The paths of the results so far and of their parent directories, keyed by the hash of the path. This detects
/// collisions between results.
///
/// As in a file system, one path cannot be both a file and a directory. If both `a` and `a/b` exist, some S3 servers omit
/// `a/b` from their listings.
#[derive(Default)]
struct Claims(SortedMap<[u8; 16], Claim>);

#[derive(Clone, Copy, PartialEq)]
enum Claim {
    /// A file of the item with this number.
    File(u64),
    Directory,
}

impl Claims {
    fn add(&mut self, item: u64, path: &str) -> Result<(), String> {
        let parents = path.match_indices('/').map(|(end, _)| (&path[..end], Claim::Directory));
        for (path, claim) in parents.chain([(path, Claim::File(item))]) {
            let hash = blake3::hash(path.as_bytes());
            match *self.0.entry(std::array::from_fn(|at| hash.as_bytes()[at])).or_insert(claim) {
                existing if existing == claim => {}
                Claim::File(owner) => return Err(format!("item {owner} has a file with the name {path:?}")),
                Claim::Directory => return Err("another result is in a directory of that name".to_owned()),
            }
        }
        Ok(())
    }
}

impl Sender {
    async fn send(&self, group: &Group, key: String, content: &Content) -> Result<Written, S3Error> {
        let store = TreeStore::new(&self.files, group.id, &group.first().header.spec);
        let unreadable = |error| {
            let error = store.explain(error);
            let message = format!("cannot read the result for {key:?}: {error}");
            match error.kind() {
                BatchErrorKind::Storage => S3Error::InvalidObject(message),
                _ => S3Error::Unavailable(message),
            }
        };
        let mut chunks = content.stream(&store).fuse().boxed();

        let id = self.entropy.bits64();
        let upload =
            Upload { key: key.clone(), len: content.size(), digest: content.digest(), batch: group.id };
        let mut request =
            Request::Put { id, upload, bytes: next_bytes(&mut chunks).await.map_err(unreadable)? };
        loop {
            match self.buckets.call(&self.worker, &self.url.bucket, request).await? {
                Response::Written(written) => return Ok(written),
                Response::Incomplete => {}
                _ => return Err(invalid_response()),
            }

            let bytes = next_bytes(&mut chunks).await.map_err(unreadable)?;
            if bytes.is_empty() {
                return Err(invalid_response());
            }
            request = Request::Continue { id, bytes };
        }
    }
}

/// Returns the next part of a file, up to the size that fits into one call. The result is empty at the end of the file.
async fn next_bytes(chunks: &mut BoxStream<'_, Result<Bytes, ContentError>>) -> Result<Bytes, ContentError> {
    let mut bytes = BytesMut::new();
    for _ in 0..CHUNKS_PER_CALL {
        bytes.extend_from_slice(&chunks.try_next().await?.unwrap_or_default());
    }
    Ok(bytes.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_collide_as_in_a_directory() {
        for (first, second, fits) in [
            ("a/b", "a/c", true),
            ("a", "ab/c", true),
            ("a", "a", false),
            ("a", "a/b/c", false),
            ("a/b/c", "a/b", false),
        ] {
            let mut claims = Claims::default();
            claims.add(1, first).unwrap();
            assert_eq!(claims.add(2, second).is_ok(), fits, "{first} and {second}");
        }
    }
}
