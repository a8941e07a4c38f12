//! Checks jobs: each instance has one running task, and its reported outcome is accurate.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::{Count, Instance, InstanceState, LostPolicy, NodeId};
use phalanx_base::Boot;

use super::job_lifecycle::Lifecycle;
use super::{Violated, name};
use crate::history::Entry;
use crate::job_entry::{JobEntry, WantedJob};

/// A job name and the name of one of the job's instances.
pub(super) type InstanceKey = (String, String);

/// A running task of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Run {
    worker: Boot,
    attempt: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Jobs {
    wanted: BTreeMap<String, Wanted>,
    running: BTreeMap<InstanceKey, Vec<Run>>,
    /// The latest attempt of each instance that each worker process has started.
    latest: BTreeMap<(Boot, InstanceKey), u64>,
    /// Whether any fault has started so far. A drain is not a fault.
    has_had_fault: bool,
    lifecycle: Lifecycle,
}

#[derive(Debug)]
struct Wanted {
    job: WantedJob,
    /// Whether there has been a moment at which all of the job's tasks were running.
    was_placed: bool,
}

pub(super) fn instance_key(instance: &Instance) -> InstanceKey {
    (instance.job().to_owned(), instance.name().to_owned())
}

impl Jobs {
    /// Checks an entry about a node or a fault.
    pub(super) fn check(&mut self, entry: &Entry, violated: &mut Vec<Violated>) {
        match entry {
            Entry::FaultBegan(_) => self.has_had_fault = true,
            Entry::Stopped { boot, .. } => {
                for runs in self.running.values_mut() {
                    runs.retain(|run| run.worker != *boot);
                }
                self.lifecycle.worker_stopped(boot);
                self.latest.retain(|(worker, _), _| worker != boot);
                self.check_shortage(violated);
            }
            _ => {}
        }
    }

    /// Checks an entry about a job.
    pub(super) fn check_job(&mut self, entry: &JobEntry, violated: &mut Vec<Violated>) {
        self.lifecycle.check(entry, violated);
        match entry {
            JobEntry::Succeeded { .. } | JobEntry::Updating { .. } | JobEntry::Health { .. } => {}
            JobEntry::Wanted(job) => {
                let wanted = Wanted { job: job.clone(), was_placed: false };
                self.wanted.insert(job.job.clone(), wanted);
            }
            JobEntry::Began { worker, instance } => self.begin(worker, instance, violated),
            JobEntry::Ended { worker, instance } => {
                let run = Run { worker: worker.clone(), attempt: instance.attempt() };
                if let Some(runs) = self.running.get_mut(&instance_key(instance)) {
                    runs.retain(|other| *other != run);
                }
                self.check_shortage(violated);
            }
            JobEntry::ToldEnd { by, worker, instance, state, reason } => {
                let (key, attempt) = (instance_key(instance), instance.attempt());
                let report =
                    format!("{by} reported attempt {attempt} of {key:?} on {worker} as {state} ({reason})");
                let runs = self.running.get(&key).is_some_and(|runs| {
                    runs.iter().any(|run| run.worker.node == *worker && run.attempt == attempt)
                });
                match state {
                    InstanceState::Succeeded if !self.lifecycle.has_succeeded(&key) => {
                        violated.push((name::TRUE_END, format!("{report}, but the task did not succeed")));
                    }
                    InstanceState::Failed | InstanceState::Killed if runs => {
                        violated.push((name::TRUE_END, format!("{report}, but the task is still running")));
                    }
                    _ => {}
                }
            }
        }
    }

    fn begin(&mut self, worker: &Boot, instance: &Instance, violated: &mut Vec<Violated>) {
        let (key, attempt) = (instance_key(instance), instance.attempt());
        let runs = self.running.entry(key.clone()).or_default();
        let here = |run: &&Run| run.worker == *worker;
        let latest = self.latest.entry((worker.clone(), key.clone())).or_default();
        if let Some(run) = runs.iter().find(here) {
            let what = format!(
                "attempt {attempt} of {key:?} started on {worker} while attempt {} was running there",
                run.attempt
            );
            violated.push((name::ONE_ATTEMPT, what));
        } else if *latest >= attempt {
            let what = format!("attempt {attempt} of {key:?} started on {worker} after attempt {latest}");
            violated.push((name::ONE_ATTEMPT, what));
        }
        *latest = (*latest).max(attempt);
        let stops = |wanted: &Wanted| matches!(wanted.job.on_lost, LostPolicy::StopAfter(_));
        let is_exclusive = self.wanted.get(&key.0).is_some_and(stops);
        if let Some(run) = runs.iter().find(|run| !here(run)).filter(|_| is_exclusive) {
            let what = format!(
                "attempt {attempt} of {key:?} started on {worker} while attempt {} was running on {}",
                run.attempt, run.worker
            );
            violated.push((name::NEVER_TWICE, what));
        }
        runs.push(Run { worker: worker.clone(), attempt });
        for wanted in self.wanted.values_mut() {
            wanted.was_placed |= shortage(&self.running, &wanted.job) == 0;
        }
    }

    /// Checks that no job is missing more than `max_parallel` tasks. Applies only before the first fault,
    /// when drains are the only cause of missing tasks.
    fn check_shortage(&self, violated: &mut Vec<Violated>) {
        if self.has_had_fault {
            return;
        }
        for wanted in self.wanted.values().filter(|wanted| wanted.was_placed) {
            let (missing, limit) = (shortage(&self.running, &wanted.job), wanted.job.max_parallel);
            if missing > limit {
                let what =
                    format!("{missing} tasks of {} are missing, but the limit is {limit}", wanted.job.job);
                violated.push((name::FEW_MISSING, what));
            }
        }
    }

    /// Describes a mismatch between the wanted jobs and the running tasks, if there is one. `workers` maps
    /// each running worker to whether it accepts tasks.
    pub(crate) fn job_mismatch(&self, workers: &BTreeMap<NodeId, bool>) -> Option<String> {
        self.wanted.values().find_map(|wanted| {
            let job = &wanted.job;
            let expected: BTreeSet<String> = match job.count {
                Count::Exactly(count) => (0..count).map(|index| format!("#{index}")).collect(),
                Count::PerNode => workers.keys().map(ToString::to_string).collect(),
            };
            let mut runs =
                self.running.iter().filter(|((name, _), runs)| *name == job.job && !runs.is_empty());
            let surplus = runs.find(|((_, instance), _)| !expected.contains(instance));
            if let Some(((_, instance), runs)) = surplus {
                return Some(format!(
                    "job {} should have no instance {instance}, but it is running: {runs:?}",
                    job.job
                ));
            }
            expected.iter().find_map(|instance| {
                let runs = self.running.get(&(job.job.clone(), instance.clone())).map(Vec::as_slice);
                let runs_once = matches!(runs, Some([run]) if workers.get(&run.worker.node) == Some(&true));
                (!runs_once).then(|| {
                    format!(
                        "instance {instance} of {} should have one task on a worker that accepts tasks, \
                         but has {:?}",
                        job.job,
                        runs.unwrap_or(&[])
                    )
                })
            })
        })
    }

    pub(crate) fn has_had_fault(&self) -> bool {
        self.has_had_fault
    }

    pub(crate) fn wanted(&self) -> Vec<WantedJob> {
        self.wanted.values().map(|wanted| wanted.job.clone()).collect()
    }

    /// Returns the worker and instance of each running task.
    pub(crate) fn running(&self) -> Vec<(NodeId, Instance)> {
        let all = self.running.iter().flat_map(|(key, runs)| runs.iter().map(move |run| (key, run)));
        all.filter_map(|((job, name), run)| {
            Some((run.worker.node.clone(), Instance::new(job.clone(), name.clone(), run.attempt).ok()?))
        })
        .collect()
    }
}

/// Returns the number of missing tasks of a job. Always 0 for a per-node job, because its task is not
/// replaced when a worker drains.
fn shortage(running: &BTreeMap<InstanceKey, Vec<Run>>, job: &WantedJob) -> u32 {
    let Count::Exactly(count) = job.count else { return 0 };
    let is_running = |index: &u32| {
        let runs = running.get(&(job.job.clone(), format!("#{index}")));
        runs.is_some_and(|runs| !runs.is_empty())
    };
    count - u32::try_from((0..count).filter(is_running).count()).unwrap_or(count)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::test_history::{TestHistory, boot, next_boot, stopped};
    use super::*;

    const JOB: &str = "web";

    fn wanted(count: Count, on_lost: LostPolicy) -> JobEntry {
        JobEntry::Wanted(WantedJob { job: JOB.to_owned(), count, max_parallel: 1, on_lost })
    }

    fn instance(name: &str, attempt: u64) -> Instance {
        Instance::new(JOB, name, attempt).expect("the job and instance names should be valid")
    }

    fn began(worker: Boot, name: &str, attempt: u64) -> JobEntry {
        JobEntry::Began { worker, instance: instance(name, attempt) }
    }

    fn ended(worker: Boot, name: &str, attempt: u64) -> JobEntry {
        JobEntry::Ended { worker, instance: instance(name, attempt) }
    }

    fn reported(state: InstanceState) -> JobEntry {
        let (by, worker, instance) = (boot("a"), boot("w").node, instance("#0", 1));
        JobEntry::ToldEnd { by, worker, instance, state, reason: "so it is".to_owned() }
    }

    /// Returns a history in which a job has two tasks on two workers.
    fn two_tasks() -> TestHistory {
        let history = TestHistory::begin().then_job(&wanted(Count::Exactly(2), LostPolicy::Keep));
        history.then_job(&began(boot("w"), "#0", 1)).then_job(&began(boot("x"), "#1", 1))
    }

    fn workers(all: &[(&str, bool)]) -> BTreeMap<NodeId, bool> {
        all.iter().map(|(name, takes_tasks)| (boot(name).node, *takes_tasks)).collect()
    }

    #[test]
    fn job_matches_if_each_instance_runs_once_on_a_ready_worker() {
        let ready = workers(&[("w", true), ("x", true)]);
        assert_eq!(two_tasks().job_mismatch(&ready), None);
        assert!(two_tasks().job_mismatch(&workers(&[("w", true), ("x", false)])).is_some());
        assert!(two_tasks().then_job(&ended(boot("w"), "#0", 1)).job_mismatch(&ready).is_some());
        assert!(
            two_tasks().then_job(&began(boot("x"), "#0", 2)).job_mismatch(&ready).is_some(),
            "an instance runs twice"
        );
        assert!(
            two_tasks().then_job(&began(boot("x"), "#2", 1)).job_mismatch(&ready).is_some(),
            "the job has no third instance"
        );
        assert!(
            two_tasks().then(&stopped("w")).job_mismatch(&ready).is_some(),
            "the task died with its worker"
        );
    }

    #[test]
    fn per_node_job_needs_a_task_on_each_worker() {
        let history = || {
            let history = TestHistory::begin().then_job(&wanted(Count::PerNode, LostPolicy::Keep));
            history.then_job(&began(boot("w"), "w", 1))
        };
        assert_eq!(history().job_mismatch(&workers(&[("w", true)])), None);
        assert!(history().job_mismatch(&workers(&[("w", true), ("x", true)])).is_some());
    }

    #[test]
    fn concurrent_or_out_of_order_attempts_on_a_worker_are_a_violation() {
        two_tasks().then_job(&began(boot("w"), "#0", 2)).assert_violates(&[name::ONE_ATTEMPT]);
        let over = || two_tasks().then_job(&ended(boot("w"), "#0", 1));
        over().then_job(&began(boot("w"), "#0", 2)).assert_no_violations();
        over().then_job(&began(boot("w"), "#0", 1)).assert_violates(&[name::ONE_ATTEMPT]);
        // A restarted worker may start an earlier attempt, because only the job supervisor remembers the
        // attempt numbers.
        let restarted = two_tasks().then(&stopped("w")).then_job(&began(next_boot("w"), "#0", 1));
        restarted.assert_no_violations();
    }

    #[test]
    fn stop_after_instance_never_runs_on_two_workers() {
        let stop_after = LostPolicy::StopAfter(Duration::from_secs(5));
        for (on_lost, violated) in [(LostPolicy::Keep, &[][..]), (stop_after, &[name::NEVER_TWICE][..])] {
            let history = TestHistory::begin().then_job(&wanted(Count::Exactly(1), on_lost));
            let history = history.then_job(&began(boot("w"), "#0", 1)).then_job(&began(boot("x"), "#0", 2));
            history.assert_violates(violated);
        }
    }

    #[test]
    fn drains_remove_at_most_max_parallel_tasks() {
        let one_less = || two_tasks().then_job(&ended(boot("w"), "#0", 1));
        one_less().assert_no_violations();
        one_less().then_job(&ended(boot("x"), "#1", 1)).assert_violates(&[name::FEW_MISSING]);
        // After a fault, it is no violation if all tasks are missing.
        let fault = Entry::FaultBegan("a fault".to_owned());
        one_less().then(&fault).then_job(&ended(boot("x"), "#1", 1)).assert_no_violations();
    }

    #[test]
    fn reported_outcome_must_be_accurate() {
        two_tasks().then_job(&reported(InstanceState::Killed)).assert_violates(&[name::TRUE_END]);
        two_tasks().then_job(&reported(InstanceState::Lost)).assert_no_violations();
        let over = || two_tasks().then_job(&ended(boot("w"), "#0", 1));
        over().then_job(&reported(InstanceState::Killed)).assert_no_violations();
        over().then_job(&reported(InstanceState::Succeeded)).assert_violates(&[name::TRUE_END]);
    }
}
