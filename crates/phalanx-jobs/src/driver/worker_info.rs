//! A control node's summary of each worker that it knows.

use phalanx_base::{Fence, NodeId, NodeStatus};

/// A summary of one worker that this node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerInfo {
    /// The worker's name.
    pub worker: NodeId,
    /// The worker's current status.
    pub status: NodeStatus,
    /// The fencing token under which this node hosts the worker's proxy, or `None` if it does not host it.
    pub hosted: Option<Fence>,
}
