//! The checks of the job scenario: every instance of the job must run exactly once.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::cluster::ClusterState;
use crate::protocol::{JobSnapshot, RunningAttempt};

/// The job's desired number of instances.
pub(crate) const DESIRED: u32 = 3;

/// The results of the job scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct JobsReport {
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

impl JobsReport {
    /// Returns whether all instances were running at the end, and the lost one was replaced.
    pub(crate) fn has_recovered(&self) -> bool {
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
    held: BTreeSet<RunningAttempt>,
    /// The first and the highest attempt number seen for each instance.
    attempts: BTreeMap<String, (u64, u64)>,
    doubled: u64,
}

impl Job {
    /// Handles a control node's report on the job. A duplicate instance counts only if the cluster is stable.
    pub(crate) fn handle(&mut self, snapshot: JobSnapshot, cluster: &ClusterState, is_stable: bool) {
        let is_alive = |held: &RunningAttempt| cluster.workers.contains(&held.worker);
        self.running = snapshot.running;
        self.held = snapshot.held.into_iter().filter(is_alive).collect();
        for held in &self.held {
            let attempts = self.attempts.entry(held.instance.clone()).or_insert((held.attempt, held.attempt));
            attempts.1 = attempts.1.max(held.attempt);
        }
        if is_stable && self.held.len() > self.instances() {
            self.doubled += 1;
        }
    }

    fn instances(&self) -> usize {
        self.held.iter().map(|held| &held.instance).collect::<BTreeSet<_>>().len()
    }

    /// Returns whether every instance runs exactly once on a live worker, according to both the workers and
    /// the job's stored state.
    pub(crate) fn is_complete(&self, cluster: &ClusterState) -> bool {
        let wanted = DESIRED as usize;
        let is_alive = |held: &RunningAttempt| cluster.workers.contains(&held.worker);
        let all_live = self.held.iter().all(is_alive);
        all_live && self.held.len() == wanted && self.instances() == wanted && self.running == wanted
    }

    /// Returns a live worker that runs an instance.
    pub(crate) fn worker_with_instance(&self, cluster: &ClusterState) -> Option<String> {
        let mut workers = self.held.iter().map(|held| &held.worker);
        workers.find(|worker| cluster.workers.contains(*worker)).cloned()
    }

    pub(crate) fn report(&self, cluster: &ClusterState) -> JobsReport {
        let held = self.held.iter().filter(|held| cluster.workers.contains(&held.worker));
        let running: BTreeSet<&String> = held.map(|held| &held.instance).collect();
        JobsReport {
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

    fn snapshot(held: &[(&str, u64, &str)]) -> JobSnapshot {
        let held = held.iter().map(|(instance, attempt, worker)| RunningAttempt {
            instance: (*instance).to_owned(),
            attempt: *attempt,
            worker: (*worker).to_owned(),
        });
        JobSnapshot { running: 3, held: held.collect() }
    }

    #[test]
    fn replacements_and_duplicates_are_counted() {
        let mut cluster = ClusterState::new(Instant::now());
        cluster.workers.extend(["w1", "w2"].map(str::to_owned));
        let mut job = Job::default();
        job.handle(snapshot(&[("#0", 1, "w1"), ("#1", 1, "w1"), ("#2", 1, "w2")]), &cluster, true);
        assert!(job.is_complete(&cluster));
        assert_eq!(job.worker_with_instance(&cluster).as_deref(), Some("w1"));
        cluster.worker_gone("w1");
        assert!(
            !job.is_complete(&cluster),
            "instances on a dead worker do not count, even if they were reported earlier"
        );
        cluster.workers.insert("w3".to_owned());
        let moved = [("#0", 2, "w3"), ("#1", 2, "w2"), ("#2", 1, "w2"), ("#0", 1, "w1")];
        job.handle(snapshot(&moved), &cluster, true);
        assert!(job.is_complete(&cluster));
        let report = job.report(&cluster);
        assert_eq!((report.running_at_end, report.replaced, report.doubled), (3, 2, 0));
        let twice = [("#0", 2, "w3"), ("#0", 3, "w2"), ("#1", 2, "w2"), ("#2", 1, "w2")];
        job.handle(snapshot(&twice), &cluster, false);
        assert_eq!(job.report(&cluster).doubled, 0, "the cluster is not stable yet");
        job.handle(snapshot(&twice), &cluster, true);
        assert_eq!(job.report(&cluster).doubled, 1);
        assert!(!job.is_complete(&cluster));
    }
}
