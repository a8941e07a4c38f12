//! Resumable uploads of large objects: each replica continues from the offset at which it was interrupted.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::{CallError, TaskError, TaskHandle};
use tokio::time::Instant;

use super::lookup::STRAGGLER_WAIT;
use super::quorum::gather;
use super::source::{FileSource, Source, blocking, file_error};
use super::write::{PendingWrite, Round};
use super::{DataError, DataSet, Kept};
use crate::cluster::{Cluster, options};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, SMALL_BYTES_MAX, What};
use crate::name::ObjectName;
use crate::wire::{Copies, CopyCommand, CopyTask, CopyTaskEnd, EntrySent};

/// How long an upload waits for a replica that makes no progress, once enough other replicas have received
/// the object.
const STALL_MAX: Duration = Duration::from_secs(5);

/// The maximum number of attempts to upload an object to one worker.
const ATTEMPTS_MAX: u32 = 5;

/// The backoff between upload attempts, which is multiplied by the attempt number.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The interval between keepalive commands to a worker while the client resumes an upload. The client first
/// has to hash the bytes that an earlier attempt already sent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// The progress of a large object's upload or download.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataProgress {
    /// The worker that receives or sends the bytes.
    pub worker: NodeId,
    /// The number of bytes transferred so far.
    pub bytes: u64,
    /// The size of the object in bytes.
    pub bytes_total: u64,
}

/// A callback that receives the progress of large transfers.
pub(super) type ProgressCallback = Arc<dyn Fn(DataProgress) + Send + Sync>;

/// The progress of one object's uploads to all replicas.
pub(super) struct Progress {
    on_progress: Option<ProgressCallback>,
    bytes_total: u64,
    begun: Instant,
    chunks_sent: Arc<AtomicU64>,
}

impl Progress {
    pub(super) fn new(set: &DataSet, bytes_total: u64) -> Self {
        Self {
            on_progress: set.progress_callback.clone(),
            bytes_total,
            begun: Instant::now(),
            chunks_sent: Arc::default(),
        }
    }

    /// Returns a function to call with the number of bytes sent to `worker` so far.
    pub(super) fn reporter(&self, worker: NodeId) -> impl Fn(u64) + Clone + Send + 'static + use<> {
        let (on_progress, bytes_total, chunks_sent) =
            (self.on_progress.clone(), self.bytes_total, self.chunks_sent.clone());
        move |bytes| {
            chunks_sent.fetch_add(1, Ordering::Relaxed);
            if let Some(on_progress) = &on_progress {
                on_progress(DataProgress { worker: worker.clone(), bytes, bytes_total });
            }
        }
    }

    /// Returns once the uploads to all replicas have stopped making progress. A slow replica is worth waiting
    /// for, because repair would otherwise send it the whole object again. A frozen replica is not.
    ///
    /// The longer the upload has run, the longer it may go without progress, because the final sync to disk
    /// also takes longer for a large upload.
    pub(super) async fn stalled(&self) {
        let wait = (STRAGGLER_WAIT + self.begun.elapsed() / 10).min(STALL_MAX);
        loop {
            let before = self.chunks_sent.load(Ordering::Relaxed);
            tokio::time::sleep(wait).await;
            if self.chunks_sent.load(Ordering::Relaxed) == before {
                return;
            }
        }
    }
}

impl DataSet {
    /// Writes a file as an object. An interrupted upload resumes where it stopped, if the file is unchanged.
    ///
    /// # Errors
    /// Fails like [`put`](Self::put), or with [`DataError::SourceChanged`] if the file changed while it was
    /// read.
    pub async fn put_file(&self, name: &str, path: impl AsRef<Path>) -> Result<Kept, DataError> {
        let (name, path) = (ObjectName::new(name)?, path.as_ref().to_owned());
        let read = {
            let path = path.clone();
            blocking(move || {
                let source = FileSource::open(&path)?;
                let is_small = source.bytes <= SMALL_BYTES_MAX as u64;
                let content = is_small.then(|| std::fs::read(&path)).transpose()?;
                Ok((source, content))
            })
        };
        let (source, content) = read.await.flatten().map_err(|error| file_error(&path, &error))?;
        let Some(content) = content else {
            return self.put_large(name, Source::File(Arc::new(source))).await;
        };
        self.put(name.as_str(), content).await
    }

    /// Prepares the write of a large object whose bytes will be uploaded under `id`. The digest is filled in
    /// after the upload.
    pub(super) async fn begin_large(
        &self,
        name: ObjectName,
        bytes: u64,
        id: u128,
    ) -> Result<PendingWrite, DataError> {
        let entry = Entry {
            stamp: self.new_timestamp(),
            what: What::Object { bytes, digest: ObjectDigest::of(&[]) },
        };
        self.begin(EntrySent { name, entry, content: None, arrived: Some(id) }).await
    }

    pub(super) async fn put_large(&self, name: ObjectName, source: Source) -> Result<Kept, DataError> {
        let (bytes, id) = (source.bytes(), source.id(&name, self.cluster.lot()));
        let mut write_op = self.begin_large(name, bytes, id).await?;
        let mut to: Vec<NodeId> = write_op.shard_config.places.present.iter().cloned().collect();
        let (mut arrived, mut refused, progress) = (Vec::new(), SortedMap::new(), Progress::new(self, bytes));
        for _ in 0..ATTEMPTS_MAX {
            let (source, progress) = (&source, &progress);
            let upload = |worker: NodeId| async move {
                send(self.cluster.as_ref(), &worker, id, source, progress.reporter(worker.clone())).await
            };
            let lacking = write_op
                .needed
                .saturating_sub(write_op.stored.intersection(&write_op.shard_config.places.present).count());
            let uploads =
                gather(to, upload, |replies| replies.answers.len() >= lacking, progress.stalled()).await;
            arrived.extend(uploads.answers.into_values());
            refused.extend(uploads.failures);
            let Some(digest) = arrived.first().copied() else { break };
            self.check_source(source, &arrived).await?;
            write_op.sent.entry.what = What::Object { bytes, digest };
            match self.commit(&mut write_op).await? {
                Round::Stored => return Ok(write_op.into_success()),
                Round::UploadMissing(missing) => to = missing,
                Round::Moved => {
                    let present = write_op.shard_config.places.present.iter();
                    to = present.filter(|worker| !write_op.stored.contains(worker)).cloned().collect();
                }
                _ => break,
            }
        }
        write_op.refused.extend(refused);
        Err(write_op.into_error())
    }

    /// Commits the upload. If a replica has a newer write, retries with a higher timestamp.
    pub(super) async fn commit(&self, write_op: &mut PendingWrite) -> Result<Round, DataError> {
        // Look up the current timestamps first. A replica deletes an upload whose commit it refuses, so the
        // first attempt should already use a high enough timestamp.
        let current = self
            .current_entries(&write_op.shard_id, &write_op.shard_config, &write_op.sent.name, write_op.needed)
            .await;
        let newest = current.answers.into_values().filter_map(|answer| answer.entry).max();
        if let Some(newest) = newest.filter(|newest| *newest > write_op.sent.entry) {
            write_op.raise_timestamp(newest.stamp);
        }
        loop {
            match write_op.round(&self.cluster, &self.batcher).await {
                // A concurrent write is newer. The bytes are uploaded again to the replicas that discarded
                // them.
                Round::Superseded(timestamp) => write_op.raise_timestamp(timestamp),
                Round::Expired => return Err(DataError::Dead(self.set.clone())),
                round => return Ok(round),
            }
        }
    }

    /// Checks that all replicas received the same bytes, and that the source file has not changed.
    async fn check_source(&self, source: &Source, arrived: &[ObjectDigest]) -> Result<(), DataError> {
        let Source::File(file) = source else { return Ok(()) };
        let (file, path) = (file.clone(), file.path.display().to_string());
        let has_changed = blocking(move || file.has_changed()).await.unwrap_or(true);
        match has_changed || arrived.iter().any(|digest| *digest != arrived[0]) {
            true => Err(DataError::SourceChanged(path)),
            false => Ok(()),
        }
    }
}

/// Uploads an object to one worker, retrying if the link is lost. Returns the hash of the bytes that the
/// worker received.
async fn send(
    cluster: &dyn Cluster,
    worker: &NodeId,
    id: u128,
    source: &Source,
    on_progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<ObjectDigest, String> {
    let mut attempt = 0;
    loop {
        attempt += 1;
        match try_to_send(cluster, worker, id, source, on_progress.clone()).await {
            Ok(digest) => return Ok(digest),
            Err((why, is_transient)) if !is_transient || attempt == ATTEMPTS_MAX => return Err(why),
            Err(_) => tokio::time::sleep(RETRY_BACKOFF * attempt).await,
        }
    }
}

async fn try_to_send(
    cluster: &dyn Cluster,
    worker: &NodeId,
    id: u128,
    source: &Source,
    on_progress: impl Fn(u64) + Send + 'static,
) -> Result<ObjectDigest, (String, bool)> {
    let handle = cluster.worker(worker).with(options());
    let task = handle.start::<Copies>(CopyTask::Take { id, bytes: source.bytes() }).await;
    let task = task.map_err(|error| (error.to_string(), false))?;
    let so_far = match task.command(CopyCommand::SoFar).await {
        Ok(so_far) => so_far,
        Err(error) => return Err(upload_error(&task, error.to_string()).await),
    };
    let ours = with_keepalive(&task, source.digest_upto(so_far.bytes)).await;
    let ours = ours.map_err(|error| (error.to_string(), false))?;
    let from = if ours == so_far.digest {
        so_far.bytes
    } else {
        let restarted = task.command(CopyCommand::Restart).await;
        restarted.map_err(|error: CallError<_>| (error.to_string(), true))?.bytes
    };
    send_chunks(&task, source.chunks(from, on_progress)).await
}

/// Sends the chunks, and waits until the worker has them on disk. The flag in an error is whether a retry may
/// succeed.
pub(super) async fn send_chunks(
    task: &TaskHandle<Copies>,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send,
) -> Result<ObjectDigest, (String, bool)> {
    if let Err(error) = task.send(chunks).await {
        return Err(upload_error(task, error.to_string()).await);
    }
    match task.output().await {
        Ok(CopyTaskEnd::Taken(digest)) => Ok(digest),
        Ok(CopyTaskEnd::Given) => {
            Err(("unexpected reply from the worker, which may run an incompatible version".to_owned(), false))
        }
        Err(error) => Err(classify_error(&error)),
    }
}

/// Runs `work` while sending keepalive commands, so that the upload task does not time out.
async fn with_keepalive<T>(task: &TaskHandle<Copies>, work: impl Future<Output = T>) -> T {
    let keepalives = async {
        loop {
            tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            // If the task has ended, sending the bytes reports the error.
            let _ = task.command(CopyCommand::SoFar).await;
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        never = keepalives => never,
    }
}

/// Returns the error with which the worker's upload task failed. If no such error arrives in time, returns
/// `seen`, the error that the client saw. The returned flag is true if a retry might succeed.
async fn upload_error(task: &TaskHandle<Copies>, seen: String) -> (String, bool) {
    match tokio::time::timeout(Duration::from_secs(2), task.output()).await {
        Ok(Err(error)) => classify_error(&error),
        _ => (seen, true),
    }
}

fn classify_error(error: &TaskError<crate::wire::CopyError>) -> (String, bool) {
    match error {
        TaskError::Failed(error) => (error.to_string(), error.may_pass()),
        error => (error.to_string(), true),
    }
}
