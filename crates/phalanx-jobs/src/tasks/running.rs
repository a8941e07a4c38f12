//! The state and deadlines of a running task.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::lifecycle::TaskState;
use crate::program_exit::ProgramExit;
use crate::wire::{CallId, ClassId, CommandStream, Instance, OnDisconnect};

/// The information about a task that is kept both while it runs and after it ends.
#[derive(Debug)]
pub(super) struct TaskMetadata {
    pub(super) class: ClassId,
    pub(super) instance: Option<Instance>,
    /// When the task started running, or was accepted if it is still waiting.
    pub(super) since: Instant,
    /// The task's program and arguments.
    pub(super) program: Vec<String>,
    /// The exit code or signal of the task's program.
    pub(super) exit: Option<ProgramExit>,
    /// The handler's explanation of why the task ended.
    pub(super) end_reason: Option<String>,
}

/// The record of an unfinished task.
#[derive(Debug)]
pub(super) struct RunningTask {
    pub(super) metadata: TaskMetadata,
    pub(super) on_disconnect: OnDisconnect,
    /// Whether the task is still waiting for an earlier attempt to end.
    pub(super) waits: bool,
    /// Whether the task's work continues after the worker's process ends.
    pub(super) outlives: bool,
    /// When the task will be asked to stop unless the worker regains an owner first.
    pub(super) abandoned_at: Option<Instant>,
    /// Whether the task was asked to stop, by its worker or by a command of its class.
    pub(super) is_stopping: bool,
    /// The result of the task's latest health check.
    pub(super) is_healthy: Option<bool>,
    /// When the worker will kill the stopping task.
    pub(super) stop_at: Option<Instant>,
    /// The `stop-grace` of the task's job, once the job's supervisor has sent it.
    pub(super) stop_grace: Option<Duration>,
    pub(super) streams: BTreeMap<CommandStream, u64>,
    pub(super) commands: Vec<CallId>,
    pub(super) watchers: Vec<CallId>,
}

impl RunningTask {
    pub(super) fn outlives(&self) -> bool {
        self.outlives && !self.is_stopping
    }

    /// Returns the task's next deadline, if it has one.
    pub(super) fn due_at(&self) -> Option<Instant> {
        [self.stop_at, self.abandoned_at].into_iter().flatten().min()
    }

    pub(super) fn state(&self) -> TaskState {
        if self.waits {
            TaskState::Starting
        } else if self.is_stopping {
            TaskState::Stopping
        } else {
            TaskState::Running
        }
    }
}
