//! Uploads one file or directory to many workers, reading and hashing the source once.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::stream;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_jobs::{TaskHandle, TransferError, WorkerHandle};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::broadcast::{Broadcast, Consumer};
use super::class::{CHUNK_BYTES, Files, FilesCommand, Place, Progress, Receipt};
use super::client::{AttemptError, Call, FilesClient, FilesClientError, SkipCallback, report_skipped};
use super::commands::with_keepalive;
use super::error::FilesError;
use super::local;
use super::upload::{self, Outgoing};

/// The maximum number of workers served by one pass over the source. Each needs a stream and a queue.
/// Additional workers get another pass.
const WORKERS_MAX: usize = 256;

/// How long an upload waits for the workers to report their resume positions before it starts reading the
/// source. Without this limit, a worker that is down or has much partial data to scan would delay the others.
/// A late worker can still join, as long as reading has not passed its resume position.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

/// The default limit on the total time for which one slow worker may delay an upload to the other workers.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The reason given when a worker falls too far behind in an upload to many workers. That worker then gets
/// the rest of the data separately.
const TOO_SLOW: &str = "the worker could not keep up with the others";

/// A callback that receives each worker's progress.
type WorkerProgressCallback = Arc<dyn Fn(&NodeId, Progress) + Send + Sync>;

/// An upload of one file or directory to many workers. The source is read and hashed once, and is sent to all
/// workers concurrently. Each worker resumes from the data that it already has.
///
/// Fast workers wait for a slow one for at most [`lag_max`](Self::lag_max) in total. A worker is left behind
/// if it exceeds this limit, disconnects or is not ready in time. It gets the remaining data separately after
/// the others have finished, for which that part of the source is read again.
///
/// A disconnected worker therefore blocks no other worker. Only the overall result waits for it, up to the
/// [retry timeout](Self::retry_timeout). The result does not wait for a worker that is unreachable both at the
/// start and after the others have finished.
#[derive(Clone)]
pub struct FanOut {
    workers: SortedMap<NodeId, WorkerHandle>,
    retry_timeout: Option<Duration>,
    lag_max: Duration,
    on_progress: Option<WorkerProgressCallback>,
    on_skip: Option<SkipCallback>,
}

phalanx_base::opaque_debug!(FanOut);

/// The result of uploading a file or directory to many workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FannedOut {
    /// The result for each worker.
    pub results: BTreeMap<NodeId, Result<Receipt, FilesClientError>>,
    /// The number of bytes read from the source. Equals the source's size if all workers kept up.
    pub bytes_read: u64,
}

/// Uploads a local file or directory to many workers, using the defaults of [`FanOut`].
///
/// # Errors
///
/// Same as [`FanOut::put`].
pub async fn put_many(
    workers: &[WorkerHandle],
    from: impl AsRef<Path>,
    root: &str,
    path: &str,
) -> Result<FannedOut, FilesClientError> {
    FanOut::new(workers.iter().cloned()).put(from, root, path).await
}

impl FanOut {
    /// Creates an upload to these workers. Duplicates are ignored.
    #[must_use]
    pub fn new(workers: impl IntoIterator<Item = WorkerHandle>) -> Self {
        let workers = workers.into_iter().map(|worker| (worker.id().clone(), worker)).collect();
        Self { workers, retry_timeout: None, lag_max: LAG_MAX, on_progress: None, on_skip: None }
    }

    /// Sets the retry timeout for each worker. See [`FilesClient::retry_timeout`].
    #[must_use]
    pub fn retry_timeout(mut self, time: Duration) -> Self {
        self.retry_timeout = Some(time);
        self
    }

    /// The former name of [`retry_timeout`](Self::retry_timeout).
    #[deprecated(since = "0.1.14", note = "renamed to `retry_timeout`")]
    #[must_use]
    pub fn patience(self, time: Duration) -> Self {
        self.retry_timeout(time)
    }

    /// Sets how long one slow worker is allowed to delay the upload to the other workers, in total. Default:
    /// 2 seconds.
    #[must_use]
    pub fn lag_max(mut self, lag_max: Duration) -> Self {
        self.lag_max = lag_max;
        self
    }

    /// Sets a callback that receives each worker's progress. The callback must not block.
    #[must_use]
    pub fn progress(mut self, callback: impl Fn(&NodeId, Progress) + Send + Sync + 'static) -> Self {
        self.on_progress = Some(Arc::new(callback));
        self
    }

    /// Skips entries that cannot be copied, like [`FilesClient::leave_out`]. Each is reported once, not per
    /// worker.
    #[must_use]
    pub fn leave_out(mut self, callback: impl Fn(&FilesError) + Send + Sync + 'static) -> Self {
        self.on_skip = Some(Arc::new(callback));
        self
    }

    /// Uploads a local file or directory to `path` under a root of each worker, like [`FilesClient::put`]. If
    /// the future is dropped, each worker keeps the data that it has received.
    ///
    /// # Errors
    ///
    /// [`FilesClientError::Local`] if the source cannot be opened. Errors of individual workers are in the
    /// result.
    pub async fn put(
        &self,
        from: impl AsRef<Path>,
        root: &str,
        path: &str,
    ) -> Result<FannedOut, FilesClientError> {
        let from = from.as_ref().to_owned();
        let opened = local::run(move || local::source(&from)).await.map_err(FilesClientError::Local)?;
        report_skipped(opened.skipped(), self.on_skip.as_ref()).map_err(FilesClientError::Local)?;
        let outgoing = Outgoing::new(opened);
        let mut results = BTreeMap::new();
        let workers: Vec<&WorkerHandle> = self.workers.values().collect();
        for workers in workers.chunks(WORKERS_MAX) {
            let clients: Vec<FilesClient> = workers.iter().map(|worker| self.client(worker)).collect();
            let ended = Box::pin(self.pass(&clients, &outgoing, root, path)).await;
            let alone = clients.iter().zip(ended).map(|(client, ended)| {
                let (outgoing, call) = (&outgoing, client.call(root, path));
                async move {
                    let result = match ended {
                        Ok(receipt) => Ok(receipt),
                        Err(AttemptError::Fatal(error)) => Err(error),
                        Err(ended) => {
                            tracing::debug!(worker = %call.worker.id(), ?ended, "sending the rest to this worker separately");
                            // Retry a worker that disconnected midway, but not one that was never reachable.
                            client.put_outgoing(call, outgoing, matches!(ended, AttemptError::NotStarted(_))).await
                        }
                    };
                    (client.worker().clone(), result)
                }
            });
            results.extend(Box::pin(join_all(alone)).await);
        }
        Ok(FannedOut { results, bytes_read: outgoing.bytes_read() })
    }

    fn client(&self, worker: &WorkerHandle) -> FilesClient {
        let mut client = FilesClient::new(worker.clone());
        if let Some(retry_timeout) = self.retry_timeout {
            client = client.retry_timeout(retry_timeout);
        }
        if let Some(on_progress) = self.on_progress.clone() {
            let id = worker.id().clone();
            client = client.progress(move |progress| on_progress(&id, progress));
        }
        client
    }

    /// Reads the source once, and uploads it to all the workers that are ready to receive it.
    async fn pass(
        &self,
        clients: &[FilesClient],
        outgoing: &Outgoing,
        root: &str,
        path: &str,
    ) -> Vec<Result<Receipt, AttemptError>> {
        let calls: Vec<Call> = clients.iter().map(|client| client.call(root, path)).collect();
        let (ready, joining) = mpsc::channel(calls.len().max(1));
        let (over, is_over) = watch::channel(());
        let takes = calls.iter().map(|call| {
            let (ready, mut is_over) = (ready.clone(), is_over.clone());
            async move {
                let begun = tokio::select! {
                    biased;
                    begun = upload::begin(call, outgoing, false) => begun,
                    // No value is ever sent. This resolves when the pass ends and drops the sender.
                    _ = is_over.changed() => Err(missed_pass()),
                };
                let (task, place) = begun?;
                let (join, joined) = oneshot::channel();
                // This fails if the pass has already ended.
                let _ = ready.send((place, join)).await;
                drop(ready);
                forward(&task, &place, joined, outgoing.bytes(), call).await
            }
        });
        let takes: Vec<_> = takes.collect();
        drop(ready);
        let feeding = async {
            feed(Broadcast::new(self.lag_max), outgoing, joining).await;
            drop(over);
        };
        let (results, ()) = join(join_all(takes), feeding).await;
        results
    }
}

fn missed_pass() -> AttemptError {
    AttemptError::Retry("the worker was not ready in time, or its partial copy differs".to_owned())
}

/// A worker's request to receive the upload, whose source is read once for several workers. The `Place` is the
/// position at which this worker's partial copy ends.
type JoinRequest = (Place, oneshot::Sender<Consumer>);

/// Collects the workers that become ready for the upload before the timeout. If none has, keeps waiting for
/// the first one.
async fn ready(joining: &mut mpsc::Receiver<JoinRequest>) -> Vec<JoinRequest> {
    let (mut ready, until) = (Vec::new(), Instant::now() + READY_TIMEOUT);
    loop {
        let next =
            if ready.is_empty() { Ok(joining.recv().await) } else { timeout_at(until, joining.recv()).await };
        match next {
            Ok(Some(one)) => ready.push(one),
            Ok(None) | Err(_) => return ready,
        }
    }
}

/// Reads the source once, from start to end, and broadcasts it to the workers. A worker can join as long as
/// the reading has not passed the offset from which that worker needs data. After a read error, no worker
/// gets the end marker.
async fn feed(mut broadcast: Broadcast, outgoing: &Outgoing, mut joining: mpsc::Receiver<JoinRequest>) {
    let (mut waiting, mut at) = (ready(&mut joining).await, 0);
    loop {
        waiting.extend(std::iter::from_fn(|| joining.try_recv().ok()));
        // A worker that joins too late, or whose partial copy differs, gets the content separately.
        waiting.retain(|(place, _)| place.offset >= at);
        waiting.shared_sort_by_key(|(place, _)| std::cmp::Reverse(place.offset));
        while let Some((place, join)) = waiting.pop_if(|(place, _)| place.offset == at) {
            if outgoing.prefix_digest(at).await.is_ok_and(|ours| ours == place.so_far) {
                let _ = join.send(broadcast.add());
            }
        }
        let next = waiting.last().map(|(place, _)| place.offset);
        if next.is_none() && broadcast.is_over() {
            return;
        }
        // End the chunk at the next worker's resume position, so that it can join there.
        let length = next.map_or(u64::MAX, |next| next - at).min(u64::from(CHUNK_BYTES));
        let Ok(piece) = outgoing.piece(at, length as usize).await else { return };
        if piece.is_empty() {
            return broadcast.finish().await;
        }
        broadcast.send(&piece).await;
        at += piece.len() as u64;
    }
}

/// Sends one worker its chunks of an upload that goes to many workers. The chunks come from that worker's
/// queue.
async fn forward(
    task: &TaskHandle<Files>,
    place: &Place,
    joined: oneshot::Receiver<Consumer>,
    bytes_total: u64,
    call: &Call,
) -> Result<Receipt, AttemptError> {
    let Ok(consumer) = with_keepalive(task, FilesCommand::Arrived, joined).await? else {
        return Err(missed_pass());
    };
    call.report_progress(place.offset, bytes_total);
    let Consumer { pieces, disconnected } = consumer;
    let content = stream::unfold((pieces, place.offset), |(mut pieces, at)| async move {
        match pieces.recv().await {
            Some(Some(piece)) => {
                let next = at + piece.len() as u64;
                if at < bytes_total {
                    call.report_progress(next.min(bytes_total), bytes_total);
                }
                Some((Ok(piece), (pieces, next)))
            }
            Some(None) => None,
            None => Some((Err(TOO_SLOW), (pieces, at))),
        }
    });
    let (content, all) = upload::with_end_flag(content);
    let sending = async {
        tokio::select! {
            biased;
            sent = task.send(content) => sent,
            // A stalled send does not poll its queue, so watch for the disconnection separately.
            Err(_) = disconnected => Err(TransferError::Source(TOO_SLOW.to_owned())),
        }
    };
    upload::await_result(task, sending, &all, AttemptError::Retry).await
}
