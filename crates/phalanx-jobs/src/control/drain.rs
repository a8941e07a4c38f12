//! The progress of a control node's drain: how many workers have moved, how many remain, and what blocks
//! them.
//!
//! An operator who waits for a drain wants to know why it has not finished, so each remaining worker has a
//! reason that says who must act. Reasons are computed from the proxies' states on request. Only the counts
//! are stored.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedSet};

use super::{BlockReason, Proxy};

/// The maximum number of blocked workers listed with a reason, to keep the report readable. The rest are only
/// counted.
pub const BLOCKED_NAMED_MAX: usize = 16;

/// A worker whose handover is blocked during a drain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blocked {
    /// The reason why the handover is blocked.
    pub reason: BlockReason,
    /// The blocked worker.
    pub worker: NodeId,
    /// How long the worker has been blocked for this reason, rounded to whole seconds.
    pub waited: Duration,
}

impl fmt::Display for Blocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (for {} s): {}", self.worker, self.waited.as_secs(), self.reason)
    }
}

/// The progress of a control node's drain. `total` is the sum of the other four counts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainProgress {
    /// The number of workers that the draining node has to hand over. Control nodes that also act as workers
    /// are included.
    pub total: usize,
    /// The number of workers that now have another owner, or that reconnected and were redirected to their
    /// new owner.
    pub moved: usize,
    /// The number of workers that were lost or stopped during the drain.
    pub lost: usize,
    /// The number of workers released without a handover when the drain timed out. They look for their owner
    /// on their own.
    pub released: usize,
    /// The number of workers that the node still hosts.
    pub left: usize,
    /// The workers whose handover is blocked, each with the reason. This covers workers that are still hosted
    /// here, that were released without a handover, or that have moved but still have calls in flight. Lists
    /// at most [`BLOCKED_NAMED_MAX`], starting with those that an operator can act on.
    pub blocked: Vec<Blocked>,
    /// Whether the drain has finished. Workers counted in `left` then stay, because no other control node can
    /// take them or the drain was cancelled.
    pub done: bool,
}

impl DrainProgress {
    /// Sums the drain progress of several shards. `done` is always false in the result, because only the
    /// caller that waits for the shards knows whether the drain has finished.
    #[must_use]
    pub fn joined(shards: impl IntoIterator<Item = Self>) -> Self {
        let mut sum = Self::default();
        for shard in shards {
            sum.total += shard.total;
            sum.moved += shard.moved;
            sum.lost += shard.lost;
            sum.released += shard.released;
            sum.left += shard.left;
            sum.blocked.extend(shard.blocked);
        }
        sum.blocked.shared_sort();
        sum.blocked.truncate(BLOCKED_NAMED_MAX);
        sum
    }
}

/// The workers whose handover is blocked, as one shard of the control node reports them. Only the first
/// [`BLOCKED_NAMED_MAX`] are included, ordered by reason.
#[derive(Debug, Default)]
pub(super) struct BlockedList(SortedSet<Blocked>);

impl BlockedList {
    pub(super) fn add(&mut self, blocked: Blocked) {
        self.0.insert(blocked);
        if self.0.len() > BLOCKED_NAMED_MAX {
            self.0.pop_last();
        }
    }

    pub(super) fn into_vec(self) -> Vec<Blocked> {
        self.0.into_iter().collect()
    }
}

/// The progress of a control node's drain within one of its shards. It records what has happened to each of
/// the shard's workers since the drain began.
#[derive(Debug)]
pub(super) struct Draining {
    since: Instant,
    hosted: BTreeSet<NodeId>,
    moved: usize,
    lost: usize,
    released: usize,
    /// The reasons why workers could not be handed over, for the workers that were let go when the drain
    /// timed out.
    released_reasons: Vec<Blocked>,
}

impl Draining {
    pub(super) fn new(now: Instant, hosted: BTreeSet<NodeId>) -> Self {
        Self { since: now, hosted, moved: 0, lost: 0, released: 0, released_reasons: Vec::new() }
    }

    pub(super) fn since(&self) -> Instant {
        self.since
    }

    /// Updates the drain's counts of hosted, moved and lost workers. Call this whenever a worker's proxy may
    /// have changed.
    pub(super) fn update(&mut self, worker: &NodeId, proxy: Option<&Proxy>) {
        if proxy.is_some_and(|proxy| proxy.serving().is_some()) {
            if !self.hosted.contains(worker) {
                self.hosted.insert(worker.clone());
            }
        } else if self.hosted.remove(worker) {
            match proxy.and_then(Proxy::link_id) {
                Some(_) => self.moved += 1,
                None => self.lost += 1,
            }
        }
    }

    /// Records that this node gave up `workers` without a handover, because the drain timed out.
    pub(super) fn record_released(&mut self, workers: &[NodeId], reasons: Vec<Blocked>) {
        let released = workers.iter().filter(|worker| self.hosted.remove(*worker)).count();
        self.released += released;
        if released > 0 {
            self.released_reasons = reasons;
        }
    }

    pub(super) fn progress(&self, current: Vec<Blocked>) -> DrainProgress {
        let Self { moved, lost, released, .. } = *self;
        let left = self.hosted.len();
        let blocked = self.released_reasons.iter().cloned().chain(current).collect();
        DrainProgress::joined([DrainProgress {
            total: moved + lost + released + left,
            moved,
            lost,
            released,
            left,
            blocked,
            done: false,
        }])
    }
}
