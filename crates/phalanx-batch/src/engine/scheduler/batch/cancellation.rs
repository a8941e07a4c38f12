//! Cancels single items.
//!
//! An item is certain not to start only while it is in the pool, and every worker that held it has returned it
//! unstarted. A queued item is therefore withdrawn from its worker first.

use phalanx_base::NodeId;
use phalanx_jobs::items::Cause;

use super::{Batch, Now};
use crate::engine::protocol::failure;
use crate::engine::ranges::{Ranges, single};
use crate::model::ItemResult;

impl Batch {
    /// Cancels those of `items` that have not started, or all without a result if `kills`. Returns whether the outcome
    /// is decided and recorded. Call it again until then.
    pub(in crate::engine::scheduler) fn cancel(
        &mut self,
        now: Now,
        me: &NodeId,
        items: &Ranges,
        kills: bool,
    ) -> bool {
        if items.within(self.header.items..u64::MAX).next().is_some() {
            return false;
        }
        let open = items.difference(&self.journal.live.done);
        let mut unstarted = open.difference(&self.maybe_started);
        for post in self.posts.values().filter(|post| post.is_silent) {
            unstarted = unstarted.difference(&post.held);
        }
        let new = unstarted.difference(&self.withdrawn);
        self.withdrawn.extend(new.iter());
        self.cancel_returned(now, me);
        let affected = if kills { open.difference(&self.journal.live.done) } else { new };
        if kills {
            for index in affected.iter().flatten() {
                let attempts = self.journal.live.retries.get(&index).map_or(0, |retry| retry.attempts);
                let holder = self.posts.iter().find(|(_, post)| post.held.contains(index));
                let last = self.journal.live.retries.get(&index).map_or(me, |retry| &retry.worker);
                let worker = holder.map_or(last, |(worker, _)| worker).clone();
                self.record_cancellation(now, &worker, index, attempts + 1);
            }
        }
        let concerns = |held: &Ranges| !affected.intersection(held).is_empty();
        self.touch_where(|post| concerns(&post.held) || concerns(&post.active));
        items.intersection(&self.withdrawn).is_empty() && !self.journal.has_unrecorded_cancellations()
    }

    /// Notes that items may have started, which ends their withdrawal.
    pub(super) fn note_started(&mut self, items: &Ranges) {
        for range in items.iter() {
            self.maybe_started.insert(range.clone());
            self.withdrawn.remove(range);
        }
    }

    /// Cancels the withdrawn items that are in the pool. Must precede any grant after items have returned to it.
    pub(super) fn cancel_returned(&mut self, now: Now, node: &NodeId) {
        let done = &self.journal.live.done;
        self.withdrawn = self.withdrawn.difference(&self.maybe_started).difference(done);
        // The set can have a range for each running item, so a pass for each report would be quadratic.
        if self.maybe_started.len() > self.pruned_len.saturating_mul(2) {
            self.maybe_started = self.maybe_started.difference(done);
            self.pruned_len = self.maybe_started.len();
        }
        for index in self.withdrawn.intersection(&self.pool.fresh).iter().flatten() {
            self.record_cancellation(now, node, index, 0);
        }
    }

    pub(super) fn record_cancellation(&mut self, now: Now, node: &NodeId, index: u64, attempt: u32) {
        self.pool.take(single(index), &mut Ranges::default());
        self.withdrawn.remove(single(index));
        self.failed_on.remove(&index);
        self.raises.remove(&index);
        let message =
            if attempt == 0 { "the item was cancelled before it started" } else { "the item was terminated" };
        self.journal.push(ItemResult {
            index,
            attempt,
            round: self.journal.live.round,
            is_final: true,
            worker: node.clone(),
            started_ms: now.unix_ms,
            duration_us: 0,
            end: failure(Cause::Cancelled, message),
        });
    }

    /// Returns the items without a result that workers have reported as running.
    pub(in crate::engine::scheduler) fn running(&self) -> Ranges {
        let running: Ranges = self.posts.values().flat_map(|post| post.running.iter()).collect();
        running.difference(&self.journal.live.done)
    }
}
