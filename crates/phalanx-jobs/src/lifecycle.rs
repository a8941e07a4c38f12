//! Task states and summaries of task outcomes, as shown in listings, details and events.
//!
//! These reflect the view of the worker that runs the task. There are no states for a task that is waiting
//! for a worker or is on an unreachable one, because only the node that starts the task knows that.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::outcome::{Reason, TaskEnd, truncate_reason};

/// The lifecycle state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// The task was accepted, and waits for an earlier attempt of its instance on the same worker to end.
    Starting,
    /// The task is running.
    Running,
    /// The task is still running but was asked to stop.
    Stopping,
    /// The task finished and returned its output.
    Succeeded,
    /// The task returned its class's error, panicked, or never accepted its input.
    Failed,
    /// The task was killed, or ended after being asked to stop.
    Killed,
    /// The task was lost because its worker stopped or restarted.
    Lost,
}

impl TaskState {
    /// Returns whether the task has ended. Such a state is final.
    #[must_use]
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Killed | Self::Lost)
    }

    /// Returns the state's name in lower case.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Killed => "killed",
            Self::Lost => "lost",
        }
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A summary of how a task ended, without its output or error value. Request the task's output to get those.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum EndSummary {
    /// The task returned its output.
    #[error("it has ended with its output")]
    Done,
    /// The task returned its class's error.
    #[error("its handler returned an error")]
    Failed,
    /// The task was asked to stop and then ended, either on its own or because its grace period expired.
    #[error("it was told to stop")]
    Stopped,
    /// The task ended without returning a result. For a panic, the reason contains the panic message.
    #[error("{0}")]
    Aborted(Reason),
    /// The task was lost because its worker stopped or restarted.
    #[error("it was lost when its worker stopped or restarted")]
    Lost,
    /// The task was killed.
    #[error("it was killed")]
    Killed,
}

impl EndSummary {
    /// Returns the final state of a task that ended this way.
    #[must_use]
    pub fn state(&self) -> TaskState {
        match self {
            Self::Done => TaskState::Succeeded,
            // `Superseded` means that a later attempt replaced the task before it started.
            Self::Aborted(Reason::Superseded) | Self::Stopped | Self::Killed => TaskState::Killed,
            Self::Failed | Self::Aborted(_) => TaskState::Failed,
            Self::Lost => TaskState::Lost,
        }
    }
}

impl From<&TaskEnd> for EndSummary {
    fn from(end: &TaskEnd) -> Self {
        match end {
            TaskEnd::Done(_) => Self::Done,
            TaskEnd::Failed(_) => Self::Failed,
            TaskEnd::Stopped => Self::Stopped,
            // A misbehaving worker can send text of any length, so truncate it.
            TaskEnd::Aborted(Reason::Panicked(text)) => {
                Self::Aborted(Reason::Panicked(truncate_reason(text)))
            }
            TaskEnd::Aborted(reason) => Self::Aborted(reason.clone()),
            TaskEnd::Lost => Self::Lost,
            TaskEnd::Killed => Self::Killed,
        }
    }
}
