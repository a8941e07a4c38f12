//! Finds the job tasks that were on unreachable workers, using the instance records.

use std::collections::BTreeSet;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::MISSED_TASKS_MAX;
use phalanx_jobs::wire::{ClassId, Instance};
use phalanx_node_core::internal::Records;
use phalanx_supervision::{Attempt, InstanceRecord, InstanceState};

use super::records::{self, instance_text};
use super::task_calls::task_of;
use crate::missing::MissingTask;

/// Returns the job tasks that ran, or may have run, on `workers`, up to a limit per worker.
pub(crate) fn placed_on(
    records: &Records,
    workers: &BTreeSet<NodeId>,
) -> SortedMap<NodeId, Vec<MissingTask>> {
    let mut placed: SortedMap<NodeId, Vec<MissingTask>> = SortedMap::new();
    for stored in records::jobs(records) {
        let class = &stored.spec().class;
        let class = ClassId { name: class.name.clone().into(), version: class.version };
        for record in &records::instances(records, &stored.spec().name) {
            for (worker, attempt, task) in
                possible_attempts(record).filter(|(worker, ..)| workers.contains(*worker))
            {
                let tasks = placed.entry(worker.clone()).or_default();
                if tasks.len() < MISSED_TASKS_MAX {
                    let instance =
                        Instance::new(record.job.as_str(), instance_text(&record.instance), attempt.0);
                    tasks.push(MissingTask { task, class: class.clone(), instance: instance.ok() });
                }
            }
        }
    }
    placed
}

/// Returns the worker, attempt and task ID of each attempt of an instance that is or may still be running.
fn possible_attempts(
    record: &InstanceRecord,
) -> impl Iterator<Item = (&NodeId, Attempt, Option<phalanx_jobs::wire::TaskId>)> {
    let current = record.place.as_ref().filter(|_| !record.state.is_terminal());
    let current = current.map(|place| (&place.node, record.attempt, place.task.as_ref().and_then(task_of)));
    let lost = record.ended.iter().filter(|ended| ended.state == InstanceState::Lost || ended.may_run);
    current.into_iter().chain(lost.filter_map(|ended| Some((ended.node.as_ref()?, ended.attempt, None))))
}
