//! The identity and history of a Raft group, which decide what happens when two groups meet.
//!
//! A *rival* is another Raft group in the same cluster, whose state only an operator may merge or discard.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// The length limit of each list of earlier groups. Forgetting an ancestor makes a merge import more objects
/// than necessary. Forgetting a replaced group makes it a rival, which an operator must resolve.
const HISTORY_MAX: usize = 32;

/// The random ID of a Raft group.
pub(crate) type GroupId = u64;

/// The random ID of a member of one group. A node draws a new ID whenever it starts with an empty log.
pub(crate) type RaftId = u64;

/// The ID of a log entry. Of two logs of one group, the one whose last position is greater is more advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) leader: RaftId,
    pub(crate) index: u64,
}

/// The description of a Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    /// When the first group in this line of succession was formed, in milliseconds since the Unix epoch.
    pub(crate) formed_ms: u64,
    /// The number of takeovers and recoveries since then.
    pub(crate) successions: u32,
    /// Whether the group is in quorum mode, which it never leaves.
    pub(crate) is_quorum: bool,
    /// The groups from which this state descends, oldest first, each with the last revision that it is known
    /// to share with this state. The list includes the group itself in a replica that has detached from it.
    pub(crate) ancestors: Vec<(GroupId, u64)>,
    /// The groups that an operator has recovered from, or has decided against. Their state is discarded.
    pub(crate) replaced: Vec<GroupId>,
    /// The quorum groups that an operator has chosen to merge into this one. Their state is imported.
    pub(crate) absorbed: Vec<GroupId>,
    /// Whether the group is strict, which implies quorum mode. The flag is stored and sent with the history.
    #[serde(skip)]
    pub(crate) is_strict: bool,
}

impl Group {
    /// Returns a new single-voter group without a history.
    pub(crate) fn new(id: GroupId, formed_ms: u64) -> Self {
        Self { id, formed_ms, ..Self::default() }
    }

    /// Returns the group that continues from a detached replica of this one.
    pub(crate) fn successor(&self, id: GroupId) -> Self {
        Self { id, successions: self.successions.saturating_add(1), ..self.clone() }
    }

    /// Makes this group the replacement of a quorum group that has lost its majority.
    pub(crate) fn replace(&mut self, lost: &Self) {
        self.is_quorum = true;
        for id in lost.replaced.iter().chain([&lost.id]) {
            remember(&mut self.replaced, *id);
        }
    }

    /// Records an operator's decision to merge the state of another Raft group, `rival`, into this group.
    pub(crate) fn absorb(&mut self, rival: GroupId) {
        remember(&mut self.absorbed, rival);
    }

    /// Records an operator's decision to discard a rival's state.
    pub(crate) fn discard(&mut self, rival: GroupId) {
        remember(&mut self.replaced, rival);
    }

    /// Records that a replica stops following this group's log after `revision`.
    pub(crate) fn detach(&mut self, revision: u64) {
        if self.ancestors.iter().all(|(id, _)| *id != self.id) {
            remember(&mut self.ancestors, (self.id, revision));
        }
    }

    /// Returns the group from which this one took over.
    pub(crate) fn parent(&self) -> Option<GroupId> {
        self.ancestors.iter().rev().map(|(id, _)| *id).find(|id| *id != self.id)
    }

    /// Returns whether the members of `other` must leave it and join this group.
    pub(crate) fn beats(&self, other: &Self) -> bool {
        match (self.supersedes(other), other.supersedes(self)) {
            _ if self.id == other.id => false,
            (true, false) => true,
            (false, true) => false,
            (false, false) if self.is_quorum && other.is_quorum => false,
            (false, false) if self.is_strict || other.is_strict => false,
            _ => self.rank() > other.rank(),
        }
    }

    /// Returns whether both groups go on separately until an operator chooses one.
    pub(crate) fn is_rival_of(&self, other: &Self) -> bool {
        self.id != other.id && !self.beats(other) && !other.beats(self)
    }

    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        self.replaced.contains(&other.id) || self.absorbed.contains(&other.id)
    }

    /// Orders groups by mode, then by age. Within one line of succession the successor wins, because it is
    /// the group in use.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        (self.is_quorum, Reverse(self.formed_ms), self.successions, self.id)
    }

    /// Returns whether a detached replica of this group imports its objects when it joins `winner`.
    ///
    /// `winner` need not list this group as absorbed: the group that absorbed it may itself have been
    /// absorbed or replaced before it sent this node a snapshot. A quorum group already has all of its own
    /// writes.
    pub(crate) fn imports_into(&self, winner: &Self) -> bool {
        !winner.replaced.contains(&self.id) && (!self.is_quorum || self.id != winner.id)
    }

    /// Returns the last revision that both states have in common, or 0 if they are unrelated.
    pub(crate) fn shared_revision(&self, other: &Self) -> u64 {
        let ids = self.ancestors.iter().map(|(id, _)| *id).chain([self.id]);
        ids.filter_map(|id| Some(self.inherited(id)?.min(other.inherited(id)?))).max().unwrap_or(0)
    }

    /// Returns the last revision of group `id` that this state contains.
    fn inherited(&self, id: GroupId) -> Option<u64> {
        let ancestor = self.ancestors.iter().find(|(ancestor, _)| *ancestor == id);
        ancestor.map(|(_, revision)| *revision).or((id == self.id).then_some(u64::MAX))
    }
}

fn remember<T: PartialEq>(history: &mut Vec<T>, item: T) {
    if !history.contains(&item) {
        history.push(item);
        history.drain(..history.len().saturating_sub(HISTORY_MAX));
    }
}
