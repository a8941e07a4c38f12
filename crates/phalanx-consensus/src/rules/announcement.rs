//! The summary that each control node sends to the others whenever it changes.

use serde::{Deserialize, Serialize};

use super::group::{Group, GroupId, Position, RaftId};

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
    pub(crate) fn group_id(&self) -> Option<GroupId> {
        self.group.as_ref().map(|group| group.id)
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.storage == StorageState::Healthy
    }
}
