//! The messages with which a control node claims a worker, and with which either side ends the ownership.

use bytes::Bytes;
use phalanx_base::{AddressList, Fence, Labels, NodeId, NodeStatus, RosterVersion};
use serde::{Deserialize, Serialize};

use super::{ClassId, Instance, TaskId};

/// A control node's request to become a worker's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The sender's roster version.
    pub roster: RosterVersion,
    /// The highest fencing token of this worker that the sender has seen.
    pub last_fence: Fence,
    /// The worker's current owner, if the worker named one and the sender considers it down.
    pub sees_down: Option<NodeId>,
    /// An encoded [`HandoverToken`](super::HandoverToken), which shows that the current owner has handed the
    /// worker over.
    pub handover_token: Option<Bytes>,
    /// The control nodes to dial if the sender fails, in order of preference.
    pub standbys: Vec<Standby>,
}

/// The name and addresses of a control node that a worker can dial: its owner or a standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The control node's name.
    pub node: NodeId,
    /// The control node's addresses.
    pub addresses: AddressList,
}

/// A worker's response to [`Attach`], with which it accepts the control node as its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attached {
    /// The fencing token that the worker has issued to its new owner.
    pub fence: Fence,
    /// The worker's state.
    pub status: NodeStatus,
    /// The worker's labels.
    pub labels: Labels,
    /// The job classes that the worker has handlers for.
    pub classes: Vec<ClassId>,
    /// The number of `TaskSnapshot` messages that follow.
    pub tasks: u32,
}

/// The state of one task's event log, which a worker sends to its new owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSnapshot {
    /// The fencing token that the worker issued to its new owner.
    pub fence: Fence,
    /// The task that the log belongs to.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// The sequence number up to which the task's events have been acknowledged.
    pub acked: u64,
    /// The event handler's state as of `acked`, if the acknowledgement included it.
    pub checkpoint: Option<Bytes>,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<Instance>,
}

/// A worker's refusal of a claim because it has another live owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nack {
    /// The worker's current owner.
    pub present: NodeId,
    /// The current owner's fencing token.
    pub fence: Fence,
}

/// A message that directs a worker to another control node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// The name and addresses of the worker's owner.
    pub owner: Standby,
    /// The sender's roster version.
    pub roster: RosterVersion,
}

/// An owner's message that it gives up a worker without a handover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The fencing token under which the sender owns the worker.
    pub fence: Fence,
    /// The control node that should host the worker now.
    pub owner: Standby,
}

/// A message from a worker that tells its former owner that the worker has accepted a new owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandDown {
    /// The fencing token under which the former owner hosted the worker. It is no longer current.
    pub fence: Fence,
}

/// A worker's report that it has no owner, because it cannot reach the control node that it was redirected
/// to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stranded {
    /// The owner that the worker cannot reach.
    pub owner: NodeId,
}
