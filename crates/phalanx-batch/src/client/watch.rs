//! Shares one stream of a batch's results among all the items whose outputs a process awaits. With a request for each
//! item, every page of results would wake them all.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;
use tokio::sync::oneshot;

use super::{Batches, ResultReader, Until};
use crate::model::ItemResult;
use crate::model::backend::{Filter, WAIT_MAX};
use crate::model::error::BatchError;

/// The waiters of one batch. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct ResultWatch(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Set while a task follows the results.
    followed: Option<Followed>,
    /// The waiters by their item's index and a serial number.
    waiters: SortedMap<(u64, u64), oneshot::Sender<ItemResult>>,
    serial: u64,
}

/// The pages that the following task has read.
#[derive(Clone, Copy)]
struct Followed {
    first_page: u64,
    next_page: u64,
    /// No item from this index on has a result in these pages.
    end_index: u64,
}

/// Removes a waiter whose future is dropped.
struct Registration<'a> {
    watch: &'a ResultWatch,
    key: (u64, u64),
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.watch.state().waiters.remove(&self.key);
    }
}

impl ResultWatch {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the result of an item that has none before the page `cursor`. Returns `None` if the batch ends without one.
    pub(super) async fn wait(
        &self,
        batches: &Batches,
        id: BatchId,
        index: u64,
        cursor: u64,
    ) -> Result<Option<ItemResult>, BatchError> {
        let mut reader = ResultReader::new(&batches.persistent(), id, Filter::Item(index), cursor);

        // A new task must not start far behind, because it reads the results of all items.
        let is_followed = self.state().followed.is_some();
        if !is_followed && let Some(result) = reader.item_result(Until::CaughtUp).await? {
            return Ok(Some(result));
        }

        let (sender, result) = oneshot::channel();
        let (_registration, followed) = self.register(batches, id, index, reader.cursor(), sender);
        let may_have_passed = reader.cursor() < followed.first_page
            || (reader.cursor() < followed.next_page && index < followed.end_index);
        if may_have_passed && let Some(result) = reader.item_result(Until::Pages(followed.next_page)).await? {
            return Ok(Some(result));
        }

        match result.await {
            Ok(result) => Ok(Some(result)),
            // The batch has ended, or a request has failed. The item's own reader finds out which, and outlasts an outage.
            Err(_) => reader.item_result(Until::Finished).await,
        }
    }

    /// Adds a waiter, and starts to follow the results from `cursor` unless a task does so already.
    fn register(
        &self,
        batches: &Batches,
        id: BatchId,
        index: u64,
        cursor: u64,
        sender: oneshot::Sender<ItemResult>,
    ) -> (Registration<'_>, Followed) {
        let mut state = self.state();
        state.serial += 1;
        let key = (index, state.serial);
        state.waiters.insert(key, sender);

        let is_new = state.followed.is_none();
        let followed =
            *state.followed.get_or_insert(Followed { first_page: cursor, next_page: cursor, end_index: 0 });
        drop(state);

        if is_new {
            let once = Batches { retry_timeout: Duration::ZERO, ..batches.clone() };
            let reader = ResultReader::new(&once, id, Filter::Final, cursor);
            batches.spawn.spawn(Box::pin(Follower { watch: Some(self.clone()) }.run(reader)));
        }
        (Registration { watch: self, key }, followed)
    }
}

/// The task that follows the results. If it fails or is dropped with its node, the waiters continue on their own.
struct Follower {
    /// `None` once another follower may have started.
    watch: Option<ResultWatch>,
}

impl Follower {
    async fn run(mut self, mut reader: ResultReader) {
        let Some(watch) = self.watch.clone() else { return };
        reader.wait = WAIT_MAX;
        loop {
            reader.rewind(reader.cursor());
            let Ok(Some(page)) = reader.next().await else { return };

            // Callers that have just got their results often push again, so the task ends only after a further page.
            let mut state = watch.state();
            if state.waiters.is_empty() {
                state.followed = None;
                self.watch = None;
                return;
            }

            state.deliver(&page.results, reader.cursor());
            if page.is_end {
                return;
            }
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            let mut state = watch.state();
            state.followed = None;
            state.waiters.clear();
        }
    }
}

impl State {
    fn deliver(&mut self, results: &[ItemResult], next_page: u64) {
        let Some(followed) = &mut self.followed else { return };
        followed.next_page = next_page;

        for result in results {
            followed.end_index = followed.end_index.max(result.index + 1);
            let waiters = self.waiters.range((result.index, 0)..=(result.index, u64::MAX));
            for key in Vec::from_iter(waiters.map(|(key, _)| *key)) {
                if let Some(waiter) = self.waiters.remove(&key) {
                    // The waiter may be in the middle of being dropped.
                    let _ = waiter.send(result.clone());
                }
            }
        }
    }
}
