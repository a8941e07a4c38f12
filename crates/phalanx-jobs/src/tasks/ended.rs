//! The most recently finished tasks, retained for late callers within limits on their number and output size.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;

use super::TaskMetadata;
use crate::exit_status::TaskEnding;
use crate::lifecycle::EndSummary;
use crate::outcome::TaskEnd;
use crate::wire::TaskId;

/// The maximum number of finished tasks that a worker retains for late callers.
pub const ENDED_TASKS_MAX: usize = 4_096;

/// The maximum total size in bytes of the outputs that a worker retains for finished tasks.
pub const ENDED_OUTPUT_BYTES_MAX: usize = 16 << 20;

/// How long a worker that is shutting down waits for job supervisors to learn how its tasks ended.
pub const END_HEARD_MAX: Duration = Duration::from_secs(5);

/// The record of a finished task.
#[derive(Debug)]
pub(super) struct FinishedTask {
    pub(super) metadata: TaskMetadata,
    pub(super) end: TaskEnd,
    /// Whether the task had been asked to stop.
    pub(super) was_stopped: bool,
    /// Whether the details of how the task ended have been sent to a caller that requested them.
    pub(super) is_reported: bool,
    pub(super) at: Instant,
}

impl FinishedTask {
    /// Returns the task's outcome without its output. A task that was asked to stop counts as stopped.
    pub(super) fn summary(&self) -> EndSummary {
        match EndSummary::from(&self.end) {
            EndSummary::Done | EndSummary::Failed | EndSummary::Aborted(_) if self.was_stopped => {
                EndSummary::Stopped
            }
            end => end,
        }
    }

    /// Returns the task's exit status.
    pub(super) fn exit_status(&self) -> TaskEnding {
        TaskEnding::new(&self.summary(), self.metadata.exit, self.metadata.end_reason.as_deref())
    }

    /// Returns whether the task belongs to a job whose supervisor may still request its outcome.
    pub(super) fn awaits_supervisor(&self, now: Instant) -> bool {
        self.metadata.instance.is_some() && !self.is_reported && now < self.at + END_HEARD_MAX
    }
}

/// The most recently finished tasks. Each task is added once.
#[derive(Debug, Default)]
pub(super) struct EndedTasks {
    tasks: SortedMap<TaskId, FinishedTask>,
    order: VecDeque<TaskId>,
    output_bytes: usize,
}

impl EndedTasks {
    pub(super) fn get(&self, task: &TaskId) -> Option<&FinishedTask> {
        self.tasks.get(task)
    }

    pub(super) fn get_mut(&mut self, task: &TaskId) -> Option<&mut FinishedTask> {
        self.tasks.get_mut(task)
    }

    /// Returns the finished tasks ordered by ID.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&TaskId, &FinishedTask)> {
        self.tasks.iter()
    }

    /// Adds a finished task, and returns the oldest tasks that were evicted to make space for it.
    pub(super) fn push(&mut self, task: TaskId, ended: FinishedTask) -> Vec<TaskId> {
        self.output_bytes += output_bytes(&ended.end);
        self.order.push_back(task.clone());
        self.tasks.insert(task, ended);
        let mut forgotten = Vec::new();
        while self.order.len() > ENDED_TASKS_MAX || self.output_bytes > ENDED_OUTPUT_BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            self.output_bytes -= self.tasks.remove(&oldest).map_or(0, |ended| output_bytes(&ended.end));
            forgotten.push(oldest);
        }
        forgotten
    }
}

fn output_bytes(end: &TaskEnd) -> usize {
    match end {
        TaskEnd::Done(body) | TaskEnd::Failed(body) => body.len(),
        TaskEnd::Stopped | TaskEnd::Aborted(_) | TaskEnd::Lost | TaskEnd::Killed => 0,
    }
}
