//! Orphan tasks, which run but should not: old attempts that returned with their worker, and duplicates of
//! the current attempt.

use std::time::Instant;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use crate::name::{Attempt, InstanceName};
use crate::record::TaskName;

/// The maximum number of orphans tracked per job. A later task listing finds the rest.
pub(crate) const ORPHANS_MAX: usize = 10_000;

#[derive(Debug)]
pub(crate) struct Orphan {
    pub(crate) task: TaskName,
    /// When to send the next request to stop this orphan task.
    pub(crate) stop_at: Instant,
    /// Whether the task may have received a stop request, possibly from another supervisor or an operator.
    pub(crate) is_stop_sent: bool,
    /// The number of the latest request for a worker's task list at the time when this task was last seen. If
    /// a list with a higher number lacks the task, the task has ended.
    seen: u64,
}

/// Identifies an orphan task by instance, attempt and worker.
pub(crate) type OrphanKey = (InstanceName, Attempt, NodeId);

#[derive(Debug, Default)]
pub(crate) struct Orphans(SortedMap<OrphanKey, Orphan>);

impl Orphans {
    /// Adds an orphaned task, which will be sent stop requests starting at `stop_at`. If the orphan is
    /// already known, only updates its `task` and `seen`.
    pub(crate) fn add(&mut self, stop_at: Instant, name: OrphanKey, task: TaskName, seen: u64) {
        if let Some(orphan) = self.0.get_mut(&name) {
            (orphan.task, orphan.seen) = (task, seen);
        } else if self.0.len() < ORPHANS_MAX {
            self.0.insert(name, Orphan { task, stop_at, is_stop_sent: true, seen });
        }
    }

    /// Tracks an old attempt that keeps running while its instance moves to another worker. No job supervisor
    /// has asked the attempt to stop yet.
    pub(crate) fn add_set_aside(&mut self, now: Instant, name: &OrphanKey, task: TaskName, seen: u64) {
        self.add(now, name.clone(), task, seen);
        if let Some(orphan) = self.0.get_mut(name) {
            orphan.is_stop_sent = false;
        }
    }

    pub(crate) fn remove(&mut self, name: &OrphanKey) -> Option<Orphan> {
        self.0.remove(name)
    }

    pub(crate) fn remove_on_node(&mut self, node: &NodeId) {
        self.0.retain(|(.., at), _| at != node);
    }

    /// Forgets the orphan tasks on `node` that were absent from a complete listing of that worker's tasks.
    /// Returns whether there were any.
    pub(crate) fn handle_listed(&mut self, node: &NodeId, listing: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|(.., at), orphan| at != node || orphan.seen >= listing);
        self.0.len() < before
    }

    pub(crate) fn has(&self, instance: &InstanceName) -> bool {
        let Some((_, attempt, node)) = self.0.keys().next() else { return false };
        // The keys of an instance are adjacent, so one of them is next to any other key with its name.
        let probe = (instance.clone(), *attempt, node.clone());
        let neighbors = [self.0.range(..&probe).next_back(), self.0.range(&probe..).next()];
        neighbors.into_iter().flatten().any(|((name, ..), _)| name == instance)
    }

    pub(crate) fn contains(&self, name: &OrphanKey) -> bool {
        self.0.contains_key(name)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&OrphanKey, &mut Orphan)> {
        self.0.iter_mut()
    }
}
