//! Read-only queries about a shard's workers.

use std::ops::Bound;
use std::time::Instant;

use phalanx_base::{Fence, Generation, NodeId, NodeStatus};

use super::ShardCore;
use crate::control::{LossCounts, MissedWorker, Proxy};
use crate::counts::ControlCounts;
use crate::session::LinkNumber;
use crate::wire::{HostedWorker, Hosting, TaskId};

impl ShardCore {
    /// Iterates over the shard's workers with their status and, if they are hosted here, their fence.
    pub fn workers(&self) -> impl Iterator<Item = (&NodeId, NodeStatus, Option<Fence>)> {
        self.proxies
            .iter()
            .map(|(worker, proxy)| (worker, proxy.status(), proxy.serving().map(|(_, fence, _)| fence)))
    }

    /// Returns a worker's details if it is hosted here.
    #[must_use]
    pub fn hosted(&self, worker: &NodeId) -> Option<HostedWorker> {
        self.proxies.get(worker)?.hosted()
    }

    /// Iterates over the details of the hosted workers in name order, starting after the name `after`.
    pub fn hosted_after(&self, after: Option<&NodeId>) -> impl Iterator<Item = HostedWorker> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.proxies.range::<NodeId, _>((from, Bound::Unbounded)).filter_map(|(_, proxy)| proxy.hosted())
    }

    /// Returns whether this node hosts `worker`, expects a change of host, has lost it, or does not know it.
    #[must_use]
    pub fn hosting(&self, worker: &NodeId) -> Hosting {
        self.proxies.get(worker).map_or(Hosting::Unknown, Proxy::hosting)
    }

    /// Returns the link, fence and generation to use for transfers, if this node hosts `worker`.
    #[must_use]
    pub fn serving(&self, worker: &NodeId) -> Option<(LinkNumber, Fence, Generation)> {
        self.proxies.get(worker)?.serving()
    }

    /// Returns whether this shard follows the events of `task` in the given boot of `worker`.
    #[must_use]
    pub fn follows(&self, worker: &NodeId, generation: Generation, task: &TaskId) -> bool {
        self.proxies.get(worker).is_some_and(|proxy| proxy.follows(generation, task))
    }

    /// Returns the details of a worker that disconnected without leaving gracefully, for as long as its proxy
    /// is kept.
    #[must_use]
    pub fn missed(&self, now: Instant, worker: &NodeId) -> Option<MissedWorker> {
        self.proxies.get(worker)?.missed(now)
    }

    /// Returns the numbers of hosted and lost workers. Any `handle_…` call may change them.
    #[must_use]
    pub fn losses(&self) -> LossCounts {
        self.losses.counts()
    }

    /// Adds this shard's hosted workers and handover counts to `counts`.
    pub(crate) fn collect_counts(&self, counts: &mut ControlCounts) {
        for (_, status, _) in self.workers().filter(|(_, _, hosted)| hosted.is_some()) {
            *counts.workers.entry(status).or_default() += 1;
        }
        counts.handovers = self.effects.handovers.clone();
        counts.handovers.waiting = self.moves.waiting() as u64;
    }

    /// Returns whether the shard has no calls in flight and hosts no worker that belongs to another owner, so
    /// that this node can leave.
    #[must_use]
    pub fn is_empty_handed(&self) -> bool {
        self.proxies.values().all(|proxy| proxy.is_drained(self.owners.as_ref()))
    }
}
