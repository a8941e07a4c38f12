//! The timers of a shard's proxies.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};

/// The granularity of heartbeat checks. Batching the checks of thousands of sessions keeps the node's thread
/// from waking hundreds of times per second.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The next wake-up time of each proxy.
///
/// A proxy asks to be woken at every call's deadline, but few deadlines expire. A timer is therefore only
/// ever moved earlier, and a proxy that is woken needlessly sets a new one.
#[derive(Debug, Default)]
pub(super) struct Timers {
    order: SortedSet<(Instant, NodeId)>,
    by_worker: SortedMap<NodeId, Instant>,
    /// The reference time for heartbeat checks, which run at multiples of `SESSION_CHECK_INTERVAL` after it.
    checks_since: Option<Instant>,
}

impl Timers {
    pub(super) fn first(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Removes and returns a worker whose timer has expired by `now`.
    pub(super) fn pop(&mut self, now: Instant) -> Option<NodeId> {
        let (_, worker) = self.order.first().filter(|(at, _)| *at <= now)?.clone();
        self.remove(&worker);
        Some(worker)
    }

    pub(super) fn set(&mut self, worker: &NodeId, wanted: Instant) {
        if self.by_worker.get(worker).is_none_or(|at| wanted < *at) {
            self.remove(worker);
            self.by_worker.insert(worker.clone(), wanted);
            self.order.insert((wanted, worker.clone()));
        }
    }

    /// Rounds `at` up to the time of the next batched heartbeat check.
    pub(super) fn next_check(&mut self, at: Instant) -> Instant {
        // A new session has a later first check than an established one, so a later call may pass an `at`
        // before the reference time.
        let since = self.checks_since.map_or(at, |since| since.min(at));
        self.checks_since = Some(since);
        let checks =
            at.saturating_duration_since(since).as_nanos().div_ceil(SESSION_CHECK_INTERVAL.as_nanos());
        // The count overflows a `u32` only after 30 years.
        since + SESSION_CHECK_INTERVAL * u32::try_from(checks).unwrap_or(u32::MAX)
    }

    pub(super) fn remove(&mut self, worker: &NodeId) {
        if let Some(at) = self.by_worker.remove(worker) {
            self.order.remove(&(at, worker.clone()));
        }
    }
}
