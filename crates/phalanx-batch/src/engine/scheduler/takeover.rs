//! The grants that a scheduler inherits from its predecessors.
//!
//! Grants are not recorded, so any item below the *fence* may be running. None of those is granted until each worker of
//! the checkpoint has reported or is lost.
//!
//! An item that crashes the scheduler's own node also kills the only record of its grant. A checkpoint therefore lists
//! each item below the fence before the local worker gets it, so that the next scheduler can count the next crash. Other
//! grants cost no commit.

use std::ops::Range;

use phalanx_base::{Boot, NodeId};

use super::journal::{Journal, LocalGrants};
use super::workers::{WorkerState, Workers};
use crate::engine::ranges::Ranges;

#[derive(Default)]
pub(super) struct Takeover {
    fence: u64,
    /// Whether an operator's retry has started this scheduler.
    pub(super) is_reopened: bool,
    /// The worker that dies together with this scheduler.
    local: Option<NodeId>,
    /// The local grants of an earlier scheduler, until their worker reports or is lost.
    inherited: LocalGrants,
    /// The items that the local worker gets once a checkpoint lists them.
    planned: Range<u64>,
}

impl Takeover {
    pub(super) fn new(fence: u64, is_reopened: bool) -> Self {
        Self { fence, is_reopened, ..Self::default() }
    }

    /// Returns the lowest index that no earlier scheduler can have granted to a worker that has not reported.
    pub(super) fn floor(&self, workers: &Workers) -> u64 {
        if workers.any_in(WorkerState::Awaited) { self.fence } else { 0 }
    }

    pub(super) fn set_local_worker(&mut self, name: &NodeId, workers: &Workers, journal: &mut Journal) {
        // A new round follows a retry and not a crash, and all of its items were granted before.
        self.local = (!self.is_reopened).then(|| name.clone());
        self.inherited =
            journal.local.take().filter(|(boot, _)| workers.is_in(&boot.node, WorkerState::Awaited));
    }

    fn local_boot(&self, workers: &Workers) -> Option<Boot> {
        let node = self.local.clone()?;
        let generation = workers.get(&node).filter(|worker| !worker.has_left())?.reported.generation?;
        Some(Boot { node, generation })
    }

    /// Returns the end of the prefix of `items` that a worker may get now. Requests a checkpoint if that is empty.
    pub(super) fn record_ahead(
        &mut self,
        name: &NodeId,
        items: Range<u64>,
        workers: &Workers,
        journal: &mut Journal,
    ) -> u64 {
        let earlier = items.start..items.end.min(self.fence);
        if earlier.is_empty() || self.local.as_ref() != Some(name) {
            return items.end;
        }
        let Some(boot) = self.local_boot(workers) else { return items.start };

        let end = journal.recorded_end(&boot, &earlier);
        journal.needs_checkpoint |= end == items.start;
        self.planned = earlier;
        end
    }

    /// Returns the local grants for the next checkpoint.
    pub(super) fn local_grants(&self, workers: &Workers, done: &Ranges) -> LocalGrants {
        // While an earlier worker is awaited, no item below the fence is granted.
        if self.inherited.is_some() {
            return self.inherited.clone();
        }

        let boot = self.local_boot(workers)?;
        let worker = workers.get(&boot.node)?;
        let planned = (worker.wanted > 0).then(|| self.planned.clone());
        let items = Ranges::from_iter(worker.held.within(0..self.fence).chain(planned)).difference(done);
        (!items.is_empty()).then_some((boot, items))
    }

    /// Notes a report from `boot`. Returns whether it shows that the earlier scheduler's node has restarted.
    pub(super) fn detect_restart(&mut self, boot: &Boot) -> bool {
        self.inherited.take_if(|(earlier, _)| earlier == boot);
        self.inherited.as_ref().is_some_and(|(earlier, _)| earlier.node == boot.node)
    }

    /// Returns the items that a lost worker got from the scheduler on its own node.
    pub(super) fn take_inherited(&mut self, name: &NodeId) -> Ranges {
        self.inherited
            .take_if(|(earlier, _)| earlier.node == *name)
            .map(|(_, items)| items)
            .unwrap_or_default()
    }
}
