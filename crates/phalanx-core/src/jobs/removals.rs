//! Stops the tasks of removed jobs that no supervisor has stopped, because their workers were forgotten or followed
//! another history of the cluster state.
//!
//! The absence of a job proves nothing: the cluster may have lost its state, and the tasks may be all that is left of a
//! service. A task is therefore stopped only if the cluster state records a removal that is later than the task's start.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::wire::{Instance, TaskId};
use phalanx_jobs::{ControlService, TaskState, Tasks, WorkerHandle};
use phalanx_node_core::internal::{Record, RecordError, RecordTable, Write};
use phalanx_supervision::{JobName, JobSpec};
use tokio::time::sleep;

use super::Jobs;
use super::records::{self, JOBS};
use crate::log;

/// When each job was last removed, in Unix milliseconds.
pub(super) const REMOVALS: RecordTable = RecordTable::new("removed-jobs");

/// The number of removals that are remembered.
const REMOVALS_MAX: usize = 1_024;

const SWEEP_INTERVAL: Duration = Duration::from_secs(3);
const CALLS_MAX: usize = 16;

fn removed_ms(record: &Record) -> Option<u64> {
    postcard::from_bytes(&record.value).ok()
}

impl Jobs {
    /// Returns whether an instance is named as a job's supervisor names it. An application that numbers its own
    /// attempts needs no job.
    #[doc(hidden)]
    #[must_use]
    pub fn is_supervised(instance: &Instance, worker: &NodeId) -> bool {
        instance.name().starts_with('#') || instance.name() == worker.as_str()
    }

    /// Adds the record of a job's removal to `write`, and drops the oldest records.
    pub(super) fn note_removal(&self, job: &JobName, write: Write) -> Write {
        let mut known = self.0.records.list(REMOVALS);
        known.shared_sort_by_key(|(_, record)| record.revision);
        let oldest = known.iter().rev().skip(REMOVALS_MAX - 1);
        let write = oldest.fold(write, |write, (name, _)| write.delete(REMOVALS, name));
        write.put(REMOVALS, job.as_str(), records::encode(&self.0.wall_clock.unix_ms()))
    }

    /// Stops such tasks on the workers that this node hosts, until the node stops.
    pub(super) async fn sweep_removed(self, service: ControlService) {
        let records = &self.0.records;
        loop {
            sleep(SWEEP_INTERVAL).await;
            let names = records.list(REMOVALS).into_iter().map(|(name, _)| name);
            let removed: BTreeSet<_> = names.filter(|name| records.get(JOBS, name).is_none()).collect();
            if removed.is_empty() {
                continue;
            }
            let mut tasks = service.hosted_tasks_of(removed).await;
            tasks.retain(|(worker, _, instance)| Self::is_supervised(instance, worker));
            // A job is committed before its tasks start, so this finds any that has been created again.
            if !tasks.is_empty() && records.catch_up().await.is_ok() {
                let stop = |(worker, task, instance): (NodeId, _, _)| {
                    self.stop_if_removed(service.worker(worker), task, instance)
                };
                stream::iter(tasks).for_each_concurrent(CALLS_MAX, stop).await;
            }
        }
    }

    /// The next sweep repeats a call that fails.
    async fn stop_if_removed(&self, worker: WorkerHandle, task: TaskId, instance: Instance) {
        let (records, job) = (&self.0.records, instance.job());
        let asked_ms = self.0.wall_clock.unix_ms();
        let Ok(Some(details)) = worker.task_details(&task).await else { return };
        // The worker rounds the run time down.
        let started_ms = asked_ms.saturating_sub(details.running_ms).saturating_sub(1);
        if details.state == TaskState::Running
            && records.get(JOBS, job).is_none()
            && records.get(REMOVALS, job).as_ref().and_then(removed_ms) >= Some(started_ms)
            && worker.stop_task(&task, JobSpec::STOP_GRACE).await.is_ok()
        {
            log::info!(worker = %worker.id(), %task, job, "stopping a task of a removed job");
        }
    }

    /// Records the removal of a job that the cluster does not know, if any of its tasks runs. Returns whether one does.
    #[doc(hidden)]
    pub async fn remove_unknown(&self, job: &JobName, running: &Tasks) -> Result<bool, RecordError> {
        let has_tasks = running.tasks.iter().any(|(worker, task)| {
            task.instance
                .as_ref()
                .is_some_and(|it| it.job() == job.as_str() && Jobs::is_supervised(it, worker))
        });
        if has_tasks {
            let write = Write::new().if_revision(JOBS, job.as_str(), None);
            self.0.records.commit(self.note_removal(job, write)).await?;
        }
        Ok(has_tasks)
    }
}
