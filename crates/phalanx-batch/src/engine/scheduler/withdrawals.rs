//! Tracks the items that are cancelled only if they have not started.
//!
//! An item is certain not to start only while it is in the pool, and every worker that held it has returned it
//! unstarted. A queued item is therefore withdrawn from its worker first.

use crate::engine::ranges::{Ranges, single};

/// The pending withdrawals. An item that may have started is never among them.
pub(super) struct Withdrawals {
    /// The items that are cancelled if their workers return them unstarted.
    pending: Ranges,
    /// The items without a result that may have started. Only a kill can cancel them.
    maybe_started: Ranges,
    /// The size of `maybe_started` after the finished items were last removed from it.
    pruned_len: u64,
}

impl Withdrawals {
    /// Creates the state of a scheduler whose predecessors may have granted all items below `fence`.
    pub(super) fn new(fence: u64) -> Self {
        Self { pending: Ranges::default(), maybe_started: std::iter::once(0..fence).collect(), pruned_len: 0 }
    }

    pub(super) fn pending(&self) -> &Ranges {
        &self.pending
    }

    /// Withdraws those of `items` that have not started. Returns the ones that were not pending before.
    pub(super) fn begin(&mut self, items: &Ranges) -> Ranges {
        let new = items.difference(&self.maybe_started).difference(&self.pending);
        self.pending.extend(new.iter());
        new
    }

    /// Abandons the withdrawal of items whose worker cannot return them.
    pub(super) fn abandon(&mut self, items: &Ranges) {
        self.pending = self.pending.difference(items);
    }

    pub(super) fn finish(&mut self, index: u64) {
        self.pending.remove(single(index));
    }

    /// Notes that items may have started, which ends their withdrawal.
    pub(super) fn note_started(&mut self, items: impl IntoIterator<Item = std::ops::Range<u64>>) {
        for range in items {
            self.maybe_started.insert(range.clone());
            self.pending.remove(range);
        }
    }

    pub(super) fn forget_finished(&mut self, done: &Ranges) {
        self.abandon(done);

        // The set can have a range for each running item, so a pass for each report would be quadratic.
        if self.maybe_started.len() > self.pruned_len.saturating_mul(2) {
            self.maybe_started = self.maybe_started.difference(done);
            self.pruned_len = self.maybe_started.len();
        }
    }
}
