//! Limits the state and the log to what the nodes' disks can hold.

use phalanx_base::sorted::SharedSort;

use super::Driver;

/// The size of a node's log between two compactions, unless its disk is small or full.
pub const LOG_BYTES: u64 = 64 << 20;

/// The replica's share of its node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Allowance {
    /// The limit on the size of the state that this node enforces while it leads.
    pub quota: u64,
    /// The log keeps between one and two times this many bytes, however few entries that is.
    pub log_bytes: u64,
    /// The disk space that acknowledged writes may still need. Beyond it, they are moved from the WAL to the database.
    pub checkpoint_bytes: u64,
    /// While the disk is full, the size of the state that fits into the space which the replica already occupies.
    pub cap: Option<u64>,
}

impl Allowance {
    pub(super) fn new(quota: u64) -> Self {
        Self { quota, log_bytes: LOG_BYTES, checkpoint_bytes: u64::MAX, cap: None }
    }
}

impl Driver {
    /// Returns this node's quota, or less if a commit needs a node whose disk is full.
    pub(super) fn quota(&self) -> u64 {
        let (own, members) = (&self.own.announcement, &self.progress.members);
        // Without a quorum, any member can take over from a full one.
        let is_quorum = own.group.as_ref().is_some_and(|group| group.is_quorum);
        let needed = members.voters.first().filter(|_| is_quorum).map_or(1, |voters| voters.len() / 2 + 1);
        let nodes = self.peers.live().map(|(_, node)| node).chain([own]).filter(|node| {
            let counts = node.raft_id.is_some_and(|id| !is_quorum || members.is_voter(id));
            counts && node.is_healthy() && node.group_id() == own.group_id()
        });
        let mut caps = Vec::from_iter(nodes.map(|node| node.extra.cap.unwrap_or(u64::MAX)));
        caps.shared_sort();
        caps.into_iter().rev().take(needed).fold(self.shared.allowance().quota, u64::min)
    }
}
