//! The epochs of a replica, which show whether two replicas have the same history.
//!
//! Raft identifies an entry by its term, leader and index. A node whose disk was restored repeats those for other
//! entries. So each leader commits a random number before anything else, and an epoch's ID is a hash of that number
//! and of all earlier epochs. Two logs that have the same epoch at an index are equal up to that index.

use serde::{Deserialize, Serialize};

use super::group::{Position, RaftId};
use super::lifecycle::QUORUM_NODES;
use crate::command::encode;

/// The number of epochs that a replica lists. An election adds two.
const EPOCHS_MAX: usize = 512;

/// Consecutive log entries of one leader, with one number of voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Epoch {
    pub(crate) id: u64,
    /// The first entry. Index 0 starts the log of a new group.
    pub(crate) first: Position,
    /// The revision of the map before that entry, once the entry is applied.
    pub(crate) revision: u64,
    pub(crate) voters: usize,
    /// Whether the ID depends on a random number of this leader's term.
    pub(crate) is_unique: bool,
}

/// A log entry that may start an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Boundary {
    /// The blank entry of a new leader.
    Election,
    /// A leader's random number. The first one enables epochs.
    Nonce { nonce: u64, voters: usize },
    /// A membership with this number of voters.
    Voters(usize),
}

/// The epochs of a replica, and the settings that need them. Empty until every control node is upgraded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct History {
    /// The latest epochs, oldest first. They continue through takeovers and recoveries.
    pub(crate) epochs: Vec<Epoch>,
    /// The ID of the very first epoch, and the number of epochs that are no longer listed.
    pub(crate) origin: u64,
    pub(crate) forgotten: u64,
    pub(crate) is_strict: bool,
    /// Whether the group formed without a command, and has never had three voters.
    pub(crate) awaits_voters: bool,
    /// When an operator last chose this history, in milliseconds since the Unix epoch.
    pub(crate) decided_ms: u64,
    /// The voters that an operator has removed, until they are no longer learners either.
    pub(crate) removed: Vec<RaftId>,
    /// The log index of the last comparison of the replicas, and the hash of this one's map at that index.
    pub(crate) compared: Option<(u64, u64)>,
    /// Whether this replica has left its group because of a fork.
    pub(crate) has_seceded: bool,
}

/// The epochs of a log up to the index `end`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Outline {
    pub(crate) epochs: Vec<Epoch>,
    pub(crate) end: u64,
    /// Whether all epochs but the last were omitted, because the recipient has acknowledged them.
    pub(crate) is_abridged: bool,
}

/// The handling of a Raft message, given the sender's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Accept,
    /// The sender lacks an entry that the recipient has committed.
    Refuse,
    /// Raft would mistake uncommitted entries of the recipient for the sender's, so the recipient needs a new log.
    Rejoin,
}

pub(crate) fn hash(value: &impl Serialize) -> u64 {
    let hash = blake3::hash(&encode(value));
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// Returns the epochs of the latest group.
pub(crate) fn current(epochs: &[Epoch]) -> &[Epoch] {
    &epochs[epochs.iter().rposition(|epoch| epoch.first.index == 0).unwrap_or(0)..]
}

/// Returns the epoch of a log index, among those of one group.
pub(crate) fn epoch_at(epochs: &[Epoch], index: u64) -> Option<&Epoch> {
    epochs[..epochs.partition_point(|epoch| epoch.first.index <= index)].last()
}

/// Returns the indexes up to `end` at which one of two logs starts an epoch and the other has a different one.
pub(crate) fn differences<'a>(
    one: &'a [Epoch],
    other: &'a [Epoch],
    end: u64,
) -> impl Iterator<Item = (u64, &'a Epoch, &'a Epoch)> {
    let starts = one.iter().chain(other).map(|epoch| epoch.first.index).filter(move |index| *index <= end);
    let pairs = starts.filter_map(|index| Some((index, epoch_at(one, index)?, epoch_at(other, index)?)));
    pairs.filter(|(_, one, other)| one.id != other.id)
}

impl History {
    pub(crate) fn has_epochs(&self) -> bool {
        !self.epochs.is_empty()
    }

    /// Returns the number of voters in the last epoch.
    pub(crate) fn voters(&self) -> usize {
        self.epochs.last().map_or(0, |epoch| epoch.voters)
    }

    /// Starts an epoch at the entry `first`, if that entry calls for one.
    pub(crate) fn push(&mut self, first: Position, boundary: Boundary, revision: u64) {
        let last = self.epochs.last();
        let (nonce, voters, is_unique) = match (boundary, last) {
            (Boundary::Nonce { nonce, voters }, _) => (nonce, voters, true),
            (Boundary::Election, Some(last)) => (0, last.voters, false),
            (Boundary::Voters(voters), Some(last)) if voters != last.voters => (0, voters, last.is_unique),
            _ => return,
        };
        let id = hash(&(last.map(|last| last.id), first, nonce, voters));
        if last.is_none() {
            self.origin = id;
        }
        self.awaits_voters &= voters < QUORUM_NODES;
        self.epochs.push(Epoch { id, first, revision, voters, is_unique });
        self.forgotten += self.epochs.drain(..self.epochs.len().saturating_sub(EPOCHS_MAX)).len() as u64;
    }

    /// Records that an operator has chosen this history, so that workers and logins accept it.
    pub(crate) fn decide(&mut self, unix_ms: u64) {
        if self.has_epochs() {
            self.decided_ms = unix_ms.max(self.decided_ms + 1);
        }
    }

    /// Returns whether `leader` has yet to commit its random number in `term`.
    pub(crate) fn lacks_nonce(&self, term: u64, leader: RaftId) -> bool {
        self.epochs
            .last()
            .is_some_and(|last| !last.is_unique || (last.first.term, last.first.leader) != (term, leader))
    }

    /// Returns the revision up to which two histories have the same epochs, or `None` if one has no epochs.
    pub(crate) fn shared_revision(&self, other: &Self) -> Option<u64> {
        let after =
            |history: &Self, at: usize| history.epochs.get(at + 1).map_or(u64::MAX, |next| next.revision);
        let shared = self.epochs.iter().enumerate().rev().find_map(|(own, epoch)| {
            let theirs = other.epochs.iter().rposition(|theirs| theirs.id == epoch.id)?;
            Some(after(self, own).min(after(other, theirs)))
        });
        (self.has_epochs() && other.has_epochs()).then(|| shared.unwrap_or(0))
    }
}

impl Outline {
    /// Returns whether the leader of the epoch with this ID has written the rest of the log, in the same term.
    pub(crate) fn is_in_term_of(&self, id: u64) -> bool {
        let mut term = self.epochs.iter().rev().take_while(|epoch| epoch.is_unique);
        self.epochs.is_empty() || term.any(|epoch| epoch.id == id)
    }

    /// Decides on a message from a member whose log is `sender`. This log is committed up to `applied`.
    pub(crate) fn admit(&self, applied: Option<u64>, sender: &Self) -> Admission {
        let (own, theirs) = (&self.epochs[..], &sender.epochs[..]);
        let is_known = |last: &Epoch| own.iter().rev().any(|epoch| epoch.id == last.id);
        if sender.is_abridged && !theirs.last().is_some_and(is_known) {
            return Admission::Refuse;
        }
        // The end of the sender's log is not compared, because a later message may have overtaken this one.
        let lacks_commit =
            applied.is_some_and(|index| match (epoch_at(own, index), epoch_at(theirs, index)) {
                (Some(own), Some(theirs)) => own.id != theirs.id,
                (Some(_), None) => theirs.is_empty(),
                (None, theirs) => theirs.is_some(),
            });
        let author = |epoch: &Epoch| (epoch.first.term, epoch.first.leader);
        let mut differing = differences(own, theirs, self.end.min(sender.end));
        if lacks_commit {
            Admission::Refuse
        } else if !sender.is_abridged && differing.any(|(_, own, theirs)| author(own) == author(theirs)) {
            Admission::Rejoin
        } else {
            Admission::Accept
        }
    }
}
