//! The summary that each control node sends to the others whenever it changes.

use serde::{Deserialize, Serialize};

use super::group::{Group, GroupId, Position, RaftId};
use super::history::History;

/// A control node's report about its replica. No field changes with ordinary writes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) zone: String,
    /// Whether the node's storage survives a restart.
    pub(crate) is_durable: bool,
    pub(crate) storage: StorageState,
    /// The group that the node belongs to, or has detached from.
    pub(crate) group: Option<Group>,
    /// The node's ID in the group, or `None` if it has detached.
    pub(crate) raft_id: Option<RaftId>,
    pub(crate) standing: Standing,
    pub(crate) is_stopping: bool,
    /// Whether a write is waiting for the first group to be formed.
    pub(crate) wants_group: bool,
    #[serde(skip)]
    pub(crate) extra: Extra,
}

/// The part of an announcement that nodes of 0.1.13 neither send nor receive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Extra {
    /// The history of the node's replica, if that belongs to the announced group.
    pub(crate) history: History,
    /// An index in the last epoch that the node has applied, unless it follows no log. The index is brought up to
    /// date only if that reveals a fork.
    pub(crate) applied: Option<u64>,
    pub(crate) is_sole_voter: bool,
    /// Whether the node would wait for a group after losing its disk.
    pub(crate) is_strict_node: bool,
    /// The size of the state that the node can hold, while its disk is full.
    pub(crate) cap: Option<u64>,
}

/// The condition of a node's storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum StorageState {
    Healthy,
    /// The node knows its group, but cannot write.
    Failing,
    /// The node cannot read its file, so it may hold the state of any group.
    Unreadable,
    /// Like `Unreadable`, but permanent.
    Damaged,
}

/// A node's relation to the leader of its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Standing {
    /// The node is the leader, and is in contact with a majority of the voters.
    Leading,
    /// The node is in contact with such a leader.
    Following,
    Leaderless {
        /// The end of the node's log, or `None` if the node has not received the group's state.
        position: Option<Position>,
        is_voter: bool,
    },
}

impl Announcement {
    /// Returns the announcement of a healthy node without a group.
    pub(crate) fn blank(zone: String, is_durable: bool, is_strict_node: bool) -> Self {
        Self {
            zone,
            is_durable,
            storage: StorageState::Healthy,
            group: None,
            raft_id: None,
            standing: Standing::Leaderless { position: None, is_voter: false },
            is_stopping: false,
            wants_group: false,
            extra: Extra { is_strict_node, ..Extra::default() },
        }
    }

    pub(crate) fn group_id(&self) -> Option<GroupId> {
        self.group.as_ref().map(|group| group.id)
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.storage == StorageState::Healthy
    }
}
