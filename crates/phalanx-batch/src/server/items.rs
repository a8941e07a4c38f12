//! Serves the requests that add, cancel, retry and inspect single items.

use std::ops::Range;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::items::{BatchId, Cause, Item};
use tokio::time::{Instant, sleep};

use super::session::Session;
use super::validation::check_items;
use crate::catalog::{Added, NewItems};
use crate::engine::{INPUT_WAIT, Ranges, single};
use crate::model::backend::{CANCELLED_MAX, DELAY_MAX, EXPIRED_RANGES_MAX, Filter, Response, claimant};
use crate::model::error::BatchError;
use crate::model::feature;
use crate::model::{BatchState, ItemResult, RunId, RunningItems};

/// How long a cancellation looks for the batch's scheduler, and the delay between two tries to reach one.
const SCHEDULER_WAIT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(25);

impl Session {
    pub(super) async fn add(&self, id: BatchId, addition: NewItems) -> Result<Added, BatchError> {
        // The commit of new items is conditional, and so notices an outdated copy. An empty page commits nothing.
        let has_items = addition.items.count() > 0;
        let stored = self.batch(id, |stored| has_items && stored.entry.check_accepts_items().is_ok()).await?;

        let spec = &stored.entry.header.spec;
        self.may_change(&stored)?;
        self.may_submit(spec)?;
        check_items(spec, &addition.items)?;
        self.parts.catalog.check_addition_space(id, &addition, claimant(&*self.principal)).await?;
        self.parts.schedulers.intake().add(id, addition).await
    }

    pub(super) async fn push(
        &self,
        id: BatchId,
        key: u128,
        mut item: Item,
        delay: Duration,
    ) -> Result<Response, BatchError> {
        if delay > DELAY_MAX {
            return Err(BatchError::invalid("an item's delay must be at most 365 days"));
        }
        if !delay.is_zero() {
            self.parts.releases.enable(&feature::DELAYS).await?;
            // The clock and the delay are both rounded down to milliseconds.
            let due_ms = self.parts.catalog.unix_ms() + delay.as_millis() as u64 + 2;
            item.set_not_before_ms(due_ms).map_err(BatchError::invalid)?;
        }

        let Added { first: index, cursor, .. } = self.add(id, NewItems::push(key, item)).await?;
        Ok(Response::Pushed { index, cursor })
    }

    /// Answers from the recorded results, so that a repeated request gets the same answer from any node.
    pub(super) async fn cancel_items(
        &self,
        id: BatchId,
        indexes: Vec<u64>,
        kills: bool,
        mut cursor: u64,
    ) -> Result<Response, BatchError> {
        let (catalog, mut stored) = (&self.parts.catalog, self.own_batch(id).await?);
        let (name, items) = (stored.entry.header.spec.name.clone(), stored.entry.header.items);
        if indexes.len() > CANCELLED_MAX || indexes.iter().any(|index| *index >= items) {
            return Err(BatchError::invalid(format!(
                "batch {name} has {items} items, and one request may cancel {CANCELLED_MAX} of them"
            )));
        }
        let wanted: Ranges = indexes.iter().copied().map(single).collect();
        let deadline = Instant::now() + SCHEDULER_WAIT;
        loop {
            match stored.entry.state_of_items() {
                state if state.is_finished() => break,
                BatchState::Running | BatchState::Paused if stored.entry.is_scheduled() => {}
                _ => {
                    return Err(BatchError::conflict(format!(
                        "batch {name} has not started; remove it instead"
                    )));
                }
            }
            let is_decided = self.parts.schedulers.cancel(id, indexes.clone(), kills).await;
            stored = self.batch(id, |_| false).await?;
            if is_decided {
                break;
            } else if Instant::now() >= deadline {
                return Err(BatchError::unavailable(format!(
                    "the scheduler of batch {name} does not respond"
                )));
            } else if stored.entry.ending().is_none() {
                sleep(RETRY_DELAY).await;
            }
        }
        cursor = cursor.max(stored.entry.header.expired.pages);
        let mut cancelled = Ranges::default();
        while cursor < stored.entry.progress.pages {
            let (results, next) = catalog.scan(id, &stored, cursor, Filter::Failed).await?;
            for result in results.iter().filter(|result| kills || result.attempt == 0) {
                let failure = result.end.failure.as_ref().filter(|failure| failure.cause == Cause::Cancelled);
                cancelled.extend(failure.map(|_| single(result.index)));
            }
            cursor = next;
        }
        Ok(Response::Indexes(wanted.intersection(&cancelled).iter().collect()))
    }

    pub(super) async fn running(&self, id: BatchId) -> Result<Response, BatchError> {
        self.batch(id, |_| true).await?;
        Ok(Response::Indexes(self.parts.schedulers.running(id).await))
    }

    pub(super) async fn expired(&self, id: BatchId, indexes: Range<u64>) -> Result<Response, BatchError> {
        let stored = self.batch(id, |_| false).await?;
        let expired = self.parts.catalog.expired_items(id, &stored).await?;
        Ok(Response::Indexes(expired.within(indexes).take(EXPIRED_RANGES_MAX).collect()))
    }

    pub(super) async fn retry_items(
        &self,
        id: BatchId,
        round: u32,
        indexes: &[u64],
    ) -> Result<Response, BatchError> {
        let (catalog, stored) = (&self.parts.catalog, self.own_batch(id).await?);
        let whole = catalog.group(stored.entry.header.spec.group_id(id))?;
        whole.members.iter().try_for_each(|(_, stored)| self.may_change(stored))?;
        self.check_retry(&whole)?;
        self.parts.releases.enable(&feature::ITEM_RETRIES).await?;
        if indexes.is_empty() {
            return Ok(Response::Done);
        }

        let warnings = self.rerun_lost(id, indexes).await?.conclude(false)?;
        catalog.retry_items(id, round, indexes).await?;
        Ok(super::reruns::response(warnings))
    }

    pub(super) async fn running_items(
        &self,
        id: BatchId,
        indexes: Range<u64>,
    ) -> Result<Response, BatchError> {
        let running = match self.batch(id, |_| true).await?.entry.is_scheduled() {
            true => self.parts.schedulers.running_items(id, indexes).await.unwrap_or_default(),
            false => RunningItems { is_known: true, ..RunningItems::default() },
        };
        Ok(Response::RunningItems(RunningItems { now_ms: self.parts.catalog.unix_ms(), ..running }))
    }

    pub(super) async fn worker_items(&self, worker: NodeId) -> Response {
        let name =
            |id| self.parts.catalog.get(id).map_or(id.to_string(), |it| it.entry.header.spec.name.clone());
        let items = self.parts.schedulers.inspect(worker, None).await;
        Response::WorkerItems(
            items.map(|items| items.into_iter().map(|(id, index, live)| (name(id), index, live)).collect()),
        )
    }

    pub(super) async fn output(
        &self,
        id: BatchId,
        worker: NodeId,
        run: RunId,
        offsets: [u64; 2],
    ) -> Result<Response, BatchError> {
        self.may_read_output(&self.batch(id, |_| true).await?.entry.header.spec)?;
        Ok(Response::Output(self.parts.schedulers.output(id, worker, run, offsets).await))
    }

    pub(super) async fn stopped(&self, id: BatchId, indexes: Range<u64>) -> Result<Response, BatchError> {
        let stored = self.batch(id, |_| true).await?;
        let mut attempts = self.parts.catalog.stopped(id, &stored, indexes).await?;
        if self.may_read_output(&stored.entry.header.spec).is_err() {
            attempts.iter_mut().for_each(ItemResult::redact);
        }
        Ok(Response::Stopped(attempts))
    }

    /// Needs the same permission as [`input_requests`](Self::input_requests).
    pub(super) async fn input_route(
        &self,
        id: BatchId,
        worker: &NodeId,
        token: u128,
    ) -> Result<Response, BatchError> {
        self.may_change(&*self.batch(id, |_| true).await?)?;
        let route = self.parts.files.input_route(self.principal.name(), worker, id, token).await;
        Ok(route.map_or(Response::Done, Response::Route))
    }

    /// Needs the permission to change the batch, because a request's token lets its reader choose the item's input.
    pub(super) async fn input_requests(&self, id: BatchId) -> Result<Response, BatchError> {
        self.may_change(&*self.batch(id, |_| true).await?)?;
        let deadline = Instant::now() + INPUT_WAIT;
        loop {
            match self.parts.schedulers.input_requests(id).await {
                None if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                requests => return Ok(Response::InputRequests(requests.unwrap_or_default())),
            }
        }
    }
}
