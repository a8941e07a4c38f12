//! The stream of a batch's decoded results.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use phalanx_base::NodeId;
use phalanx_jobs::JobClass;
use phalanx_jobs::items::{BatchId, Cause, ItemFailure};
use phalanx_jobs::wire::PAYLOAD_BYTES_MAX;

use super::{Batches, Chunks, ResultReader};
use crate::model::ItemResult;
use crate::model::backend::Filter;
use crate::model::error::{BatchError, BatchErrorKind};

/// The number of large outputs that are downloaded at a time.
const DOWNLOADS: usize = 8;

/// The reason why an item of a [`Batch`](crate::Batch) has no output.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ItemError<E> {
    /// The last attempt failed with its job class's error.
    #[error("the item failed on {worker}: {error:?}")]
    Failed {
        /// The worker that ran the attempt.
        worker: NodeId,
        /// The error that the task returned.
        error: E,
    },
    /// The last attempt ended in another way, for example by a panic, a timeout or the repeated loss of its worker.
    #[error("the item ended on {worker} without an output: {reason}")]
    Ended {
        /// The worker that ran the attempt.
        worker: NodeId,
        /// How the attempt ended.
        reason: String,
    },
}

pub(super) type Arrival<C> =
    Result<(u64, Result<<C as JobClass>::Output, ItemError<<C as JobClass>::Error>>), BatchError>;

/// A `Stream` of the results of a [`Batch`](crate::Batch), each with its item's zero-based index. It ends after the
/// last result, or after a [`BatchError`]. Dropping it does not affect the batch.
#[must_use = "nothing is read until a result is awaited"]
pub struct BatchResults<C: JobClass>(Option<BoxStream<'static, Arrival<C>>>);

phalanx_base::opaque_debug!(BatchResults<C: JobClass>);

impl<C: JobClass> BatchResults<C> {
    pub(super) fn new(batches: &Batches, id: BatchId, cursor: u64) -> Self {
        let store = Arc::new(Chunks::new(batches, id, |_| ()));
        let pages = ResultReader::new(batches, id, Filter::Final, cursor).follow();
        let results = pages.map_ok(|page| stream::iter(page).map(Ok::<_, BatchError>)).try_flatten();
        Self(Some(results.map(move |result| decode::<C>(store.clone(), result)).buffered(DOWNLOADS).boxed()))
    }

    /// Waits for the next result. Returns `None` after the last one. Cancellation safe.
    pub async fn next(&mut self) -> Option<Arrival<C>> {
        StreamExt::next(self).await
    }
}

impl<C: JobClass> Stream for BatchResults<C> {
    type Item = Arrival<C>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(results) = &mut self.0 else { return Poll::Ready(None) };
        let next = ready!(results.poll_next_unpin(cx));
        if !matches!(next, Some(Ok(_))) {
            self.0 = None;
        }
        Poll::Ready(next)
    }
}

pub(super) async fn decode<C: JobClass>(
    store: Arc<Chunks>,
    result: Result<ItemResult, BatchError>,
) -> Arrival<C> {
    let ItemResult { index, worker, end, .. } = result?;
    let ended = |reason| Ok((index, Err(ItemError::Ended { worker: worker.clone(), reason })));
    if let Some(ItemFailure { cause, message, .. }) =
        end.failure.as_ref().filter(|it| it.cause != Cause::Error)
    {
        return ended(format!("{cause}: {message}"));
    }
    if end.output.size() > PAYLOAD_BYTES_MAX as u64 {
        return ended(format!("its output exceeds {PAYLOAD_BYTES_MAX} bytes"));
    }

    let bytes = end.output.read(store.as_ref()).await;
    if bytes.is_err() {
        store.check()?;
    }
    let bytes = bytes.map_err(|error| {
        BatchError::new(BatchErrorKind::Storage, format!("cannot read the output at index {index}: {error}"))
    })?;
    let decoded = match end.failure {
        None => postcard::from_bytes(&bytes).map(Ok),
        Some(_) => {
            postcard::from_bytes(&bytes).map(|error| Err(ItemError::Failed { worker: worker.clone(), error }))
        }
    };
    match decoded {
        Ok(result) => Ok((index, result)),
        Err(error) => ended(format!("its result does not match the types of class {}: {error}", C::NAME)),
    }
}
