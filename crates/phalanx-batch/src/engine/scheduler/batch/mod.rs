//! The scheduling of one batch.
//!
//! An item is in exactly one of three places: it waits in the [`Pool`], one worker holds it, or the [`Journal`] has its
//! result. Each submodule moves items in one way:
//!
//! - [`grants`] moves items from the pool to a worker that has requested some.
//! - [`reports`] records the attempts that a worker has finished. An item that needs a retry, or that the worker gives
//!   back, returns to the pool.
//! - [`losses`] returns the items of a worker that is unreachable for too long, or has restarted.
//! - [`skips`] gives an item a result without an attempt, because it is cached or cancelled.
//!
//! A worker that was cut off may still run items that it no longer holds. Its success counts if it is the first result.

mod activity;
mod grants;
mod losses;
mod reports;
mod skips;

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{NodeId, planted};
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

pub(in crate::engine) use self::activity::{Placement, WorkerPlacement};
use super::estimate::RunTimes;
use super::journal::{Checkpoint, Journal, Pace};
use super::locality::Locality;
use super::now::Now;
use super::pages::Pages;
use super::permits::Permits;
use super::pool::Pool;
use super::process_checks::{CheckedBatch, ProcessChecks};
use super::quota_share::{Consumption, QuotaShare};
use super::reservations::Reservations;
use super::retries::Retries;
use super::reuse::Reuse;
use super::swept::SweptResults;
use super::takeover::Takeover;
use super::withdrawals::Withdrawals;
use super::workers::{WorkerState, Workers};
use crate::catalog::Commit;
use crate::engine::quota_monitor::Allowance;
use crate::model::backend::DELAY_MAX;
use crate::model::entry::{Header, Phase, Progress};
use crate::model::options::{AwaitsClass, KillWhenLost};
use crate::model::quota::Amount;
use crate::model::{ItemResult, Items};

pub(super) struct Batch {
    id: BatchId,
    pub(super) epoch: u64,
    pub(super) header: Arc<Header>,
    /// The current values of the batch's secrets, or why no item may start.
    secrets: Result<SecretValues, String>,
    pub(super) pages: Pages,
    pub(super) swept: SweptResults,
    /// The number of items whose outputs the disks are expected to hold at the same time.
    pub(super) congestion_limit: Option<u64>,

    // The three places of an item.
    pool: Pool,
    pub(super) workers: Workers,
    pub(super) journal: Journal,

    // The policies, none of which knows another.
    takeover: Takeover,
    retries: Retries,
    withdrawals: Withdrawals,
    reservations: Reservations,
    locality: Locality,
    checks: ProcessChecks,
    run_times: RunTimes,
    permits: Option<Permits>,
    pub(super) reuse: Option<Reuse>,
    pub(super) quota: Option<QuotaShare>,
}

impl Batch {
    pub(super) fn new(
        now: Instant,
        id: BatchId,
        epoch: u64,
        header: Arc<Header>,
        (checkpoint, progress): (Checkpoint, Progress),
    ) -> Self {
        let spec = &header.spec;
        let workers = Workers::new(&checkpoint.workers, spec);
        let is_reopened = progress.round < header.round;
        let run_times = RunTimes::new(&progress.totals, header.round);
        let journal = Journal::new(now, checkpoint, progress, &header);
        let fence = journal.granted;

        // The checkpoint has no times, so each retry delay starts again.
        let mut pool = Pool::default();
        let delay = spec.retry_policy().delay;
        for (index, retry) in &journal.live.retries {
            if retry.attempts > retry.losses {
                pool.delay(*index, now + delay);
            }
        }
        let first = if planted!("grant-lost-at-takeover") { fence } else { 0 };
        pool.add(now, first..header.items, &journal.live);

        let reuse = Reuse::new(id, epoch, &header);
        Self {
            id,
            epoch,
            secrets: Ok(SecretValues::default()),
            pages: Pages::default(),
            swept: SweptResults::default(),
            congestion_limit: None,
            takeover: Takeover::new(fence, is_reopened),
            retries: Retries::resume(spec, &journal.live),
            withdrawals: Withdrawals::new(fence),
            reservations: Reservations::default(),
            locality: Locality::default(),
            checks: ProcessChecks::new(spec, &journal.progress.totals, reuse.is_some()),
            run_times,
            permits: spec.has::<KillWhenLost>().then(|| Permits::new(now)),
            reuse,
            quota: None,
            header,
            pool,
            workers,
            journal,
        }
    }

    /// Applies a newer header of the same round.
    pub(super) fn set_header(&mut self, now: Instant, header: Arc<Header>) {
        if header.items < self.header.items {
            return;
        }

        self.journal.expire(header.expired.items);
        self.pool.add(now, self.header.items..header.items, &self.journal.live);
        if header.phase != self.header.phase {
            self.workers.touch_all();
        }
        self.header = header;
    }

    /// Sets aside the delayed items of a page that was just loaded. No item is granted before its page is.
    pub(super) fn apply_delays(&mut self, now: Now, first: u64, page: &Items) {
        let Items::List(items) = page else { return };
        for (index, item) in (first..).zip(items) {
            if let Some(remaining_ms @ 1..) = item.not_before_ms().and_then(|at| at.checked_sub(now.unix_ms))
                && self.pool.delay_fresh(index, now.at + Duration::from_millis(remaining_ms).min(DELAY_MAX))
            {
                // The window of grants must grow past the item, which will have no result for a while.
                self.journal.granted = self.journal.granted.max(index + 1);
            }
        }
    }

    pub(super) fn set_secrets(&mut self, secrets: Result<SecretValues, String>) {
        if let Some(reuse) = &mut self.reuse
            && secrets != self.secrets
        {
            reuse.restart();
        }
        if secrets.is_ok() != self.secrets.is_ok() {
            self.workers.touch_all();
        }
        self.secrets = secrets;
    }

    /// Sets the terms of the owner's quota. Returns whether they have changed.
    pub(super) fn set_allowance(&mut self, allowance: Option<Allowance>) -> bool {
        let old = self.quota.as_ref().map(|share| &share.allowance);
        if old == allowance.as_ref() {
            return false;
        }

        if old.map(|it| it.quota) != allowance.as_ref().map(|it| it.quota) {
            self.workers.resend_spec();
        }
        match allowance {
            Some(allowance) => self.quota.get_or_insert_default().allowance = allowance,
            None => self.quota = None,
        }
        true
    }

    pub(super) fn set_eligible(&mut self, name: &NodeId, is_eligible: bool) {
        self.journal.needs_checkpoint |= self.workers.set_eligible(name, is_eligible);
    }

    pub(super) fn set_local_worker(&mut self, name: &NodeId) {
        self.takeover.set_local_worker(name, &self.workers, &mut self.journal);
    }

    /// Notes that no later claim existed at `at`. Returns whether there may be orders to send.
    pub(super) fn confirm_claim(&mut self, at: Instant) -> bool {
        let Some(permits) = &mut self.permits else { return false };
        if permits.confirm(at, self.header.spec.lost_after) {
            self.workers.touch_where(|worker| !worker.held.is_empty());
        }
        self.workers.has_touched() || self.workers.any_in(WorkerState::Requesting)
    }

    /// Returns whether the batch may start items.
    fn is_active(&self) -> bool {
        let is_aborted =
            self.header.spec.max_failures.is_some_and(|max| self.journal.live.failures() >= max.max(1));
        self.header.phase == Phase::Active && !is_aborted && self.secrets.is_ok()
    }

    /// Returns whether an item waits, and nothing but a free worker decides when it starts.
    pub(super) fn waits_only_for_workers(&self) -> bool {
        let has_errors = self.pages.error.is_some() || self.journal.error.is_some();
        self.is_active() && self.pool.len() > 0 && self.quota.is_none() && !has_errors
    }

    pub(super) fn consumption(&self) -> Consumption {
        let need = Amount::of(&self.header.spec.needs);
        let held = self.pool.held_count();

        // Some of the granted items may have started with other settings.
        let mut current = held;
        let mut outdated = Amount::default();
        if self.header.spec.revision() > 0 {
            for worker in self.workers.all() {
                current = current.saturating_sub(worker.reported.outdated.count);
                outdated = outdated.plus(worker.reported.outdated.amount);
            }
        }
        Consumption { need, held, reserved: outdated.plus(need.times(current)) }
    }

    /// Returns whether a worker has shown a valid ticket for an item that it still runs.
    pub(super) fn runs_on(&self, name: &NodeId) -> bool {
        self.workers.get(name).is_some_and(|worker| !worker.reported.running.is_empty())
    }

    fn with_checks<T>(&mut self, act: impl FnOnce(&mut ProcessChecks, &mut CheckedBatch<'_>) -> T) -> T {
        let Self { checks, header, pool, workers, journal, .. } = self;
        act(checks, &mut CheckedBatch { header, pool, workers, journal })
    }

    /// Queues the outcome of an attempt for the next commit.
    fn record(&mut self, result: ItemResult) {
        if result.is_final {
            self.retries.finish(result.index);
        }
        self.journal.push(result);
    }

    pub(super) fn commit_due(&self, now: Instant) -> Option<Instant> {
        let Header { spec, is_open, items, .. } = &*self.header;
        let done = self.journal.live.done.len();
        let has_lease = spec.lease.is_some();

        // A client with a lease waits for each result, and so may one that has pushed an item to a Rust queue.
        let is_awaited = has_lease || (*is_open && spec.has::<AwaitsClass>());
        let pace = match (is_awaited, self.has_ready_items(now)) {
            _ if done >= *items || !self.is_active() => Pace::Immediate,
            (true, false) if has_lease || done + self.pool.len() >= *items => Pace::Immediate,
            (true, false) => Pace::Awaited,
            (false, true) => Pace::Busy,
            _ => Pace::Prompt,
        };
        self.journal.due(now, self.header.items, pace)
    }

    pub(super) fn begin_commit(&mut self, now: Instant) -> Option<Commit> {
        self.journal.local = self.takeover.local_grants(&self.workers, &self.journal.live.done);
        self.journal.begin(now, self.header.items, || self.workers.roll())
    }

    /// Ends a commit. Each worker keeps its results until an order confirms that they are durable.
    pub(super) fn confirm_commit(&mut self, now: Instant, pages: Option<u64>) {
        for (name, generation, serial) in self.journal.confirm(now, pages) {
            if let Some(worker) = self.workers.get_mut(&name)
                && worker.reported.generation == Some(generation)
            {
                worker.recorded = worker.recorded.max(serial);
                self.workers.touch(&name);
            }
        }
        self.workers.enlist(self.journal.workers());
    }
}
