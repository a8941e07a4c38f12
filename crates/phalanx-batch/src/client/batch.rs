//! The handle to one batch.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::JobClass;
use phalanx_jobs::items::BatchId;

use super::builder::{Source, encode_queued_task, encode_tasks};
use super::push_keys::PushKeys;
use super::watch::ResultWatch;
use super::{ALL_ITEMS, Addition, BatchResults, BatchSettings, BatchSummary, Batches, Writer};
use crate::model::backend::Change;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::revision::Amendment;
use crate::model::{BatchState, Status};

/// A handle to a batch whose items are tasks of class `C`. Cheap to clone. Dropping it does not affect the batch.
///
/// Only the submitter or an admin may change a batch. By default, it is deleted seven days after it has finished.
///
/// # Errors
///
/// Every method fails with [`BatchErrorKind::NotFound`] once the batch is removed, and with
/// [`BatchErrorKind::Conflict`] if its state does not allow the change.
///
/// # Examples
///
/// ```
/// # use phalanx_batch::{BatchError, Batches};
/// # use phalanx_jobs::job_class;
/// job_class! { struct Mail = "mail", version 1 { task: String => () } }
///
/// # async fn example(batches: Batches) -> Result<(), BatchError> {
/// let queue = batches.batch::<Mail>([]).name("outbox").queue().submit().await?;
/// queue.add_once("order-17", ["ada@example.com".to_owned()]).await?;
/// queue.close().await?;
/// println!("{:?}", queue.wait().await?);
/// # Ok(()) }
/// ```
pub struct Batch<C> {
    pub(super) batches: Batches,
    pub(super) id: BatchId,
    name: String,
    pub(super) watch: ResultWatch,
    pub(super) push_keys: Arc<PushKeys>,
    class: PhantomData<fn() -> C>,
}

/// The state of a [`Batch`], and the counts of its items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchProgress {
    /// The batch's state.
    pub state: BatchState,
    /// The number of items.
    pub items: u64,
    /// The number of items that have succeeded.
    pub succeeded: u64,
    /// The number of items that have failed, and have no retries left.
    pub failed: u64,
    /// The number of running items, or `None` if the batch's scheduler did not respond.
    pub running: Option<u64>,
    /// Whether the control node has no quorum, so that the other fields may be out of date.
    pub is_stale: bool,
}

impl<C> Batch<C> {
    #[doc(hidden)]
    pub fn new(batches: Batches, id: BatchId, name: String) -> Self {
        Self {
            batches,
            id,
            name,
            watch: ResultWatch::default(),
            push_keys: Arc::default(),
            class: PhantomData,
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn id(&self) -> BatchId {
        self.id
    }

    /// Returns the name by which [`Batches::attach`] and `phalanx batch` find the batch.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the current state and counts.
    pub async fn progress(&self) -> Result<BatchProgress, BatchError> {
        self.batches.progress(self.id).await
    }

    /// Returns the worker of each running item by the item's index, or `None` while the batch's scheduler cannot tell.
    /// An item on an unreachable worker is listed until it counts as [lost](crate::BatchBuilder::lost_after).
    pub async fn running_items(&self) -> Result<Option<BTreeMap<u64, NodeId>>, BatchError> {
        let running = self.batches.list_running(self.id, ALL_ITEMS).await?;
        Ok(running
            .is_known
            .then(|| running.items.into_iter().map(|item| (item.index, item.worker)).collect()))
    }

    /// Waits until the batch has succeeded, failed or been cancelled, and returns that state.
    pub async fn wait(&self) -> Result<BatchState, BatchError> {
        Ok(self.batches.final_status(self.id).await?.state)
    }

    /// Closes a queue, which then finishes once every item has a result.
    pub async fn close(&self) -> Result<(), BatchError> {
        self.change(Change::Close).await
    }

    /// Starts no further items until the batch is [resumed](Self::resume). Running items finish.
    pub async fn pause(&self) -> Result<(), BatchError> {
        self.change(Change::Pause).await
    }

    /// Ends a [pause](Self::pause).
    pub async fn resume(&self) -> Result<(), BatchError> {
        self.change(Change::Resume).await
    }

    /// Stops the running items, and starts no further ones. Recorded results stay.
    pub async fn cancel(&self) -> Result<(), BatchError> {
        self.change(Change::Cancel).await
    }

    /// Cancels up to 4,096 items, which then count as failed. Running handlers get a request to stop, for which this does
    /// not wait.
    ///
    /// Returns the indexes of the cancelled items. The other items, or the batch, had already ended.
    pub async fn cancel_items(&self, indexes: &[u64]) -> Result<Vec<u64>, BatchError> {
        let cancelled = self.batches.cancel_items(self.id, indexes.to_vec(), true, 0).await?;
        Ok(cancelled.into_iter().flatten().collect())
    }

    /// Runs these failed or cancelled items again, and leaves the other failures.
    pub async fn retry_items(&self, indexes: &[u64]) -> Result<(), BatchError> {
        if indexes.is_empty() {
            return Ok(());
        }
        self.batches.apply_settings(self.id, BatchSettings::new(), Some(indexes.to_vec())).await
    }

    /// Runs the failed items again, and continues a batch that was cancelled or reached its limit on failures.
    /// Items whose stored results are lost run again too.
    pub async fn retry(&self) -> Result<(), BatchError> {
        self.retry_with(BatchSettings::new()).await
    }

    /// Like [`retry`](Self::retry), with new settings. Fails without any effect if no worker could run the items.
    pub async fn retry_with(&self, settings: BatchSettings) -> Result<(), BatchError> {
        self.batches.apply_settings(self.id, settings, Some(Vec::new())).await
    }

    /// Changes settings such as the priority or the limit on running items. Running items are not affected.
    pub async fn set(&self, settings: BatchSettings) -> Result<(), BatchError> {
        self.batches.apply_settings(self.id, settings, None).await
    }

    /// Deletes a finished batch with its results, and frees its name.
    pub async fn remove(&self) -> Result<(), BatchError> {
        self.change(Change::Remove).await
    }

    async fn change(&self, change: Change) -> Result<(), BatchError> {
        self.batches.change(self.id, change).await
    }
}

impl<C: JobClass> Batch<C> {
    /// Returns all results from the first one on, in the order in which they are recorded. The stream ends when the
    /// batch is finished. It yields a failed item again only if the batch is [retried](Self::retry) meanwhile.
    pub fn results(&self) -> BatchResults<C> {
        BatchResults::new(&self.batches, self.id, 0)
    }

    /// Like [`results`](Self::results), but starts after those that have [expired](BatchError::is_expired), instead of
    /// failing. Also returns their number.
    pub async fn retained_results(&self) -> Result<(u64, BatchResults<C>), BatchError> {
        let expired = self.batches.status(self.id, Duration::ZERO).await?.totals.expired();
        Ok((expired.results, BatchResults::new(&self.batches, self.id, expired.pages)))
    }

    /// Waits until the batch is finished, and returns all outputs in the order of the items.
    ///
    /// # Errors
    /// Returns [`BatchErrorKind::Failed`] if an item has failed or the batch was cancelled.
    /// [`results`](Self::results) has the remaining outputs, and the typed errors.
    pub async fn outputs(&self) -> Result<Vec<C::Output>, BatchError>
    where
        C::Error: Debug,
    {
        let (mut stream, mut results) = (self.results(), SortedMap::new());
        while let Some(result) = stream.next().await {
            let (index, result) = result?;
            results.insert(index, result);
        }
        let Status { items, state, totals, .. } = self.batches.final_status(self.id).await?;
        let (name, count) = (&self.name, results.len() as u64);
        let failed = results.values().filter(|result| result.is_err()).count();
        let outputs = results.into_iter().map(|(index, result)| {
            result
                .map_err(|error| format!("{failed} of {items} items failed, first at index {index}: {error}"))
        });
        let problem = match outputs.collect() {
            Ok(outputs) if count == items && state == BatchState::Succeeded => return Ok(outputs),
            Ok(_) if state != BatchState::Cancelled => match totals.failures.last() {
                Some(failure) => failure.message.clone(),
                None => "an earlier step has not passed on all results".to_owned(),
            },
            Ok(_) => format!("cancelled after {count} of {items} items"),
            Err(problem) => problem,
        };
        Err(BatchError::new(BatchErrorKind::Failed, format!("batch {name}: {problem}")))
    }

    /// Appends items to a [queue](crate::BatchBuilder::queue), and returns once they are durable.
    ///
    /// Items are sent in pages of up to 240 KiB, so some may have been added if this fails. A call of
    /// [`add_once`](Self::add_once) is safe to repeat.
    pub async fn add<'a>(
        &self,
        items: impl IntoIterator<Item = C::Task, IntoIter: Send + 'a>,
    ) -> Result<(), BatchError> {
        let key = self.batches.entropy.bits128().to_string();
        self.add_once(&key, items).await.map(drop)
    }

    /// Like [`add`](Self::add), with an idempotency key. The items are added once, whichever processes make the calls.
    ///
    /// Returns `false` if all items were already added. That includes an attempt of this call whose response was lost.
    ///
    /// # Errors
    /// Returns [`BatchErrorKind::Conflict`] if the key was used for items with other bytes. Equal values can differ in
    /// that way, such as a `HashMap`. The key of [`push`](Self::push) does not depend on the item.
    pub async fn add_once<'a>(
        &self,
        key: &str,
        items: impl IntoIterator<Item = C::Task, IntoIter: Send + 'a>,
    ) -> Result<bool, BatchError> {
        let source = encode_tasks::<C>(items.into_iter(), encode_queued_task::<C>);
        self.batches.add_tasks(self.id, key, source).await
    }
}

/// The operations that batches and pipelines share.
impl Batches {
    pub(super) async fn progress(&self, id: BatchId) -> Result<BatchProgress, BatchError> {
        Ok(BatchSummary::new(self.status(id, Duration::ZERO).await?).progress)
    }

    /// Adds tasks to a queue. Returns false if the key had already added all of them.
    async fn add_tasks(&self, id: BatchId, key: &str, source: Source<'_>) -> Result<bool, BatchError> {
        let mut writer = Writer::new(self, id, None);
        writer.add(id, source, Addition::Tasks(key)).await?;

        let written = writer.written();
        Ok(written.items == 0 || written.repeated < written.items)
    }

    pub(super) async fn apply_settings(
        &self,
        id: BatchId,
        settings: BatchSettings,
        retry: Option<Vec<u64>>,
    ) -> Result<(), BatchError> {
        let status = self.status(id, Duration::ZERO).await?;
        let amendment = Amendment::new(&status, settings.0, retry)?;
        self.amend(id, amendment).await.map(drop)
    }
}

impl<C> Clone for Batch<C> {
    fn clone(&self) -> Self {
        Self {
            batches: self.batches.clone(),
            id: self.id,
            name: self.name.clone(),
            watch: self.watch.clone(),
            push_keys: self.push_keys.clone(),
            class: PhantomData,
        }
    }
}

impl<C> Debug for Batch<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("name", &self.name).finish_non_exhaustive()
    }
}
