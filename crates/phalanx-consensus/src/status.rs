//! A control node's view of the replication of the cluster state.

use std::time::Duration;

use phalanx_base::NodeId;

use crate::error::{Obstacle, StateError};

/// The way in which the cluster state is replicated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateMode {
    /// Nothing has been written, and the cluster has fewer than three durable control nodes.
    #[default]
    Unformed,
    /// One node orders all writes, and another takes over if it fails. A network partition can fork the state.
    SingleVoter,
    /// A majority of the voters commits each write. The state is linearizable.
    Quorum,
}

/// A control node's view of the replication of the cluster state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateStatus {
    /// The way in which the state is replicated.
    pub mode: StateMode,
    /// The leader, if this node is in contact with one that has a quorum.
    pub leader: Option<NodeId>,
    /// The voters and learners, sorted by name. Empty while this node is joining a group.
    pub members: Vec<StateMember>,
    /// The revision of this node's replica.
    pub revision: u64,
    /// The size of all keys and values, as counted toward the quota.
    pub bytes: u64,
    /// The quota in bytes that applies while this node is the leader. Full disks lower it.
    pub quota: u64,
    /// The number of values that lost a conflict when two groups merged, and are kept for an operator to review.
    pub conflicts: u64,
    /// The reason why this node cannot use its replica, if it cannot.
    pub storage_error: Option<String>,
    /// The live control nodes that cannot use their replicas, including this one.
    pub failing: Vec<NodeId>,
    /// The live control nodes that have another state, which only an operator can merge or discard.
    pub rivals: Vec<NodeId>,
    /// Whether the cluster is strict: no node creates, takes over, shrinks or merges the state by itself.
    pub is_strict: bool,
    /// Whether all control nodes are upgraded, so that forks are detected.
    #[doc(hidden)]
    pub has_epochs: bool,
    /// The live control nodes whose replicas have forked from this node's.
    #[doc(hidden)]
    pub forked: Vec<NodeId>,
    /// The live control nodes that are too old for epochs. Once the group has epochs, they are refused.
    #[doc(hidden)]
    pub outdated: Vec<NodeId>,
    /// The live control nodes that would not wait for a group after losing their disks.
    #[doc(hidden)]
    pub lenient: Vec<NodeId>,
    /// The reason why this node serves no reads and writes, even if it has a leader.
    #[doc(hidden)]
    pub obstacle: Option<Obstacle>,
    /// Whether this node has started without a replica, and has yet to get the vote that is due to it.
    #[doc(hidden)]
    pub awaits_vote: bool,
    /// The round-trip time to a majority of the voters when it was last measured, if it is long.
    #[doc(hidden)]
    pub round_trip: Option<Duration>,
}

/// A control node that has a replica of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateMember {
    /// The node's name.
    pub node: NodeId,
    /// Whether the node is a voter. Otherwise it is a learner, which does not count toward a quorum.
    pub is_voter: bool,
    /// Whether the node is alive, and still has the replica with which it joined.
    pub is_reachable: bool,
    /// The number of log entries that the node lacks, if the leader has reported it.
    pub lag: Option<u64>,
    pub(crate) id: u64,
}

impl StateStatus {
    pub(crate) fn no_quorum(&self) -> StateError {
        StateError::NoQuorum { unreachable: self.unreachable_voters(), obstacle: self.obstacle }
    }

    /// Returns the voters that this node cannot reach.
    #[must_use]
    pub fn unreachable_voters(&self) -> Vec<NodeId> {
        let unreachable = self.members.iter().filter(|member| member.is_voter && !member.is_reachable);
        unreachable.map(|member| member.node.clone()).collect()
    }
}
