//! Node roles and worker states.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The role of a node in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A node that hosts worker proxies, gossips with the other control nodes, and can also run tasks.
    Control,
    /// A node that runs jobs.
    Worker,
    /// A client that queries and manages the cluster through its control nodes. An operator is not a cluster
    /// member and runs no tasks.
    Operator,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Control => "control",
            Role::Worker => "worker",
            Role::Operator => "operator",
        })
    }
}

/// The state of a worker as the cluster sees it.
///
/// Requests run in `Ready`, `Standby`, `Stopping` and `Stopped`; new tasks only in `Ready`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeStatus {
    /// The worker's application has started and is registering its job classes.
    Launching,
    /// The worker is connecting to its owner.
    Connecting,
    /// The worker accepts requests and tasks.
    Ready,
    /// The worker accepts requests but no new tasks.
    Standby,
    /// The worker has asked all its tasks to stop and is waiting for them.
    Stopping,
    /// The worker has stopped all its tasks.
    Stopped,
    /// The link to the worker is lost.
    NotConnected,
}

impl NodeStatus {
    /// Returns whether a worker in this state runs requests.
    #[must_use]
    pub fn runs_requests(self) -> bool {
        matches!(self, Self::Ready | Self::Standby | Self::Stopping | Self::Stopped)
    }

    /// Returns whether a worker in this state accepts new tasks.
    #[must_use]
    pub fn takes_tasks(self) -> bool {
        self == Self::Ready
    }
}

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Launching => "launching",
            Self::Connecting => "connecting",
            Self::Ready => "ready",
            Self::Standby => "standby",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::NotConnected => "not connected",
        })
    }
}
