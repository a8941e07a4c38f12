//! Periodic task listings: each worker with tasks is listed in turn, even if none of its attempts is
//! `Unknown`.
//!
//! During a network partition, two control nodes may supervise the same job for a few seconds. Each starts
//! the instances that it is missing, and only the later of two records of an instance survives. A task can
//! thus run without a record, and only a listing of its worker finds it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;

/// The minimum duration of one round of periodic task listings across all workers.
pub const ROUND_MIN: Duration = Duration::from_secs(30);

/// The minimum interval between asking one worker and the next for its list of tasks. With thousands of
/// workers, this makes a round over all workers take longer than `ROUND_MIN`.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct ListingRound {
    remaining: VecDeque<NodeId>,
    interval: Duration,
    next_at: Option<Instant>,
}

impl ListingRound {
    /// Returns the next worker to ask for its task list, if one is due. When every worker has had its turn,
    /// calls `workers` to get the workers for the next round.
    pub(crate) fn next(
        &mut self,
        now: Instant,
        workers: impl FnOnce() -> VecDeque<NodeId>,
    ) -> Option<NodeId> {
        if *self.next_at.get_or_insert(now + ROUND_MIN) > now {
            return None;
        }
        if self.remaining.is_empty() {
            self.remaining = workers();
            let count = u32::try_from(self.remaining.len()).unwrap_or(u32::MAX);
            self.interval = (ROUND_MIN / count.max(1)).max(INTERVAL_MIN);
        }
        self.next_at = Some(now + self.interval);
        self.remaining.pop_front()
    }

    /// Returns when the next worker should be asked for its task list.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.next_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workers(count: usize) -> VecDeque<NodeId> {
        (0..count).map(|number| format!("worker-{number}").parse().unwrap()).collect()
    }

    /// Simulates `count` workers for the duration `time`, and returns the workers in the order in which they
    /// are asked for their task lists. Each is asked as soon as it is due.
    #[allow(clippy::disallowed_methods, reason = "a test may start at any time")]
    fn listed(count: usize, time: Duration) -> Vec<NodeId> {
        let (mut round, began) = (ListingRound::default(), Instant::now());
        let (mut now, mut listed) = (began, Vec::new());
        while now <= began + time {
            listed.extend(round.next(now, || workers(count)));
            now = round.poll_timeout().unwrap();
        }
        listed
    }

    #[test]
    fn each_worker_is_listed_once_per_round() {
        let seen = listed(6, 2 * ROUND_MIN - Duration::from_millis(1));
        assert_eq!(Vec::from(workers(6)), seen);
        assert!(listed(0, 10 * ROUND_MIN).is_empty());
    }

    #[test]
    fn listing_rate_is_capped_with_many_workers() {
        let seen = listed(10_000, ROUND_MIN + Duration::from_secs(10));
        assert_eq!(seen.len(), 101);
    }
}
