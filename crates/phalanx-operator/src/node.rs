//! The protocol types for node lists and node details.

use phalanx::{Fence, Generation, Labels, NodeId, NodeStatus, Usage};
use serde::{Deserialize, Serialize};

use crate::Member;

/// The worker list of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Nodes {
    /// The workers that a control node hosts, sorted by name.
    pub nodes: Vec<Node>,
    /// The control nodes that did not respond. The workers that they host are absent from the list.
    pub silent: Vec<NodeId>,
}

/// A worker, as reported by the control node that hosts it. Every control node also has a built-in worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The worker's name.
    pub node: NodeId,
    /// The worker's current generation, which changes with each restart.
    pub generation: Generation,
    /// The control node that hosts the worker.
    pub owner: NodeId,
    /// The fencing token that the worker issued to the control node that hosts it.
    pub fence: Fence,
    /// The worker's status.
    pub status: NodeStatus,
    /// The number of running tasks that the worker last reported.
    pub tasks: u32,
    /// The worker's labels.
    pub labels: Labels,
    /// The job classes that the worker runs, as `name/version`.
    pub classes: Vec<String>,
    /// The resource usage that the worker last reported.
    pub usage: Usage,
}

/// The details of one worker or control node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDetails {
    /// The node's name.
    pub node: NodeId,
    /// The node's worker record, or `None` if no control node hosts it.
    pub worker: Option<Node>,
    /// The node's membership record, if it is a control node.
    pub member: Option<Member>,
    /// The node's last known status, if it is a worker that no control node hosts any longer and the queried
    /// control node remembers it.
    pub lost: Option<NodeStatus>,
    /// The node's running tasks, limited to the first 256.
    pub tasks: Vec<Task>,
    /// The error from querying the node for its tasks, if that failed.
    pub error: Option<String>,
    /// The node's Phalanx version, if it responded.
    pub version: Option<String>,
}

/// A running task in a node's details.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The task's ID.
    pub task: String,
    /// The task's job class, as `name/version`.
    pub class: String,
}
