//! Tracks the requests to cancel items on the condition that they have not started.
//!
//! The scheduler can be sure that an item will not start only while the item is in the scheduler's pool, and every worker
//! that held it has returned it unstarted. An item that is queued on a worker is therefore *withdrawn* first: the
//! scheduler asks the worker to return it. The withdrawal is *pending* until the item is cancelled, or the withdrawal is
//! given up.

use crate::engine::ranges::{Ranges, single};

/// The pending withdrawals. An item that may have started is never among them.
pub(super) struct Withdrawals {
    /// The items that are being withdrawn. Each is cancelled if its worker returns it unstarted.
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

    /// Begins to withdraw each of `items`, unless it may have started. Returns the items whose withdrawal this call has
    /// begun, which excludes those that were already being withdrawn.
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

        // `maybe_started` can have one range for each running item, so pruning it after every report would take quadratic
        // time. Prune it only when its size has doubled.
        if self.maybe_started.len() > self.pruned_len.saturating_mul(2) {
            self.maybe_started = self.maybe_started.difference(done);
            self.pruned_len = self.maybe_started.len();
        }
    }
}
