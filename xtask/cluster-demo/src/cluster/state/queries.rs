//! Queries on the cluster state: which node hosts a worker, what the control nodes agree on, and whether the
//! cluster has settled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use phalanx::NodeStatus;

use super::ClusterState;
use crate::protocol::Moves;

impl ClusterState {
    /// Returns the workers that `control` reports hosting.
    pub(crate) fn hosted_by(&self, control: &str) -> BTreeSet<String> {
        let hosted = |worker: &&String| self.hosts.get(*worker).is_some_and(|hosts| hosts.contains(control));
        self.workers.iter().filter(hosted).cloned().collect()
    }

    /// Returns the control node that hosts `worker`, if exactly one reports doing so.
    pub(crate) fn host(&self, worker: &str) -> Option<&String> {
        let hosts = self.hosts.get(worker)?;
        if hosts.len() == 1 { hosts.first() } else { None }
    }

    /// Returns whether a control node other than `control` reports hosting `worker`.
    pub(crate) fn is_hosted_elsewhere(&self, worker: &str, control: &str) -> bool {
        self.hosts.get(worker).is_some_and(|hosts| hosts.iter().any(|host| host != control))
    }

    /// Returns the largest number of control nodes that report hosting the same worker.
    pub(crate) fn hosts_max(&self) -> usize {
        let hosts = |worker| self.hosts.get(worker).map_or(0, BTreeSet::len);
        self.workers.iter().map(hosts).max().unwrap_or(0)
    }

    pub(crate) fn status(&self, worker: &str) -> Option<NodeStatus> {
        self.statuses.get(worker).copied()
    }

    pub(crate) fn is_ready(&self, node: &str) -> bool {
        self.ready.contains(node)
    }

    /// Returns the control nodes that are ready and can take orders.
    pub(crate) fn available_controls(&self) -> impl Iterator<Item = &String> {
        self.controls.iter().filter(|control| self.is_ready(control) && !self.unavailable.contains(*control))
    }

    pub(crate) fn seen_down(&self, control: &str) -> Option<Instant> {
        self.seen_down.get(control).copied()
    }

    pub(crate) fn seen_lost(&self, worker: &str) -> Option<Instant> {
        self.seen_lost.get(worker).copied()
    }

    pub(crate) fn seen_leaving(&self, control: &str) -> Option<Instant> {
        self.leaving.get(control).copied()
    }

    pub(crate) fn seen_exited(&self, node: &str) -> Option<Instant> {
        self.exited.get(node).copied()
    }

    /// Returns the number of distinct boots that `control` has reported.
    pub(crate) fn boots(&self, control: &str) -> usize {
        self.boots.get(control).map_or(0, BTreeSet::len)
    }

    /// Returns whether every control node sees exactly the `expected` nodes as active, and has computed their
    /// partitions.
    pub(crate) fn all_see_active(&self, expected: &BTreeSet<String>) -> bool {
        self.controls.iter().all(|control| {
            let shares = self.shares.get(control);
            self.active.get(control) == Some(expected)
                && shares.is_some_and(|shares| shares.keys().eq(expected))
        })
    }

    /// Returns whether every control node sees `node` as active, and has computed its partitions.
    pub(crate) fn all_see_owning(&self, node: &str) -> bool {
        self.controls.iter().all(|control| {
            self.active.get(control).is_some_and(|active| active.contains(node))
                && self.shares.get(control).is_some_and(|shares| shares.contains_key(node))
        })
    }

    /// Returns whether every control node sees exactly the `expected` nodes as alive.
    pub(crate) fn all_see_alive(&self, expected: &BTreeSet<String>) -> bool {
        self.controls.iter().all(|control| self.alive.get(control) == Some(expected))
    }

    /// Returns whether every worker has exactly one host, and all control nodes agree that this host is its
    /// acting owner.
    pub(crate) fn is_settled(&self) -> bool {
        let placed = |worker: &String| {
            let Some(host) = self.host(worker) else { return false };
            self.controls
                .iter()
                .all(|control| self.acting.get(control).and_then(|owners| owners.get(worker)) == Some(host))
        };
        self.workers.iter().all(placed)
    }

    /// Returns whether the ring consists of the live control nodes, and every worker is hosted by its owner.
    pub(crate) fn is_balanced(&self) -> bool {
        self.all_see_active(&self.controls) && self.is_settled()
    }

    /// Returns each control node's share of the partitions, from 0 to 1, as seen by the first available
    /// control node.
    pub(crate) fn shares(&self) -> BTreeMap<String, f64> {
        let Some(shares) = self.available_controls().find_map(|control| self.shares.get(control)) else {
            return BTreeMap::new();
        };
        let all = shares.values().sum::<usize>().max(1) as f64;
        shares.iter().map(|(control, share)| (control.clone(), *share as f64 / all)).collect()
    }

    /// Returns the largest count of moved partitions that a control node has reported. Skips `newcomer`,
    /// whose count also includes discovering the other nodes.
    pub(crate) fn moves(&self, newcomer: &str) -> Moves {
        let seen = self.moves.iter().filter(|(control, _)| *control != newcomer).map(|(_, moves)| *moves);
        seen.max_by_key(|moves| moves.partitions).unwrap_or_default()
    }

    /// Returns the current host of each worker, for comparison after a change.
    pub(crate) fn placed(&self) -> BTreeMap<String, String> {
        self.workers.iter().filter_map(|worker| Some((worker.clone(), self.host(worker)?.clone()))).collect()
    }
}
