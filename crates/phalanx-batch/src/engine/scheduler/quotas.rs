//! Divides a user's quota among their batches.
//!
//! One node schedules all batches that share a quota, so no count is ever stale. Such a batch gets grants only during
//! [`Scheduler::share`]. Otherwise a batch whose item has ended would always take that quota again.

use std::cmp::Reverse;

use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

use super::Scheduler;
use super::batch::Batch;
use super::workers::WorkerState;
use crate::engine::quota_monitor::Allowance;
use crate::model::quota::Amount;

impl Scheduler {
    /// Updates the terms of each batch's owner. Call this after a batch is added, and before polling for actions.
    pub(in crate::engine) fn handle_allowances(&mut self, mut of: impl FnMut(&str) -> Option<Allowance>) {
        for (id, batch) in &mut self.batches {
            let allowance = of(&batch.header.owner);
            self.stirred.extend(batch.set_allowance(allowance).then_some(*id));
        }
    }

    /// Returns the batches that share a quota with `id`, including itself.
    pub(super) fn sharers(&self, id: BatchId) -> Vec<BatchId> {
        let Some(batch) = self.batches.get(&id).filter(|batch| batch.quota.is_some()) else {
            return Vec::new();
        };
        self.batches
            .iter()
            .filter(|(_, it)| it.header.owner == batch.header.owner)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Advances a stirred batch, and those that are affected because they share its quota.
    pub(super) fn share(&mut self, now: Instant, stirred: BatchId) {
        let Some(share) = self.batches.get(&stirred).and_then(|batch| batch.quota.as_ref()) else {
            return self.advance(now, stirred);
        };
        let Allowance { quota, jobs, is_unknown, .. } = &share.allowance;
        let mut line = self.sharers(stirred);
        line.shared_sort_by_cached_key(|id| rank(&self.batches[id]));

        let reserved = line.iter().map(|id| self.batches[id].consumption().reserved);
        let mut free = reserved.fold(quota.limit().minus(*jobs), Amount::minus);
        if *is_unknown || line.iter().any(|id| awaits_reports(&self.batches[id])) {
            free = Amount {
                cores: quota.cores.map_or(free.cores, |_| 0),
                gpus: quota.gpus.map_or(free.gpus, |_| 0),
            };
        }

        for &id in &line {
            let Some(batch) = self.batches.get_mut(&id) else { continue };
            let before = batch.consumption();
            let has_changed = batch.quota.as_mut().is_some_and(|share| share.begin_turn(free, before));
            if self.stirred.remove(&id) || has_changed || id == stirred {
                self.advance(now, id);
            }

            let Some(batch) = self.batches.get_mut(&id) else { continue };
            let after = batch.consumption();
            let granted = after.reserved.minus(before.reserved);
            free = free.minus(granted);

            let wants_more = batch.wants_quota(now) && batch.workers.all().any(|worker| worker.is_usable());
            if let Some(share) = &mut batch.quota {
                free = free.minus(share.end_turn(
                    now,
                    after,
                    granted != Amount::default(),
                    wants_more,
                    line.len() as u32,
                ));
            }
            if batch.has_timers() {
                self.next_tick.get_or_insert(now + super::TICK);
            }
        }
    }
}

/// Returns a batch's place among those of its owner. The lowest gets free quota first.
fn rank(batch: &Batch) -> impl Ord + use<> {
    let Amount { cores, gpus } = batch.consumption().reserved;
    let granted_at = batch.quota.as_ref().and_then(|share| share.granted_at);
    (Reverse(batch.header.spec.priority), cores, gpus, granted_at, batch.header.created_ms)
}

/// Returns whether a reachable worker may hold items of an earlier scheduler.
fn awaits_reports(Batch { workers, .. }: &Batch) -> bool {
    workers
        .names_in(WorkerState::Awaited)
        .filter_map(|name| workers.get(name))
        .any(|worker| !worker.is_unreachable)
}
