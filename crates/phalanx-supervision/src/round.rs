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

/// The minimum interval between two periodic listings. With thousands of workers, a round takes longer than
/// `ROUND_MIN`.
const PAUSE_MIN: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Round {
    left: VecDeque<NodeId>,
    pause: Duration,
    next_at: Option<Instant>,
}

impl Round {
    /// Returns the next worker to list, if one is due. Calls `workers` to begin a new round.
    pub(crate) fn next(
        &mut self,
        now: Instant,
        workers: impl FnOnce() -> VecDeque<NodeId>,
    ) -> Option<NodeId> {
        if *self.next_at.get_or_insert(now + ROUND_MIN) > now {
            return None;
        }
        if self.left.is_empty() {
            self.left = workers();
            let count = u32::try_from(self.left.len()).unwrap_or(u32::MAX);
            self.pause = (ROUND_MIN / count.max(1)).max(PAUSE_MIN);
        }
        self.next_at = Some(now + self.pause);
        self.left.pop_front()
    }

    /// Returns when the next worker is due.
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

    /// Returns the workers that are listed within `time`, if each is listed as soon as it is due.
    #[allow(clippy::disallowed_methods, reason = "a test may start at any time")]
    fn turns(count: usize, time: Duration) -> Vec<NodeId> {
        let (mut round, began) = (Round::default(), Instant::now());
        let (mut now, mut turns) = (began, Vec::new());
        while now <= began + time {
            turns.extend(round.next(now, || workers(count)));
            now = round.poll_timeout().unwrap();
        }
        turns
    }

    #[test]
    fn each_worker_has_its_turn_once_in_a_round() {
        let seen = turns(6, 2 * ROUND_MIN - Duration::from_millis(1));
        assert_eq!(Vec::from(workers(6)), seen);
        assert!(turns(0, 10 * ROUND_MIN).is_empty());
    }

    #[test]
    fn many_workers_are_asked_no_faster() {
        let seen = turns(10_000, ROUND_MIN + Duration::from_secs(10));
        assert_eq!(seen.len(), 101);
    }
}
