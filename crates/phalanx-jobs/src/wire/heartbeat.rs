//! The liveness messages of a session: the owner sends heartbeats, and the worker reports its state.

use phalanx_base::{Fence, Labels, NodeStatus, RosterVersion, Usage};
use serde::{Deserialize, Serialize};

use super::Standby;

/// The owner's heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beat {
    /// The fencing token under which the sender owns the worker.
    pub fence: Fence,
    /// The owner's roster version.
    pub roster: RosterVersion,
    /// The worker's standby control nodes, if they have changed.
    pub standbys: Option<Vec<Standby>>,
}

/// The worker's heartbeat and report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The fencing token of this session.
    pub fence: Fence,
    /// The worker's state.
    pub status: NodeStatus,
    /// The number of tasks running on the worker.
    pub tasks: u32,
    /// The worker's labels, if they have changed.
    pub labels: Option<Labels>,
}

/// A worker's report of its resource usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gauge {
    /// The fencing token of this session.
    pub fence: Fence,
    /// The worker's current resource usage.
    pub usage: Usage,
}
