//! Checks finite jobs and rolling updates: a success is final, and an unhealthy version does not spread.

use std::collections::BTreeMap;

use phalanx::InstanceState;
use phalanx_base::Boot;

use super::jobs::{InstanceKey, instance_key};
use super::{Violated, name};
use crate::job_entry::JobEntry;

#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    successes: BTreeMap<InstanceKey, Success>,
    /// The latest update of each job.
    updates: BTreeMap<String, Update>,
}

#[derive(Debug, PartialEq, Eq)]
enum Success {
    /// The task has succeeded, but so far only this worker process knows that.
    AtWorker(Boot),
    /// A control node has reported that the task succeeded.
    Reported,
    /// The worker stopped before the task's success was reported, so the cluster may never learn that the
    /// task succeeded.
    Unknowable,
}

#[derive(Debug)]
struct Update {
    version: u64,
    max_parallel: u32,
    /// The instances that have started the new version, and whether each has been healthy on it.
    replaced: BTreeMap<String, bool>,
}

impl Lifecycle {
    pub(super) fn has_succeeded(&self, key: &InstanceKey) -> bool {
        self.successes.contains_key(key)
    }

    pub(super) fn worker_stopped(&mut self, boot: &Boot) {
        let at_worker = Success::AtWorker(boot.clone());
        for success in self.successes.values_mut().filter(|success| **success == at_worker) {
            *success = Success::Unknowable;
        }
    }

    pub(super) fn check(&mut self, entry: &JobEntry, violated: &mut Vec<Violated>) {
        match entry {
            JobEntry::Succeeded { worker, instance } => {
                self.successes.insert(instance_key(instance), Success::AtWorker(worker.clone()));
            }
            JobEntry::ToldEnd { instance, state: InstanceState::Succeeded, .. } => {
                self.successes
                    .entry(instance_key(instance))
                    .and_modify(|success| *success = Success::Reported);
            }
            JobEntry::Began { worker, instance } => {
                let known = self
                    .successes
                    .get(&instance_key(instance))
                    .filter(|known| **known != Success::Unknowable);
                let what = |_| format!("{instance} started on {worker} after the instance had succeeded");
                violated.extend(known.map(what).map(|what| (name::SUCCESS_IS_FINAL, what)));
            }
            JobEntry::Updating { job, version, max_parallel } => {
                let update =
                    Update { version: *version, max_parallel: *max_parallel, replaced: BTreeMap::new() };
                self.updates.insert(job.clone(), update);
            }
            JobEntry::Health { instance, version, is_healthy } => {
                let update = self.updates.get_mut(instance.job()).filter(|update| update.version == *version);
                let Some(update) = update else { return };
                *update.replaced.entry(instance.name().to_owned()).or_default() |= is_healthy;
                let unhealthy = update.replaced.values().filter(|was_healthy| !**was_healthy).count();
                if unhealthy > update.max_parallel as usize {
                    let what = format!(
                        "after {instance} was replaced, {unhealthy} instances of version {version} have \
                         never been healthy"
                    );
                    violated.push((name::UPDATE_IS_BOUNDED, what));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx::Instance;

    use super::super::test_history::{TestHistory, boot, stopped};
    use super::*;

    fn instance(name: &str, attempt: u64) -> Instance {
        Instance::new("web", name, attempt).expect("the job and instance names should be valid")
    }

    #[test]
    fn success_may_rerun_only_if_its_worker_stopped_before_it_was_reported() {
        let succeeded = || {
            TestHistory::begin()
                .then_job(&JobEntry::Succeeded { worker: boot("w"), instance: instance("#0", 1) })
        };
        let again = JobEntry::Began { worker: boot("x"), instance: instance("#0", 2) };
        let (by, worker, state) = (boot("a"), boot("w").node, InstanceState::Succeeded);
        let reported =
            JobEntry::ToldEnd { by, worker, instance: instance("#0", 1), state, reason: String::new() };
        succeeded().then_job(&again).assert_violates(&[name::SUCCESS_IS_FINAL]);
        succeeded().then(&stopped("w")).then_job(&again).assert_no_violations();
        succeeded()
            .then_job(&reported)
            .then(&stopped("w"))
            .then_job(&again)
            .assert_violates(&[name::SUCCESS_IS_FINAL]);
    }

    #[test]
    fn next_instance_is_replaced_only_after_the_previous_one_was_healthy() {
        let health =
            |name, version, is_healthy| JobEntry::Health { instance: instance(name, 2), version, is_healthy };
        let updating = JobEntry::Updating { job: "web".to_owned(), version: 2, max_parallel: 1 };
        let first = || TestHistory::begin().then_job(&updating).then_job(&health("#0", 2, false));
        first().then_job(&health("#1", 2, false)).assert_violates(&[name::UPDATE_IS_BOUNDED]);
        first().then_job(&health("#1", 1, false)).assert_no_violations();
        first().then_job(&health("#0", 2, true)).then_job(&health("#1", 2, false)).assert_no_violations();
    }
}
