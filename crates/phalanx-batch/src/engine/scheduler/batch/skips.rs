//! Gives items a result that no worker has reported, because they are cached or cancelled.

use phalanx_base::NodeId;
use phalanx_jobs::items::Cause;

use super::Batch;
use crate::engine::protocol::failure;
use crate::engine::ranges::Ranges;
use crate::engine::scheduler::now::Now;
use crate::engine::scheduler::reuse::Lookup;
use crate::model::ItemResult;
use crate::reuse::{Found, Hit};

impl Batch {
    pub(in crate::engine::scheduler) fn next_lookup(&mut self) -> Option<Box<Lookup>> {
        if self.reuse.is_none() || !self.is_active() || self.journal.is_backlogged() {
            return None;
        }

        let next_grant = self.next_regular().map(|next| next.start);
        let secrets = self.secrets.as_ref().ok()?;
        self.reuse.as_mut()?.begin_lookup(&self.header, secrets, &self.journal.live.done, next_grant)
    }

    pub(in crate::engine::scheduler) fn end_lookup(
        &mut self,
        now: Now,
        me: &NodeId,
        lookup: Lookup,
        found: Vec<Found>,
    ) {
        let Some(reuse) = &mut self.reuse else { return };
        for (index, hit) in reuse.end_lookup(lookup, found, self.secrets.as_ref().ok(), self.pool.fresh()) {
            let Some(mut end) = hit else {
                self.cancel_unstarted(now, me, index);
                continue;
            };

            // Without its marker, the result is still right.
            let _ = end.fields.set(&Hit);
            self.skip(self.journal.own_result(now, me, index, end));
        }
    }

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

        let mut reachable = items.difference(&self.journal.live.done);
        for worker in self.workers.all().filter(|worker| worker.is_unreachable) {
            reachable = reachable.difference(&worker.held);
        }
        let mut affected = self.withdrawals.begin(&reachable);
        self.cancel_returned(now, me);

        if kills {
            affected = items.difference(&self.journal.live.done);
            affected.iter().flatten().for_each(|index| self.terminate(now, me, index));
        }

        let concerns = |items: &Ranges| !affected.intersection(items).is_empty();
        self.workers.touch_where(|worker| concerns(&worker.held) || concerns(&worker.reported.active));
        items.intersection(self.withdrawals.pending()).is_empty()
            && !self.journal.has_unrecorded_cancellations()
    }

    /// Cancels the withdrawn items that are in the pool. Must precede any grant after items have returned to it.
    pub(super) fn cancel_returned(&mut self, now: Now, node: &NodeId) {
        self.withdrawals.forget_finished(&self.journal.live.done);
        for index in self.pool.untried(self.withdrawals.pending()).iter().flatten() {
            self.cancel_unstarted(now, node, index);
        }
    }

    fn cancel_unstarted(&mut self, now: Now, node: &NodeId, index: u64) {
        let end = failure(Cause::Cancelled, "the item was cancelled before it started");
        self.skip(ItemResult { attempt: 0, ..self.journal.own_result(now, node, index, end) });
    }

    /// Cancels an item that may have started. Its worker stops it with the next order.
    fn terminate(&mut self, now: Now, me: &NodeId, index: u64) {
        let holder = self.workers.iter().find(|(_, worker)| worker.held.contains(index));
        let last = self.journal.live.retries.get(&index).map_or(me, |retry| &retry.worker);
        let name = holder.map_or(last, |(name, _)| name);
        self.skip(self.journal.own_result(
            now,
            name,
            index,
            failure(Cause::Cancelled, "the item was terminated"),
        ));
    }

    fn skip(&mut self, result: ItemResult) {
        self.pool.remove(result.index);
        self.withdrawals.finish(result.index);
        self.record(result);
    }
}
