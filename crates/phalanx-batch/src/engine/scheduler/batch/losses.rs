//! Takes items back from a worker that will not finish them.
//!
//! A worker is *unreachable* from its first failed exchange, and keeps its items. It is *lost* once that has lasted for
//! `lost-after`, when it answers from a new process, or when an operator declares it gone. A loss uses no retry, but an
//! item fails after [`LOSSES_MAX`] of them. The scheduler waits longer if most workers are unreachable. With
//! `kill-when-lost`, an operator cannot shorten the wait.
//!
//! A worker that stops gracefully returns its items in a report. That is an *interruption*, which has its own limit.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::Cause;
use tokio::time::Instant;

use super::Batch;
use crate::engine::protocol::failure;
use crate::engine::ranges::Ranges;
use crate::engine::scheduler::Departure;
use crate::engine::scheduler::now::Now;
use crate::engine::scheduler::retries::{LOSSES_MAX, is_last_loss};
use crate::model::ItemResult;

/// The wait for an unreachable worker of an earlier round, which may have ended long ago.
const EARLIER_ROUND_WAIT: Duration = Duration::from_secs(3);

impl Batch {
    pub(in crate::engine::scheduler) fn set_unreachable(&mut self, name: &NodeId, is_unreachable: bool) {
        let Some(worker) = self.workers.get_mut(name) else { return };
        worker.is_unreachable = is_unreachable;
        if is_unreachable {
            self.withdrawals.abandon(&worker.held);
            self.reservations.release(name);
        }
        self.workers.touch(name);
    }

    /// Returns how long after `since` an unreachable worker is lost, or `None` if it can be dropped at once.
    pub(in crate::engine::scheduler) fn lost_after(&self, name: &NodeId, since: Instant) -> Option<Duration> {
        let worker = self.workers.get(name)?;
        if worker.has_left() && worker.held.is_empty() {
            return None;
        }

        let lost_after = self.header.spec.lost_after;
        Some(match &self.permits {
            // An earlier scheduler may have renewed the worker's permit until this one claimed the batch.
            Some(permits) => lost_after + permits.claimed_at.saturating_duration_since(since),
            None if self.takeover.is_reopened && worker.is_awaited() => lost_after.min(EARLIER_ROUND_WAIT),
            None => lost_after,
        })
    }

    /// Removes a lost worker, and returns its items to the pool.
    pub(in crate::engine::scheduler) fn lose(&mut self, now: Now, name: &NodeId, departure: Departure) {
        let inherited = self.takeover.take_inherited(name);
        let Some(mut worker) = self.workers.remove(name) else { return };
        self.journal.needs_checkpoint = true;
        self.reservations.forget(name);
        self.with_checks(|checks, batch| checks.note_loss(batch, name, &worker));
        if let Some(reuse) = &mut self.reuse {
            reuse.note_loss(&worker);
        }

        // The items that the worker got from a scheduler on its own node may have crashed both.
        for range in inherited.iter() {
            self.pool.assign(range, &mut worker.held);
        }
        self.retries.note_unsure(&inherited);

        let open = worker.held.difference(&self.journal.live.done);
        self.withdrawals.note_started(open.iter());
        if departure != Departure::Interrupted {
            for index in self.retries.note_loss(&open, &worker.reported.running).iter().flatten() {
                self.record_loss(now, name, index);
            }
        }
        self.pool.take_back(now.at, &mut worker.held, &Ranges::default(), &self.journal.live);

        if departure == Departure::Restarted {
            self.set_eligible(name, worker.is_eligible());
        }
    }

    fn record_loss(&mut self, now: Now, name: &NodeId, index: u64) {
        let is_final = is_last_loss(index, &self.journal.live);
        let message = match is_final {
            true => format!(
                "{LOSSES_MAX} workers were lost while they ran the item; check whether it crashes them"
            ),
            false => format!("worker {name} was lost while it ran the item"),
        };
        let result = self.journal.own_result(now, name, index, failure(Cause::WorkerLost, message));
        self.record(ItemResult { is_final, ..result });
    }

    /// Counts a worker's graceful stop for `items`, which have run since the given times and are back in the pool.
    pub(super) fn count_interruption(&mut self, now: Now, name: &NodeId, mut items: SortedMap<u64, Instant>) {
        items.retain(|index, _| !self.journal.live.done.contains(*index));
        if let Some((index, end)) = self.journal.interruptions.add_stop(now.at, name, &items) {
            self.pool.remove(index);
            self.record(self.journal.own_result(now, name, index, end));
        }
    }
}
