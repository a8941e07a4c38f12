//! The requests about batches that are not operations, because they carry bulk data or wait.

use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, TryFutureExt};
use phalanx::{BatchError, BatchErrorKind, Batches};
use phalanx_batch::internal::{Request, Response, Status};
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, ContentError, WholeFiles};
use phalanx_operator::api::Context;
use phalanx_operator::forms::ApiError;
use tokio::time::{Instant, sleep};

use super::meter::Meter;
use crate::exit::Failure;
use crate::local_files::LocalFiles;
use crate::target::Target;

/// How long a transfer or a wait outlasts the loss of the network or of all known control nodes.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// The backoff after the client's own retries have failed.
const BACKOFF: Duration = Duration::from_secs(1);

/// A connection to a control node, which is reestablished when it breaks.
pub(super) struct Connection {
    pub(super) cx: Context,
    /// Whether the cluster ends with this process, so that no hint may name another command.
    pub(super) is_local: bool,
    pub(super) local_files: Option<Arc<LocalFiles>>,
    pub(super) batches: Batches,
    /// The error of the first request that timed out. Later ones fail at once.
    outage: Arc<OnceLock<BatchError>>,
}

impl Connection {
    pub(super) async fn open(target: &Target) -> Result<Self, Failure> {
        let cx = target.context().await?;
        Ok(Self {
            batches: cx.batches(),
            cx,
            is_local: target.is_embedded(),
            local_files: target.local_files(),
            outage: Arc::default(),
        })
    }

    /// Sends a request, and retries it only briefly.
    pub(super) async fn call(&self, request: Request) -> Result<Response, Failure> {
        Ok(self.batches.call(request).await.map_err(ApiError::from)?)
    }

    /// Returns the same connection without its memory of an outage, for a client that outlives one.
    pub(super) fn renewed(&self) -> Self {
        let (cx, batches) = (self.cx.clone(), self.batches.clone());
        Self {
            cx,
            is_local: self.is_local,
            local_files: self.local_files.clone(),
            batches,
            outage: Arc::default(),
        }
    }

    /// Sends a request, and retries it throughout an outage.
    pub(super) async fn retry(&self, request: Request) -> Result<Response, BatchError> {
        let deadline = Instant::now() + OUTAGE_TIMEOUT;
        loop {
            match self.batches.call(request.clone()).await {
                Err(error) if error.kind() == BatchErrorKind::Unavailable && Instant::now() < deadline => {
                    if let Some(error) = self.outage.get() {
                        return Err(error.clone());
                    }
                    sleep(BACKOFF).await;
                }
                response => return response,
            }
        }
    }

    /// Like [`retry`](Self::retry), but once an outage has lasted too long, all later requests fail at once.
    pub(super) async fn persist(&self, request: Request) -> Result<Response, BatchError> {
        if let Some(error) = self.outage.get() {
            return Err(error.clone());
        }
        self.retry(request).await.inspect_err(|error| {
            if error.kind() == BatchErrorKind::Unavailable {
                self.outage.get_or_init(|| error.clone());
            }
        })
    }

    /// Fails if an outage has lasted too long.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.outage.get().map_or(Ok(()), |error| Err(ApiError::from(error.clone()).into()))
    }

    /// Returns a batch's status once it is finished, or after `wait`.
    pub(super) async fn status(&self, id: BatchId, wait: Duration) -> Result<Status, Failure> {
        match self.persist(Request::Status { id, wait }).await? {
            Response::Status(status) => Ok(*status),
            _ => Err(unexpected()),
        }
    }

    pub(super) fn chunks(&self, id: BatchId) -> Chunks<'_> {
        let store = self.batches.chunks_with_outage(id, Some(self.outage.clone()), report_wait);
        Chunks { connection: self, id, store, meter: None }
    }

    /// Starts to connect for the transfer of files, which takes several round trips.
    pub(super) fn prepare_transfers(&self) {
        self.batches.prepare_transfers();
    }
}

fn report_wait(error: &BatchError) {
    static REPORTED: Once = Once::new();
    REPORTED.call_once(|| errln!("phalanx: warning: retrying a transfer for up to five minutes: {error}"));
}

/// Returns the error for a response of the wrong kind.
pub(super) fn unexpected() -> Failure {
    Failure::failed("the control node sent an unexpected response")
}

/// The chunks of one batch, whose transfers outlast an outage.
pub(super) struct Chunks<'a> {
    connection: &'a Connection,
    id: BatchId,
    store: Arc<dyn ChunkStore>,
    meter: Option<&'a Meter>,
}

impl<'a> Chunks<'a> {
    /// Skips the chunks that the cluster already has, at the cost of a round trip.
    pub(super) fn linked(self) -> Self {
        Self { store: self.connection.batches.linked(self.id, self.store), ..self }
    }

    pub(super) fn counted(self, meter: &'a Meter) -> Self {
        Self { meter: Some(meter), ..self }
    }

    fn count(&self, bytes: usize) {
        self.meter.inspect(|meter| meter.counts().done += bytes as u64);
    }
}

impl ChunkStore for Chunks<'_> {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.put_hashed(blake3::hash(&chunk).into(), chunk)
    }

    fn put_hashed(&self, hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        let bytes = chunk.len();
        Box::pin(self.store.put_hashed(hash, chunk).inspect_ok(move |()| self.count(bytes)))
    }

    fn whole_files(&self) -> Option<Arc<dyn WholeFiles>> {
        Some(self.connection.local_files.clone()?)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(self.store.get(hash).inspect_ok(|chunk| self.count(chunk.len())))
    }
}
