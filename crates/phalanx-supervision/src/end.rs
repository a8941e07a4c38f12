//! Task outcomes that the I/O driver reports: how a task ended, or why it did not start.

use crate::state::InstanceState;

/// How a task ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndKind {
    /// The task finished on its own and succeeded.
    Succeeded,
    /// The task finished on its own and failed.
    Failed,
    /// A supervisor or another caller stopped the task.
    Killed,
    /// The outcome is unknown, because the worker no longer knows the task.
    Lost,
}

/// The outcome of a task that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct End {
    /// How the task ended.
    pub kind: EndKind,
    /// A human-readable reason for the end. It is truncated to [`REASON_BYTES_MAX`](crate::REASON_BYTES_MAX).
    pub reason: String,
    /// The last lines of the task's log, truncated to [`LAST_LINES_MAX`](crate::LAST_LINES_MAX) and
    /// [`LAST_LINES_BYTES_MAX`](crate::LAST_LINES_BYTES_MAX).
    pub last_lines: Vec<String>,
}

impl End {
    /// Creates an outcome with an empty reason and no log lines.
    #[must_use]
    pub fn new(kind: EndKind) -> Self {
        Self { kind, reason: String::new(), last_lines: Vec::new() }
    }

    pub(crate) fn state(&self) -> InstanceState {
        match self.kind {
            EndKind::Succeeded => InstanceState::Succeeded,
            EndKind::Failed => InstanceState::Failed,
            EndKind::Killed => InstanceState::Killed,
            EndKind::Lost => InstanceState::Lost,
        }
    }
}

/// The kind of a failed start, which determines whether the task may be running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartFailureKind {
    /// The task is certainly not running, so the supervisor starts it elsewhere.
    Refused,
    /// The worker has already seen this attempt of the instance, or a later one. This happens when a job is
    /// removed and created again under the same name, or when its instance records are lost. The supervisor
    /// lists the worker's tasks and keeps the task if it is running. Otherwise it starts a later attempt.
    Superseded,
    /// The task may be running despite the error. The supervisor lists the worker's tasks to find out, and
    /// does not start the task elsewhere in the meantime.
    InDoubt,
}

/// The error of a task start that failed or whose outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartFailure {
    /// Whether the task may be running despite the failure.
    pub kind: StartFailureKind,
    /// A human-readable reason for the failure.
    pub reason: String,
}
