//! Counts losses on the scheduler's own node.
//!
//! An item that crashes that node also kills the scheduler, which was the only one to know of the grant. The item is
//! then among those that an earlier scheduler may have granted. A checkpoint lists such an item before the local worker
//! gets it again, so that the next scheduler can count the next crash. Other grants cost no commit.

use std::ops::Range;

use phalanx_base::{Boot, NodeId};

use super::{Batch, Now};
use crate::engine::ranges::Ranges;
use crate::engine::scheduler::journal::LocalGrants;

#[derive(Default)]
pub(super) struct LocalWorker {
    name: Option<NodeId>,
    /// The local grants of an earlier scheduler, until their worker reports or is lost.
    inherited: LocalGrants,
    /// The items that the worker gets once a checkpoint lists them.
    planned: Range<u64>,
}

impl Batch {
    pub(in crate::engine::scheduler) fn set_local_worker(&mut self, name: &NodeId) {
        // A new round follows a retry and not a crash, and all of its items were granted before.
        self.local.name = (!self.is_reopened).then(|| name.clone());
        self.local.inherited =
            self.journal.local.take().filter(|(boot, _)| self.awaited.contains(&boot.node));
    }

    fn local_boot(&self) -> Option<Boot> {
        let node = self.local.name.clone()?;
        let generation = self.posts.get(&node).filter(|post| !post.has_left)?.generation?;
        Some(Boot { node, generation })
    }

    /// Returns the end of the prefix of `items` that a worker may get now. Asks for a checkpoint if that is empty.
    pub(super) fn record_ahead(&mut self, worker: &NodeId, items: Range<u64>) -> u64 {
        let earlier = items.start..items.end.min(self.fence);
        if earlier.is_empty() || self.local.name.as_ref() != Some(worker) {
            return items.end;
        }
        let Some(boot) = self.local_boot() else { return items.start };
        let end = self.journal.recorded_end(&boot, &earlier);
        self.journal.needs_checkpoint |= end == items.start;
        self.local.planned = earlier;
        end
    }

    /// Returns the local grants for the next checkpoint.
    pub(super) fn local_grants(&self) -> LocalGrants {
        // While an earlier worker is awaited, no item below the fence is granted.
        self.local.inherited.clone().or_else(|| {
            let boot = self.local_boot()?;
            let post = self.posts.get(&boot.node)?;
            let planned = (post.wanted > 0).then(|| self.local.planned.clone());
            let items: Ranges = post.held.within(0..self.fence).chain(planned).collect();
            Some((boot, items.difference(&self.journal.live.done))).filter(|(_, items)| !items.is_empty())
        })
    }

    /// Handles a report from `boot`, which shows whether the earlier scheduler's node has restarted.
    pub(super) fn check_inherited(&mut self, now: Now, boot: &Boot) {
        self.local.inherited.take_if(|(earlier, _)| earlier == boot);
        if self.local.inherited.as_ref().is_some_and(|(earlier, _)| earlier.node == boot.node) {
            self.lose(now, &boot.node, true);
        }
    }

    /// Makes a worker that is about to be lost hold its inherited items, so that the loss counts for them.
    pub(super) fn hold_inherited(&mut self, worker: &NodeId) {
        if let Some((_, items)) = self.local.inherited.take_if(|(earlier, _)| earlier.node == *worker)
            && let Some(post) = self.posts.get_mut(worker)
        {
            self.held -= post.held.len();
            items.iter().for_each(|range| self.pool.take(range, &mut post.held));
            self.held += post.held.len();
            self.unsure.extend(items.iter());
        }
    }
}
