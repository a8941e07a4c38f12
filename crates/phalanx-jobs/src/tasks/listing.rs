//! Listings, details and statistics of running tasks and retained finished tasks.

use std::time::Instant;

use super::TaskTable;
use super::running::TaskMetadata;
use crate::counts::WorkerCounts;
use crate::operations::{EndedTask, TaskDetails, TaskInfo};
use crate::wire::{ClassId, TaskId};

impl TaskTable {
    /// Returns summaries of the unfinished tasks, ordered by ID.
    pub fn infos(&self) -> impl Iterator<Item = TaskInfo> + '_ {
        self.running.iter().map(|(task, running)| TaskInfo {
            task: task.clone(),
            class: running.metadata.class.clone(),
            instance: running.metadata.instance.clone(),
            state: running.state(),
        })
    }

    /// Creates zeroed duration metrics for `class`, so that its first finished task shows up as an increase.
    pub(crate) fn register_class(&mut self, class: &str) {
        self.durations.index_of(class);
    }

    /// Adds the number of unfinished tasks by state, and the run times of finished tasks, to `counts`.
    pub(crate) fn report_counts(&self, counts: &mut WorkerCounts) {
        for running in self.running.values() {
            *counts.tasks.entry(running.state()).or_default() += 1;
        }
        for (class, ends) in self.durations.iter() {
            for (end, durations) in ends.iter() {
                counts.ended_tasks.insert((class.to_owned(), end), durations.clone());
            }
        }
    }

    /// Returns summaries of the retained finished tasks, ordered by ID.
    pub fn ended(&self, now: Instant) -> impl Iterator<Item = EndedTask> + '_ {
        self.ended.iter().map(move |(task, ended)| EndedTask {
            task: task.clone(),
            class: ended.metadata.class.clone(),
            instance: ended.metadata.instance.clone(),
            ran_ms: milliseconds(ended.at, ended.metadata.since),
            ended_ms_ago: milliseconds(now, ended.at),
            end: ended.summary(),
        })
    }

    /// Returns the details of a running or retained finished task.
    #[must_use]
    pub fn details(&self, now: Instant, task: &TaskId) -> Option<TaskDetails> {
        let (metadata, state, until, ended) = match self.running.get(task) {
            Some(running) => (&running.metadata, running.state(), now, None),
            None => {
                let ended = self.ended.get(task)?;
                let end = ended.summary();
                (&ended.metadata, end.state(), ended.at, Some((milliseconds(now, ended.at), end)))
            }
        };
        let (ended_ms_ago, end) = ended.unzip();
        Some(TaskDetails {
            task: task.clone(),
            class: metadata.class.clone(),
            instance: metadata.instance.clone(),
            state,
            running_ms: milliseconds(until, metadata.since),
            ended_ms_ago,
            end,
            log: self.logs.lines(task),
        })
    }

    /// Returns the class of a running or retained finished task.
    #[must_use]
    pub fn class(&self, task: &TaskId) -> Option<&ClassId> {
        Some(&self.metadata(task)?.class)
    }

    pub(super) fn metadata(&self, task: &TaskId) -> Option<&TaskMetadata> {
        let running = self.running.get(task).map(|running| &running.metadata);
        running.or_else(|| Some(&self.ended.get(task)?.metadata))
    }
}

fn milliseconds(now: Instant, since: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX)
}
