//! The errors of reads, writes and recovery.

use phalanx_base::NodeId;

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
    #[error("{}", no_quorum(unreachable))]
    #[non_exhaustive]
    NoQuorum {
        /// The voters that this node cannot reach. Empty if it does not know of any.
        unreachable: Vec<NodeId>,
    },
    /// The leader was lost before it confirmed the transaction, which may or may not take effect. It cannot take
    /// effect after a later transaction that this node has committed.
    #[error(
        "contact with the leader was lost before it confirmed the change; check whether the change took effect"
    )]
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
        "the cluster state has reached its quota of {quota} bytes; delete keys that are no longer needed"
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

fn no_quorum(unreachable: &[NodeId]) -> String {
    let names: Vec<&str> = unreachable.iter().map(NodeId::as_str).collect();
    match names.as_slice() {
        [] => "the cluster state has no leader; retry, and see `phalanx status` if this persists".to_owned(),
        names => format!(
            "the cluster state has no quorum, because these voters are unreachable: {}; bring them back, or \
             run `phalanx recover` if they are lost for good",
            names.join(", ")
        ),
    }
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
