//! Checks jobs: each instance has one running task, and its reported outcome is accurate.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::{Count, Instance, InstanceState, LostPolicy, NodeId};
use phalanx_base::Boot;

use super::job_lifecycle::Lifecycle;
use super::{Broken, name};
use crate::history::Entry;
use crate::job_entry::{JobEntry, WantedJob};

/// A job name and the name of one of the job's instances.
pub(super) type Place = (String, String);

/// A running task of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Run {
    worker: Boot,
    attempt: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Jobs {
    wanted: BTreeMap<String, Wanted>,
    running: BTreeMap<Place, Vec<Run>>,
    /// The latest attempt of each instance that each worker boot has started.
    latest: BTreeMap<(Boot, Place), u64>,
    /// Whether any fault has started so far. A drain is not a fault.
    has_gone_wrong: bool,
    lifecycle: Lifecycle,
}

#[derive(Debug)]
struct Wanted {
    job: WantedJob,
    /// Whether all of the job's tasks have run at the same time at least once.
    was_placed: bool,
}

pub(super) fn place(instance: &Instance) -> Place {
    (instance.job().to_owned(), instance.name().to_owned())
}

impl Jobs {
    /// Checks an entry about a node or a fault.
    pub(super) fn check(&mut self, entry: &Entry, broken: &mut Vec<Broken>) {
        match entry {
            Entry::FaultBegan(_) => self.has_gone_wrong = true,
            Entry::Stopped { boot, .. } => {
                for runs in self.running.values_mut() {
                    runs.retain(|run| run.worker != *boot);
                }
                self.lifecycle.worker_stopped(boot);
                self.latest.retain(|(worker, _), _| worker != boot);
                self.check_shortage(broken);
            }
            _ => {}
        }
    }

    /// Checks an entry about a job.
    pub(super) fn check_job(&mut self, entry: &JobEntry, broken: &mut Vec<Broken>) {
        self.lifecycle.check(entry, broken);
        match entry {
            JobEntry::Succeeded { .. } | JobEntry::Updating { .. } | JobEntry::Health { .. } => {}
            JobEntry::Wanted(job) => {
                let wanted = Wanted { job: job.clone(), was_placed: false };
                self.wanted.insert(job.job.clone(), wanted);
            }
            JobEntry::Began { worker, instance } => self.begin(worker, instance, broken),
            JobEntry::Ended { worker, instance } => {
                let run = Run { worker: worker.clone(), attempt: instance.attempt() };
                if let Some(runs) = self.running.get_mut(&place(instance)) {
                    runs.retain(|other| *other != run);
                }
                self.check_shortage(broken);
            }
            JobEntry::ToldEnd { by, worker, instance, state, reason } => {
                let (place, attempt) = (place(instance), instance.attempt());
                let said =
                    format!("{by} reported attempt {attempt} of {place:?} on {worker} as {state} ({reason})");
                let runs = self.running.get(&place).is_some_and(|runs| {
                    runs.iter().any(|run| run.worker.node == *worker && run.attempt == attempt)
                });
                match state {
                    InstanceState::Succeeded if !self.lifecycle.has_succeeded(&place) => {
                        broken.push((name::TRUE_END, format!("{said}, but the task did not succeed")));
                    }
                    InstanceState::Failed | InstanceState::Killed if runs => {
                        broken.push((name::TRUE_END, format!("{said}, but the task is still running")));
                    }
                    _ => {}
                }
            }
        }
    }

    fn begin(&mut self, worker: &Boot, instance: &Instance, broken: &mut Vec<Broken>) {
        let (place, attempt) = (place(instance), instance.attempt());
        let runs = self.running.entry(place.clone()).or_default();
        let here = |run: &&Run| run.worker == *worker;
        let latest = self.latest.entry((worker.clone(), place.clone())).or_default();
        if let Some(run) = runs.iter().find(here) {
            let what = format!(
                "attempt {attempt} of {place:?} started on {worker} while attempt {} was running there",
                run.attempt
            );
            broken.push((name::ONE_ATTEMPT, what));
        } else if *latest >= attempt {
            let what = format!("attempt {attempt} of {place:?} started on {worker} after attempt {latest}");
            broken.push((name::ONE_ATTEMPT, what));
        }
        *latest = (*latest).max(attempt);
        let stops = |wanted: &Wanted| matches!(wanted.job.on_lost, LostPolicy::StopAfter(_));
        let is_alone = self.wanted.get(&place.0).is_some_and(stops);
        if let Some(run) = runs.iter().find(|run| !here(run)).filter(|_| is_alone) {
            let what = format!(
                "attempt {attempt} of {place:?} started on {worker} while attempt {} was running on {}",
                run.attempt, run.worker
            );
            broken.push((name::NEVER_TWICE, what));
        }
        runs.push(Run { worker: worker.clone(), attempt });
        for wanted in self.wanted.values_mut() {
            wanted.was_placed |= shortage(&self.running, &wanted.job) == 0;
        }
    }

    /// Checks that no job is missing more than `max_parallel` tasks. Applies only before the first fault,
    /// when drains are the only cause of missing tasks.
    fn check_shortage(&self, broken: &mut Vec<Broken>) {
        if self.has_gone_wrong {
            return;
        }
        for wanted in self.wanted.values().filter(|wanted| wanted.was_placed) {
            let (missing, most) = (shortage(&self.running, &wanted.job), wanted.job.max_parallel);
            if missing > most {
                let what =
                    format!("{missing} tasks of {} are missing, but the limit is {most}", wanted.job.job);
                broken.push((name::FEW_MISSING, what));
            }
        }
    }

    /// Describes a mismatch between the wanted jobs and the running tasks, if there is one. `workers` maps
    /// each running worker to whether it accepts tasks.
    pub(crate) fn unkept(&self, workers: &BTreeMap<NodeId, bool>) -> Option<String> {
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
                let is_kept = matches!(runs, Some([run]) if workers.get(&run.worker.node) == Some(&true));
                (!is_kept).then(|| {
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

    pub(crate) fn has_gone_wrong(&self) -> bool {
        self.has_gone_wrong
    }

    pub(crate) fn wanted(&self) -> Vec<WantedJob> {
        self.wanted.values().map(|wanted| wanted.job.clone()).collect()
    }

    /// Returns the worker and instance of each running task.
    pub(crate) fn running(&self) -> Vec<(NodeId, Instance)> {
        let all = self.running.iter().flat_map(|(place, runs)| runs.iter().map(move |run| (place, run)));
        all.filter_map(|((job, name), run)| {
            Some((run.worker.node.clone(), Instance::new(job.clone(), name.clone(), run.attempt).ok()?))
        })
        .collect()
    }
}

/// Returns the number of missing tasks of a job. Always 0 for a per-node job, because its task is not
/// replaced when a worker drains.
fn shortage(running: &BTreeMap<Place, Vec<Run>>, job: &WantedJob) -> u32 {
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

    use super::super::story::{Story, boot, next_boot, stopped};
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

    fn told(state: InstanceState) -> JobEntry {
        let (by, worker, instance) = (boot("a"), boot("w").node, instance("#0", 1));
        JobEntry::ToldEnd { by, worker, instance, state, reason: "so it is".to_owned() }
    }

    /// Returns a history in which a job has two tasks on two workers.
    fn two() -> Story {
        let story = Story::begin().then_job(&wanted(Count::Exactly(2), LostPolicy::Keep));
        story.then_job(&began(boot("w"), "#0", 1)).then_job(&began(boot("x"), "#1", 1))
    }

    fn workers(all: &[(&str, bool)]) -> BTreeMap<NodeId, bool> {
        all.iter().map(|(name, takes_tasks)| (boot(name).node, *takes_tasks)).collect()
    }

    #[test]
    fn a_job_is_kept_where_each_instance_runs_once_on_a_worker_that_takes_tasks() {
        let ready = workers(&[("w", true), ("x", true)]);
        assert_eq!(two().unkept(&ready), None);
        assert!(two().unkept(&workers(&[("w", true), ("x", false)])).is_some());
        assert!(two().then_job(&ended(boot("w"), "#0", 1)).unkept(&ready).is_some());
        assert!(
            two().then_job(&began(boot("x"), "#0", 2)).unkept(&ready).is_some(),
            "an instance runs twice"
        );
        assert!(
            two().then_job(&began(boot("x"), "#2", 1)).unkept(&ready).is_some(),
            "the job has no third instance"
        );
        assert!(two().then(&stopped("w")).unkept(&ready).is_some(), "the task died with its worker");
    }

    #[test]
    fn one_on_each_worker_follows_the_workers() {
        let story = || {
            let story = Story::begin().then_job(&wanted(Count::PerNode, LostPolicy::Keep));
            story.then_job(&began(boot("w"), "w", 1))
        };
        assert_eq!(story().unkept(&workers(&[("w", true)])), None);
        assert!(story().unkept(&workers(&[("w", true), ("x", true)])).is_some());
    }

    #[test]
    fn a_worker_begins_no_attempt_beside_another_one_or_after_a_later_one() {
        two().then_job(&began(boot("w"), "#0", 2)).breaks(&[name::ONE_ATTEMPT]);
        let over = || two().then_job(&ended(boot("w"), "#0", 1));
        over().then_job(&began(boot("w"), "#0", 2)).breaks_nothing();
        over().then_job(&began(boot("w"), "#0", 1)).breaks(&[name::ONE_ATTEMPT]);
        // A restarted worker does not know the earlier attempts. Only the job supervisor does.
        let anew = two().then(&stopped("w")).then_job(&began(next_boot("w"), "#0", 1));
        anew.breaks_nothing();
    }

    #[test]
    fn what_a_lost_worker_ends_by_itself_never_runs_twice() {
        let stop_after = LostPolicy::StopAfter(Duration::from_secs(5));
        for (on_lost, broken) in [(LostPolicy::Keep, &[][..]), (stop_after, &[name::NEVER_TWICE][..])] {
            let story = Story::begin().then_job(&wanted(Count::Exactly(1), on_lost));
            let story = story.then_job(&began(boot("w"), "#0", 1)).then_job(&began(boot("x"), "#0", 2));
            story.breaks(broken);
        }
    }

    #[test]
    fn drains_take_no_more_away_than_the_policy_says() {
        let one_less = || two().then_job(&ended(boot("w"), "#0", 1));
        one_less().breaks_nothing();
        one_less().then_job(&ended(boot("x"), "#1", 1)).breaks(&[name::FEW_MISSING]);
        // A fault may remove all tasks.
        let fault = Entry::FaultBegan("a fault".to_owned());
        one_less().then(&fault).then_job(&ended(boot("x"), "#1", 1)).breaks_nothing();
    }

    #[test]
    fn an_end_that_is_told_must_be_true() {
        two().then_job(&told(InstanceState::Killed)).breaks(&[name::TRUE_END]);
        two().then_job(&told(InstanceState::Lost)).breaks_nothing();
        let over = || two().then_job(&ended(boot("w"), "#0", 1));
        over().then_job(&told(InstanceState::Killed)).breaks_nothing();
        over().then_job(&told(InstanceState::Succeeded)).breaks(&[name::TRUE_END]);
    }
}
