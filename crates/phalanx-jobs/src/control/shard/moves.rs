//! The rate-limited queue of a shard's workers that must move to another control node.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use crate::control::Proxy;
use crate::ownership::{Owners, Pacer};

/// The queued and in-flight handovers of one shard.
#[derive(Debug)]
pub(super) struct Moves {
    pacer: Pacer,
    /// The workers queued for a handover.
    waiting: BTreeSet<NodeId>,
    /// The workers whose handover failed. They are retried round-robin, after those in `waiting`.
    retrying: BTreeSet<NodeId>,
    /// The worker in `retrying` that was retried last.
    last_retried: Option<NodeId>,
    /// The workers whose handover is in flight.
    in_flight: BTreeSet<NodeId>,
}

impl Moves {
    /// Creates an empty queue. `shards` is the number of shards that share the node's rate limit.
    pub(super) fn new(settle: Duration, shards: usize) -> Self {
        Self {
            pacer: Pacer::new(settle, shards),
            waiting: BTreeSet::new(),
            retrying: BTreeSet::new(),
            last_retried: None,
            in_flight: BTreeSet::new(),
        }
    }

    /// Notifies the rate limiter that the set of control nodes has changed.
    pub(super) fn handle_change(&mut self, now: Instant, is_leaving: bool) {
        self.pacer.handle_change(now, is_leaving);
    }

    /// Puts a worker in the handover queues that match the state of its proxy, and removes it from the
    /// others. `proxy` is `None` if the proxy was removed.
    pub(super) fn update(&mut self, worker: &NodeId, proxy: Option<&Proxy>, owners: &dyn Owners) {
        let needs_handover = proxy.is_some_and(|proxy| proxy.needs_handover(owners));
        let has_failed = proxy.is_some_and(Proxy::last_handover_failed);
        set_member(&mut self.waiting, worker, needs_handover && !has_failed);
        set_member(&mut self.retrying, worker, needs_handover && has_failed);
        set_member(&mut self.in_flight, worker, proxy.is_some_and(Proxy::is_moving));
    }

    /// Returns the next queued worker, if the rate limit allows a handover now.
    pub(super) fn start_next(&mut self, now: Instant) -> Option<NodeId> {
        let worker = self.next_waiting()?;
        if !self.pacer.start(now, self.in_flight.len()) {
            return None;
        }
        if self.retrying.contains(&worker) {
            self.last_retried = Some(worker.clone());
        }
        Some(worker)
    }

    /// Returns whether `worker` is queued for a handover and the rate limit lets that handover start now. The
    /// worker does not have to be first in the queue.
    pub(super) fn start(&mut self, now: Instant, worker: &NodeId) -> bool {
        let waits = self.waiting.contains(worker) || self.retrying.contains(worker);
        waits && self.pacer.start(now, self.in_flight.len())
    }

    /// Returns when the next queued handover may start.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let waits = !self.waiting.is_empty() || !self.retrying.is_empty();
        if waits { self.pacer.poll_timeout(self.in_flight.len()) } else { None }
    }

    /// Returns the number of queued workers.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len() + self.retrying.len()
    }

    fn next_waiting(&self) -> Option<NodeId> {
        let after = self.last_retried.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut again = self.retrying.range::<NodeId, _>((after, Bound::Unbounded));
        let next = self.waiting.first().or_else(|| again.next()).or_else(|| self.retrying.first());
        next.cloned()
    }
}

fn set_member(set: &mut BTreeSet<NodeId>, worker: &NodeId, is_member: bool) {
    if !is_member {
        set.remove(worker);
    } else if !set.contains(worker) {
        set.insert(worker.clone());
    }
}
