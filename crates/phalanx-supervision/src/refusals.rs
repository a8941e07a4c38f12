//! The workers that have refused a job's tasks for lack of free resources or ports, or because of its `tasks-max`.
//!
//! Only a worker knows what is free, so a supervisor finds capacity by trying one start at a time.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap};

/// The interval between trial starts on one worker. A worker holds resources for twice as long.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns an instance's delay before it tries another worker, after `refusals` refusals in a row.
pub(crate) fn backoff(refusals: u32) -> Duration {
    Duration::from_millis(50) * refusals.min(20)
}

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    retry_at: SortedMap<NodeId, Instant>,
    /// A worker that keeps batch items from taking what the job needs. It is retried before any other, because
    /// its hold would expire during a round over many workers.
    holder: Option<NodeId>,
    /// Whether one of the workers had no free port.
    pub(crate) lacks_ports: bool,
}

impl Refusals {
    pub(crate) fn insert(&mut self, now: Instant, node: &NodeId, holds: bool) {
        self.retry_at.insert(node.clone(), now + RETRY_INTERVAL);
        if holds {
            self.holder.get_or_insert_with(|| node.clone());
        } else {
            self.holder.take_if(|holder| holder == node);
        }
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&NodeId) -> bool) {
        self.retry_at.retain(|node, _| keep(node));
        self.holder.take_if(|holder| !keep(holder));
        self.lacks_ports &= !self.retry_at.is_empty();
    }

    pub(crate) fn contains(&self, node: &NodeId) -> bool {
        self.retry_at.contains_key(node)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.retry_at.is_empty()
    }

    /// Records a start on `node`. If it is a trial, the next one must wait.
    pub(crate) fn count_start(&mut self, now: Instant, node: &NodeId) {
        if let Some(at) = self.retry_at.get_mut(node) {
            *at = now + RETRY_INTERVAL;
        }
    }

    pub(crate) fn allows(&self, now: Instant, node: &NodeId) -> bool {
        self.retry_at.get(node).is_none_or(|at| *at <= now)
    }

    pub(crate) fn due_holder(&self, now: Instant) -> Option<&NodeId> {
        self.holder.as_ref().filter(|holder| self.allows(now, holder))
    }

    /// Returns the workers that may be tried again, starting with the one that has waited longest.
    pub(crate) fn due(&self, now: Instant) -> impl Iterator<Item = &NodeId> {
        let mut due: Vec<_> = self.retry_at.iter().filter(|(_, at)| **at <= now).collect();
        due.shared_sort_by_key(|(_, at)| **at);
        due.into_iter().map(|(node, _)| node)
    }

    pub(crate) fn next_retry(&self, now: Instant) -> Option<Instant> {
        self.retry_at.values().copied().filter(|at| *at > now).min()
    }
}
