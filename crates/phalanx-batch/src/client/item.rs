//! The handle to one item of a batch, and the builder that adds one to a queue.

use std::fmt::{self, Debug};
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_jobs::JobClass;
use phalanx_jobs::items::Item;

use super::builder::encode_queued_task;
use super::results::decode;
use super::{Batch, Chunks, ItemError, ResultReader, Until, unexpected};
use crate::model::backend::{Filter, Request, Response};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::{BatchState, Status};

/// The state of a [`BatchItem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ItemState {
    /// No worker is known to run the item. It waits for its turn, its delay or its next retry.
    Waiting,
    /// A worker runs the item.
    Running,
    /// The item has an output.
    Succeeded,
    /// The last attempt has failed, and no retry is left.
    Failed,
    /// The item was cancelled, or its batch has ended without it.
    Cancelled,
    /// The item's result has outlived the queue's [retention](crate::BatchBuilder::retention).
    Expired,
}

/// A handle to one item of a [`Batch`], from [`Batch::push`] or [`Batch::item`]. Cheap to clone. Dropping it does not affect
/// the item.
///
/// # Errors
///
/// Every method fails with [`BatchErrorKind::NotFound`] if the batch is removed, or has no item with this index.
///
/// # Examples
///
/// ```
/// # use std::time::Duration;
/// # use phalanx_batch::{BatchError, Batches, ItemState};
/// # use phalanx_jobs::job_class;
/// job_class! { struct Mail = "mail", version 1 { task: String => () } }
///
/// # async fn example(batches: Batches) -> Result<(), BatchError> {
/// let queue = batches.batch::<Mail>([]).name("outbox").retries(5).open().await?;
/// let reminder = queue.push("ada@example.com".to_owned()).key("order-17").delay(Duration::from_secs(3_600)).await?;
///
/// // Later, and in any process:
/// let reminder = queue.item(reminder.index());
/// if reminder.status().await? == ItemState::Waiting {
///     reminder.cancel().await?;
/// }
/// # Ok(()) }
/// ```
pub struct BatchItem<C> {
    batch: Batch<C>,
    index: u64,
    /// A page of results before which the item has none. Set if the item is known to exist.
    cursor: Option<u64>,
}

/// A builder that adds one item to a queue, from [`Batch::push`]. Await it to get the [`BatchItem`].
#[must_use = "nothing is added until this is awaited"]
pub struct PushItem<C> {
    queue: Batch<C>,
    item: Result<Item, BatchError>,
    key: u128,
    delay: Duration,
}

impl<C: JobClass> Batch<C> {
    /// Appends one item to a [queue](crate::BatchBuilder::open), and returns its handle once it is durable. Concurrent
    /// calls share their writes to disk.
    ///
    /// # Errors
    /// After [`BatchErrorKind::Unavailable`], the item may have been added. With a [key](PushItem::key), the call is safe to
    /// repeat.
    #[allow(clippy::needless_pass_by_value, reason = "like the items of `add`")]
    pub fn push(&self, task: C::Task) -> PushItem<C> {
        PushItem {
            queue: self.clone(),
            item: encode_queued_task::<C>(0, &task),
            key: self.push_keys.next(&*self.batches.entropy),
            delay: Duration::ZERO,
        }
    }

    /// Returns the handle to the item at `index`, counted from 0.
    #[must_use]
    pub fn item(&self, index: u64) -> BatchItem<C> {
        BatchItem { batch: self.clone(), index, cursor: None }
    }
}

impl<C> PushItem<C> {
    /// Sets an idempotency key. Until its item has expired, a push with the same key adds nothing, and returns that item,
    /// whatever its own task and delay. These keys are separate from those of [`Batch::add_once`].
    pub fn key(mut self, key: impl AsRef<str>) -> Self {
        if key.as_ref().is_empty() {
            self.item =
                Err(BatchError::invalid("an item's key is empty; omit the key, or pass a unique one"));
        }

        let hash = blake3::derive_key("phalanx pushed item", key.as_ref().as_bytes());
        self.key = u128::from_le_bytes(std::array::from_fn(|at| hash[at]));
        self
    }

    /// Starts the item no sooner than after this time, of at most 365 days. It does not hold back later items.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }
}

impl<C: JobClass> IntoFuture for PushItem<C> {
    type Output = Result<BatchItem<C>, BatchError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { queue, item, key, delay } = self;
        Box::pin(async move {
            match queue.batches.call(Request::Push { id: queue.id(), key, item: item?, delay }).await? {
                Response::Pushed { index, cursor } => {
                    Ok(BatchItem { batch: queue, index, cursor: Some(cursor) })
                }
                _ => Err(unexpected()),
            }
        })
    }
}

impl<C: JobClass> BatchItem<C> {
    /// Returns the item's position in its batch, by which [`Batch::item`] finds it in any process.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the item's current state.
    pub async fn status(&self) -> Result<ItemState, BatchError> {
        // In this order, an item that ends meanwhile is not taken for a waiting one.
        let batch = self.batch_status().await?;
        let running = self.batch.batches.running_indexes(batch.id).await?;
        let result = match self.reader().item_result(Until::CaughtUp).await {
            Err(error) if error.is_expired() => return Ok(ItemState::Expired),
            result => result?,
        };

        Ok(match result {
            Some(result) if result.is_cancelled() => ItemState::Cancelled,
            Some(result) if result.end.failure.is_some() => ItemState::Failed,
            Some(_) => ItemState::Succeeded,
            None if batch.is_stale => return Err(BatchError::no_quorum()),
            None if batch.state.is_finished() => ItemState::Cancelled,
            None if running.iter().any(|range| range.contains(&self.index)) => ItemState::Running,
            None => ItemState::Waiting,
        })
    }

    /// Waits for the item's result. The inner error is that of its last attempt, or its cancellation, which
    /// [`status`](Self::status) distinguishes. Cancellation safe.
    ///
    /// # Errors
    /// Returns [`BatchErrorKind::Failed`] if the batch has ended without the item, and an error that
    /// [is expired](BatchError::is_expired) if the result has outlived the retention.
    pub async fn output(&self) -> Result<Result<C::Output, ItemError<C::Error>>, BatchError> {
        if self.cursor.is_none() {
            self.batch_status().await?;
        }

        let Batch { batches, id, watch, .. } = &self.batch;
        let result = match watch.wait(batches, *id, self.index, self.cursor.unwrap_or(0)).await {
            // The control node's message has the CLI's number for the item.
            Err(error) if error.is_expired() => {
                return Err(BatchError::expired(format!(
                    "the result at index {} of batch {} has expired; read results sooner, or raise the retention",
                    self.index,
                    self.batch.name()
                )));
            }
            result => result?,
        };
        let Some(result) = result else {
            let name = self.batch.name();
            let end = if self.batch_status().await?.state == BatchState::Cancelled {
                "was cancelled"
            } else {
                "has failed"
            };
            let message = format!("batch {name} {end} before the item at index {} had a result", self.index);
            return Err(BatchError::new(BatchErrorKind::Failed, message));
        };
        let store = Arc::new(Chunks::new(batches, *id, |_| ()));
        Ok(decode::<C>(store, Ok(result)).await?.1)
    }

    /// Cancels the item. A running handler gets a request to stop, for which this does not wait.
    ///
    /// The item then counts as failed, also for `max_failures`, and [`Batch::retry`] runs it again.
    ///
    /// Returns whether the item is now cancelled. Otherwise it, or its batch, had already ended.
    pub async fn cancel(&self) -> Result<bool, BatchError> {
        if self.cursor.is_none() {
            self.batch_status().await?;
        }

        let Batch { batches, id, .. } = &self.batch;
        Ok(!batches.cancel_items(*id, vec![self.index], true, self.cursor.unwrap_or(0)).await?.is_empty())
    }

    fn reader(&self) -> ResultReader {
        ResultReader::new(
            &self.batch.batches,
            self.batch.id(),
            Filter::Item(self.index),
            self.cursor.unwrap_or(0),
        )
    }

    /// Returns the status of the batch, if it has the item.
    async fn batch_status(&self) -> Result<Status, BatchError> {
        let status = self.batch.batches.status(self.batch.id(), Duration::ZERO).await?;
        match status.items {
            items if self.index < items => Ok(status),
            _ if status.is_stale => Err(BatchError::no_quorum()),
            items => Err(BatchError::new(
                BatchErrorKind::NotFound,
                format!("batch {} has {items} items, and so none at index {}", self.batch.name(), self.index),
            )),
        }
    }
}

impl<C> Clone for BatchItem<C> {
    fn clone(&self) -> Self {
        Self { batch: self.batch.clone(), index: self.index, cursor: self.cursor }
    }
}

impl<C> Debug for BatchItem<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchItem").field("batch", &self.batch.name()).field("index", &self.index).finish()
    }
}

impl<C> Debug for PushItem<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PushItem").field("queue", &self.queue.name()).finish_non_exhaustive()
    }
}
