//! The protocol types for a node's status. They are separate from the library's types, so that they stay
//! stable across versions.

use std::net::SocketAddr;

use phalanx::{Address, Boot, NodeId, NodeStatus};
use serde::{Deserialize, Serialize};

/// A node's status, including its view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The name of the cluster.
    pub cluster: String,
    /// The node's name and generation.
    pub node: Boot,
    /// The network address that the node listens on.
    pub listen: SocketAddr,
    /// The node's Phalanx version.
    pub version: String,
    /// Whether the node is ready to serve.
    pub ready: bool,
    /// A human-readable description of the node's state. If it is not ready, this has the reason and the
    /// remedy.
    pub explanation: String,
    /// The status that is specific to the node's role.
    pub part: Part,
}

/// The role-specific part of a node's [`Status`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// The status of a control node.
    Control(ControlStatus),
    /// The status of a worker.
    Worker(WorkerStatus),
}

/// A control node's view of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlStatus {
    /// The cluster's unique ID, which all its nodes share.
    pub cluster_id: String,
    /// Whether the expected number of control nodes has joined.
    pub formation: Formation,
    /// Whether the node can reach more than half of the control nodes.
    pub majority: bool,
    /// All control nodes that this node knows, including itself, sorted by name.
    pub members: Vec<Member>,
    /// The number of workers that the node hosts, including its built-in worker.
    pub hosted: u32,
    /// The latest result of each discovery strategy, in configuration order.
    pub discovery: Vec<StrategyStatus>,
    /// The socket addresses that the node dials, limited to the first 256.
    pub sockets: Vec<SocketStatus>,
}

/// A worker's own status, and its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// The worker's current status, such as ready or standby.
    pub status: NodeStatus,
    /// The control node that hosts the worker, if any.
    pub owner: Option<NodeId>,
}

/// The progress of a cluster's formation, as one control node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Formation {
    /// The node is waiting for more control nodes.
    Forming {
        /// The number of control nodes that the node sees, including itself.
        seen: u32,
        /// The number of control nodes that the node expects.
        expected: u32,
    },
    /// The cluster has formed. It stays formed even if control nodes fail later.
    Formed,
    /// Too few control nodes joined before the timeout.
    GaveUp {
        /// The number of control nodes that the node sees, including itself.
        seen: u32,
        /// The number of control nodes that the node expected.
        expected: u32,
    },
}

/// A control node's membership record, as another control node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's name and latest known generation.
    pub node: Boot,
    /// Whether the member is reachable.
    pub liveness: Liveness,
    /// The member's lifecycle state, or `None` if it is not in the roster.
    pub state: Option<MemberState>,
    /// The member's advertised addresses, the preferred one first.
    pub addresses: Vec<Address>,
    /// The member's relative share of the workers.
    pub weight: u16,
    /// The member's failure zone, or empty if it has none.
    pub zone: String,
}

/// The failure detector's verdict on a control node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Liveness {
    /// The control node is responding.
    Alive,
    /// The control node has recently failed to respond, but still counts as alive.
    Suspect,
    /// The control node has been unreachable for so long that it is considered failed.
    Down,
    /// The control node left the cluster gracefully.
    Left,
}

/// The lifecycle state of a control node in the roster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// The control node is joining, and owns no ring partitions yet.
    Joining,
    /// The control node owns its share of the ring partitions, which determine the workers that it hosts.
    Active,
    /// The control node is handing over its workers.
    Draining,
    /// The control node has left, or was down for too long.
    Gone,
}

/// The latest result of one discovery strategy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrategyStatus {
    /// The name of the strategy.
    pub name: String,
    /// The number of socket addresses that the strategy found.
    pub found: u32,
    /// The strategy's latest error, if it failed.
    pub error: Option<String>,
}

/// The state of a socket address that a control node dials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketStatus {
    /// The address that is dialed.
    pub socket: SocketAddr,
    /// The node that last responded at the address, if any.
    pub node: Option<NodeId>,
    /// The error of the last dial, if it failed.
    pub error: Option<String>,
}

impl Liveness {
    /// Returns the liveness as a lowercase keyword, such as `suspect`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        }
    }
}

impl MemberState {
    /// Returns the state as a lowercase keyword, such as `draining`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Gone => "gone",
        }
    }
}
