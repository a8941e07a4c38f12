//! The errors of reads, writes and recovery.

use phalanx_base::NodeId;

use crate::compat::{NO_LEADER, NO_QUORUM, NO_STATE, RIVALS, TOO_FEW_VOTERS, UNKNOWN};

/// An error reading or changing the cluster state. Nothing has changed, unless it is [`Unknown`](Self::Unknown).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// A condition of the transaction does not hold.
    #[error("the key {key:?} has changed; read it again and retry")]
    #[non_exhaustive]
    ConditionFailed {
        /// The key of the first condition that failed.
        key: String,
    },
    /// The transaction requires a lock that has expired or was released.
    #[error("the lock {name:?} is no longer held")]
    #[non_exhaustive]
    LockLost {
        /// The lock's name.
        name: String,
    },
    /// No leader with a majority of the voters was reachable.
    #[error("{}", obstacle.map_or_else(|| no_quorum(unreachable), |obstacle| obstacle.to_string()))]
    #[non_exhaustive]
    NoQuorum {
        /// The voters that this node cannot reach. Empty if it does not know of any.
        unreachable: Vec<NodeId>,
        #[doc(hidden)]
        obstacle: Option<Obstacle>,
    },
    /// The leader was lost before it confirmed the transaction, which may or may not take effect. It cannot take
    /// effect after a later transaction that this node has committed.
    #[error("{UNKNOWN}")]
    Unknown,
    /// A key or the transaction exceeds its size limit.
    #[error("the {what} has {bytes} bytes, and the limit is {bytes_max}")]
    #[non_exhaustive]
    TooLarge {
        /// `key` or `transaction`.
        what: &'static str,
        /// The size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The transaction would grow the state beyond its quota.
    #[error(
        "the cluster state has reached its quota of {quota} bytes; delete keys that are no longer needed, \
         or free space if the control nodes' disks are full"
    )]
    #[non_exhaustive]
    QuotaExceeded {
        /// The quota in bytes.
        quota: u64,
    },
    /// This node cannot read or write its replica. Other control nodes may still work.
    #[error("this node cannot use its replica of the cluster state: {0}")]
    Storage(String),
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

/// The failures of the cluster state that have their own exit code, HTTP status or audit result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateFault {
    /// Nothing has changed.
    NoQuorum,
    /// The change may have taken effect.
    Unknown,
}

impl StateError {
    #[doc(hidden)]
    #[must_use]
    pub fn state_fault(&self) -> Option<StateFault> {
        match self {
            Self::NoQuorum { .. } => Some(StateFault::NoQuorum),
            Self::Unknown => Some(StateFault::Unknown),
            _ => None,
        }
    }
}

fn no_quorum(unreachable: &[NodeId]) -> String {
    let names: Vec<&str> = unreachable.iter().map(NodeId::as_str).collect();
    match names.as_slice() {
        [] => format!("{NO_LEADER}; retry, and see `phalanx status` if this persists"),
        names => format!(
            "{NO_QUORUM}, because these voters are unreachable: {}; bring them back, or \
             run `phalanx recover` if they are lost for good",
            names.join(", ")
        ),
    }
}

/// The reason why a node of a strict cluster serves no reads and writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Obstacle {
    /// The node has no replica.
    #[error(
        "{NO_STATE} to copy it from another one; if all copies are lost, run \
         `phalanx snapshot restore`, or `phalanx state create` for an empty cluster"
    )]
    NoState,
    /// The node's group has a rival, and fewer than three voters.
    #[error(
        "{RIVALS}; run `phalanx state keep` or `phalanx state \
         merge` on a node that has the right one"
    )]
    Rivals,
    /// A new group does not have three voters yet, or the only voter has no disk.
    #[error("{TOO_FEW_VOTERS} with data directories to become voters; start them")]
    TooFewVoters,
}

/// The reason why a group was not created, made strict or chosen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// This node has state, or cannot read its file.
    #[error(
        "the control node {0} already has cluster state, or has joined a group that has; see `phalanx state`"
    )]
    HasState(NodeId),
    /// This node would be a voter without a disk.
    #[error("the voters of a strict cluster need data directories, and {0} has none")]
    NotDurable(NodeId),
    /// A node that the command depends on did not respond.
    #[error("a control node did not respond; start it or remove it, and retry")]
    Unreachable,
    /// The group has no epochs.
    #[error(
        "some control nodes are not running, or have version 0.1.13 or earlier; start, upgrade or remove them"
    )]
    NoEpochs,
    /// The command was not committed.
    #[error(transparent)]
    State(#[from] StateError),
}

/// The reason why the cluster state was not recovered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// No reachable control node has any cluster state.
    #[error("no reachable control node has cluster state, so there is nothing to recover")]
    NoState,
    /// The named node is in contact with a leader.
    #[error("the cluster state needs no recovery: {0} is in contact with a leader")]
    HasLeader(NodeId),
    /// A majority of the voters is alive, and has not had time to elect a leader.
    #[error(
        "the cluster state needs no recovery: a majority of the voters is alive and is electing a leader"
    )]
    Electing,
    /// A control node did not respond, or its storage failed.
    #[error("a live control node did not respond, or cannot use its disk; see `phalanx status`, and retry")]
    Unavailable,
}
