//! Rate limiting of handovers. They start only after the roster has settled, and are limited per second and
//! in concurrency.
//!
//! The rate is enforced by the generic cell rate algorithm (ITU-T I.371), whose only state is the instant at
//! which the bucket would be empty.

use std::time::{Duration, Instant};

/// The maximum number of workers that a control node hands over per second.
pub const MOVES_PER_SECOND: u32 = 100;

/// The maximum number of concurrent handovers from one control node. Each costs a handshake, and handshakes
/// with the same receiver delay each other and the calls to that node.
pub const MOVES_IN_FLIGHT_MAX: usize = 16;

/// The number of moves that may start at once after an idle period.
const BURST: u32 = 10;

/// The rate limiter for the handovers of one proxy shard.
#[derive(Debug)]
pub struct Pacer {
    settle: Duration,
    interval: Duration,
    burst: u32,
    in_flight_max: usize,
    settled_at: Option<Instant>,
    leaving: bool,
    /// The time until which the handovers started so far use up the rate limit. Each handover moves it
    /// forward by one interval.
    spent_until: Option<Instant>,
}

impl Pacer {
    /// Creates the handover rate limiter for one of `shards` shards. The node's limits are split evenly among
    /// the shards. Each shard can still run at least one handover, even if there are more than
    /// [`MOVES_IN_FLIGHT_MAX`] shards. Rebalancing starts only after the cluster has been stable for the
    /// duration `settle`.
    #[must_use]
    pub fn new(settle: Duration, shards: usize) -> Self {
        let shards = u32::try_from(shards.max(1)).unwrap_or(u32::MAX);
        Self {
            settle,
            interval: Duration::from_secs(1).saturating_mul(shards) / MOVES_PER_SECOND,
            burst: (BURST / shards).max(1),
            in_flight_max: (MOVES_IN_FLIGHT_MAX / usize::try_from(shards).unwrap_or(1)).max(1),
            settled_at: None,
            leaving: false,
            spent_until: None,
        }
    }

    /// Records a change of the cluster, which restarts the wait before handovers may begin (the settle time).
    /// If this node is `leaving`, handovers begin without that wait.
    pub fn handle_change(&mut self, now: Instant, leaving: bool) {
        self.settled_at = Some(now + self.settle);
        self.leaving = leaving;
    }

    /// Returns whether a move may start while `in_flight` others are in progress, and if so counts it as
    /// started.
    pub fn start(&mut self, now: Instant, in_flight: usize) -> bool {
        let is_allowed = in_flight < self.in_flight_max && self.ready_at().is_none_or(|at| at <= now);
        if is_allowed {
            let spent = self.spent_until.map_or(now, |until| until.max(now));
            self.spent_until = Some(spent + self.interval);
        }
        is_allowed
    }

    /// Returns when the next handover of a worker can start. Returns `None` if too many handovers are in
    /// flight. Also returns `None` if there is no need to wait, either for the rate limit or for the roster
    /// to settle.
    #[must_use]
    pub fn poll_timeout(&self, in_flight: usize) -> Option<Instant> {
        if in_flight < self.in_flight_max { self.ready_at() } else { None }
    }

    fn ready_at(&self) -> Option<Instant> {
        let paced = self.spent_until.and_then(|until| until.checked_sub(self.interval * (self.burst - 1)));
        if self.leaving { paced } else { paced.max(self.settled_at) }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    const SETTLE: Duration = Duration::from_secs(10);

    #[test]
    fn moves_wait_for_settle_time_unless_node_is_leaving() {
        let now = Instant::now() + Duration::from_secs(3_600);
        let mut pacer = Pacer::new(SETTLE, 1);
        pacer.handle_change(now, false);
        assert!(!pacer.start(now, 0));
        assert_eq!(pacer.poll_timeout(0), Some(now + SETTLE));
        assert!(pacer.start(now + SETTLE, 0));
        pacer.handle_change(now + SETTLE, true);
        assert!(pacer.start(now + SETTLE, 0));
    }

    #[test]
    fn rate_and_concurrency_are_limited() {
        let mut now = Instant::now() + Duration::from_secs(3_600);
        let start = now;
        let mut pacer = Pacer::new(SETTLE, 2);
        let mut started = 0;
        while now < start + Duration::from_secs(10) {
            while pacer.start(now, 0) {
                started += 1;
            }
            now = pacer.poll_timeout(0).unwrap().max(now + Duration::from_nanos(1));
        }
        assert!((500..=500 + BURST).contains(&started), "{started}");
        assert!(!pacer.start(now + SETTLE, 32));
        assert_eq!(pacer.poll_timeout(32), None);
    }
}
