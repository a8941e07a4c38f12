//! The checks of the job scenario: every instance of the job must run exactly once.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::cluster::Board;
use crate::protocol::{Held, JobSeen};

/// The job's desired number of instances.
pub(crate) const DESIRED: u32 = 3;

/// The results of the job scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct JobsFound {
    pub(crate) desired: u32,
    /// The number of instances that were running at the end, according to the workers.
    pub(crate) running_at_end: usize,
    /// The number of times that an instance was restarted because its worker was lost.
    pub(crate) replaced: u64,
    /// Milliseconds from killing a worker with an instance until all instances were running again, or `None`
    /// on timeout.
    pub(crate) replaced_ms: Option<u64>,
    /// The number of reports in which an instance ran twice while the cluster was stable.
    pub(crate) doubled: u64,
}

impl JobsFound {
    /// Returns whether all instances were running at the end, and the lost one was replaced.
    pub(crate) fn is_kept(&self) -> bool {
        self.running_at_end == self.desired as usize && self.replaced > 0 && self.replaced_ms.is_some()
    }
}

/// The parent's view of the demo's job, built from the control nodes' reports.
#[derive(Debug, Default)]
pub(crate) struct Job {
    /// The result of applying the job, once it has been reported.
    pub(crate) applied: Option<Result<(), String>>,
    pub(crate) replaced_ms: Option<u64>,
    running: usize,
    held: BTreeSet<Held>,
    /// The first and the highest attempt number seen for each instance.
    attempts: BTreeMap<String, (u64, u64)>,
    doubled: u64,
}

impl Job {
    /// Handles a control node's report on the job. A duplicate instance counts only if the cluster is stable.
    pub(crate) fn handle(&mut self, seen: JobSeen, board: &Board, is_at_rest: bool) {
        let lives = |held: &Held| board.workers.contains(&held.worker);
        self.running = seen.running;
        self.held = seen.held.into_iter().filter(lives).collect();
        for held in &self.held {
            let attempts = self.attempts.entry(held.instance.clone()).or_insert((held.attempt, held.attempt));
            attempts.1 = attempts.1.max(held.attempt);
        }
        if is_at_rest && self.held.len() > self.instances() {
            self.doubled += 1;
        }
    }

    fn instances(&self) -> usize {
        self.held.iter().map(|held| &held.instance).collect::<BTreeSet<_>>().len()
    }

    /// Returns whether every instance runs exactly once on a live worker, according to both the workers and
    /// the job's stored state.
    pub(crate) fn is_whole(&self, board: &Board) -> bool {
        let wanted = DESIRED as usize;
        let lives = |held: &Held| board.workers.contains(&held.worker);
        let all_live = self.held.iter().all(lives);
        all_live && self.held.len() == wanted && self.instances() == wanted && self.running == wanted
    }

    /// Returns a live worker that runs an instance.
    pub(crate) fn holder(&self, board: &Board) -> Option<String> {
        let mut holders = self.held.iter().map(|held| &held.worker);
        holders.find(|worker| board.workers.contains(*worker)).cloned()
    }

    pub(crate) fn found(&self, board: &Board) -> JobsFound {
        let held = self.held.iter().filter(|held| board.workers.contains(&held.worker));
        let running: BTreeSet<&String> = held.map(|held| &held.instance).collect();
        JobsFound {
            desired: DESIRED,
            running_at_end: running.len(),
            replaced: self.attempts.values().map(|(first, last)| last - first).sum(),
            replaced_ms: self.replaced_ms,
            doubled: self.doubled,
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn seen(held: &[(&str, u64, &str)]) -> JobSeen {
        let held = held.iter().map(|(instance, attempt, worker)| Held {
            instance: (*instance).to_owned(),
            attempt: *attempt,
            worker: (*worker).to_owned(),
        });
        JobSeen { running: 3, held: held.collect() }
    }

    #[test]
    fn an_instance_is_replaced_and_never_doubled() {
        let mut board = Board::new(Instant::now());
        board.workers.extend(["w1", "w2"].map(str::to_owned));
        let mut job = Job::default();
        job.handle(seen(&[("#0", 1, "w1"), ("#1", 1, "w1"), ("#2", 1, "w2")]), &board, true);
        assert!(job.is_whole(&board));
        assert_eq!(job.holder(&board).as_deref(), Some("w1"));
        board.worker_gone("w1");
        assert!(
            !job.is_whole(&board),
            "instances on a dead worker do not count, even if they were reported earlier"
        );
        board.workers.insert("w3".to_owned());
        let moved = [("#0", 2, "w3"), ("#1", 2, "w2"), ("#2", 1, "w2"), ("#0", 1, "w1")];
        job.handle(seen(&moved), &board, true);
        assert!(job.is_whole(&board));
        let found = job.found(&board);
        assert_eq!((found.running_at_end, found.replaced, found.doubled), (3, 2, 0));
        let twice = [("#0", 2, "w3"), ("#0", 3, "w2"), ("#1", 2, "w2"), ("#2", 1, "w2")];
        job.handle(seen(&twice), &board, false);
        assert_eq!(job.found(&board).doubled, 0, "the cluster is not stable yet");
        job.handle(seen(&twice), &board, true);
        assert_eq!(job.found(&board).doubled, 1);
        assert!(!job.is_whole(&board));
    }
}
