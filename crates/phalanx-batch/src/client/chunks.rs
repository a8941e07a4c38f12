//! The transfer of a batch's chunks.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, ContentError};

use super::{Batches, OUTAGE_TIMEOUT, unexpected};
use crate::model::backend::{Request, Response};
use crate::model::error::{BatchError, BatchErrorKind};

/// How long a transfer is repeated before its wait is reported.
const NOTICE_DELAY: Duration = Duration::from_secs(5);

/// The chunks of one batch, for the transfers of one operation.
pub struct Chunks {
    batches: Batches,
    id: BatchId,
    on_wait: fn(&BatchError),
    /// The outage or the denial that has ended a transfer. Later transfers fail at once, instead of waiting again.
    fatal: OnceLock<BatchError>,
}

phalanx_base::opaque_debug!(Chunks);

impl Chunks {
    /// Creates the store. `on_wait` receives the error of each transfer that has been retried for a few seconds.
    #[must_use]
    pub fn new(batches: &Batches, id: BatchId, on_wait: fn(&BatchError)) -> Self {
        Self { batches: batches.clone(), id, on_wait, fatal: OnceLock::new() }
    }

    /// Recovers the kind of a transfer's error, which a [`ContentError`] cannot carry.
    ///
    /// # Errors
    /// Fails if a transfer has ended for a reason that affects all others too.
    pub fn check(&self) -> Result<(), BatchError> {
        self.fatal.get().cloned().map_or(Ok(()), Err)
    }

    async fn transfer(&self, request: Request) -> Result<Response, BatchError> {
        self.check()?;

        match self.batches.repeat(request.clone(), NOTICE_DELAY).await {
            Err(error) if error.kind() == BatchErrorKind::Unavailable => (self.on_wait)(&error),
            response => return response,
        }
        self.batches.repeat(request, OUTAGE_TIMEOUT.saturating_sub(NOTICE_DELAY)).await
    }

    async fn call(&self, request: Request) -> Result<Response, ContentError> {
        self.transfer(request).await.map_err(|error| {
            if matches!(error.kind(), BatchErrorKind::Unavailable | BatchErrorKind::Denied) {
                self.fatal.get_or_init(|| error.clone());
            }
            ContentError(error.to_string())
        })
    }
}

impl ChunkStore for Chunks {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(async move { self.call(Request::PutChunk(self.id, chunk)).await.map(drop) })
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move {
            match self.call(Request::GetChunk(self.id, hash)).await? {
                Response::Chunk(chunk) => Ok(chunk),
                _ => Err(ContentError(unexpected().to_string())),
            }
        })
    }
}
