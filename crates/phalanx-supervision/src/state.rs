//! The state machine of one attempt.
//!
//! ```text
//! Pending ─► Starting ─► Running ─► Stopping
//!               │  ▲        │ ▲         │
//!               ▼  ┊        ▼ │         ▼
//!               Unknown ◄───────────────┘       and from each of them: Succeeded, Failed, Killed, Lost
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};

/// The state of an attempt. `Succeeded`, `Failed`, `Killed` and `Lost` are terminal: an attempt never leaves
/// them, and a restart is a new attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum InstanceState {
    /// The attempt is waiting for a worker, for its backoff to end, or for permission to replace a lost
    /// attempt.
    Pending,
    /// A worker has been chosen. The start request is sent once that choice is durable.
    Starting,
    /// The worker has confirmed that the task is running.
    Running,
    /// The worker is being asked to stop the task.
    Stopping,
    /// The task finished on its own and succeeded.
    Succeeded,
    /// The task failed, or the worker refused to start it.
    Failed,
    /// The task was stopped.
    Killed,
    /// The task is presumed to have ended with an unknown outcome, because its worker is lost or has
    /// restarted.
    Lost,
    /// The task may or may not be running: its start request got no response, its worker is unreachable, or
    /// its supervisor has changed. A listing of the worker's tasks resolves this state. If no listing
    /// arrives, the job's policy for lost workers applies.
    Unknown,
}

impl InstanceState {
    /// Returns whether the attempt has ended permanently.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Killed | Self::Lost)
    }

    /// Returns whether the attempt's task is running or may be running.
    #[must_use]
    pub fn is_live(self) -> bool {
        !self.is_terminal() && self != Self::Pending
    }

    /// Returns whether the transition from this state to `next` is legal.
    #[must_use]
    pub fn may_become(self, next: Self) -> bool {
        match self {
            Self::Pending => matches!(next, Self::Starting | Self::Killed),
            Self::Starting => matches!(next, Self::Running | Self::Unknown) || next.is_terminal(),
            Self::Running => matches!(next, Self::Stopping | Self::Unknown) || next.is_terminal(),
            Self::Stopping => next == Self::Unknown || next.is_terminal(),
            Self::Unknown => next == Self::Running || next.is_terminal(),
            Self::Succeeded | Self::Failed | Self::Killed | Self::Lost => false,
        }
    }
}

impl fmt::Display for InstanceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Killed => "killed",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        })
    }
}
