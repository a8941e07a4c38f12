//! Divides a user's quota among their batches.
//!
//! One node schedules all batches that share a quota, so no count is ever stale. Such a batch gets grants only during
//! [`Scheduler::share`]. Otherwise a batch whose item has ended would always take that quota again.

use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

use super::Scheduler;
use crate::quota_model::Amount;
use crate::quota_monitor::Allowance;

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
        let (Allowance { quota, jobs, is_unknown, .. }, mut line) = (&share.allowance, self.sharers(stirred));
        line.shared_sort_by_cached_key(|id| self.batches[id].rank());
        let mut free =
            line.iter().fold(quota.limit().minus(*jobs), |free, id| free.minus(self.batches[id].reserved()));
        if *is_unknown || line.iter().any(|id| self.batches[id].awaits_reports()) {
            free = Amount {
                cores: quota.cores.map_or(free.cores, |_| 0),
                gpus: quota.gpus.map_or(free.gpus, |_| 0),
            };
        }
        for &id in &line {
            let Some(batch) = self.batches.get_mut(&id) else { continue };
            let before = batch.reserved();
            if batch.offer_quota(free) | self.stirred.remove(&id) || id == stirred {
                self.advance(now, id);
            }
            let Some(batch) = self.batches.get_mut(&id) else { continue };
            let granted = batch.reserved().minus(before);
            free = free.minus(granted).minus(batch.claim_quota(
                now,
                granted != Amount::default(),
                line.len() as u32,
            ));
            if batch.has_timers() {
                self.next_tick.get_or_insert(now + super::TICK);
            }
        }
    }
}
