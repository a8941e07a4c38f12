//! The contents of the Raft log. These types are both stored and sent, so released ones never change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::rules::group::{GroupId, Position, RaftId};
use crate::rules::history::Boundary;
use crate::transaction::Transaction;

pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    postcard::to_vec(value).expect("numbers, strings and bytes always encode").into()
}

/// An entry of the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEntry {
    pub(crate) position: Position,
    pub(crate) payload: Payload,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Payload {
    /// The first entry of a leader.
    Blank,
    /// An encoded [`Stamp`] and [`Proposal`].
    Proposal(Bytes),
    Members(Members),
}

/// An upper bound on the size of an entry with [`Command::BeginEpoch`], which saves decoding most others.
const EPOCH_BYTES_MAX: usize = 48;

impl LogEntry {
    /// Returns the entry's effect on the epochs.
    pub(crate) fn boundary(&self) -> Option<Boundary> {
        match &self.payload {
            Payload::Blank => Some(Boundary::Election),
            Payload::Members(members) => Some(Boundary::Voters(members.voter_count())),
            Payload::Proposal(bytes) if bytes.len() > EPOCH_BYTES_MAX => None,
            Payload::Proposal(bytes) => {
                match postcard::from_bytes::<(Stamp, Proposal)>(bytes).ok()?.1.commands[..] {
                    [Command::BeginEpoch { nonce, voters }] => Some(Boundary::Nonce { nonce, voters }),
                    _ => None,
                }
            }
        }
    }

    /// Returns roughly the encoded size.
    pub(crate) fn weight(&self) -> usize {
        64 + match &self.payload {
            Payload::Blank => 0,
            Payload::Proposal(bytes) => bytes.len(),
            Payload::Members(members) => members.names.values().map(|name| name.len() + 32).sum(),
        }
    }
}

/// The members of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    /// The set of voters, or the old and the new set while the voters change.
    pub(crate) voters: Vec<BTreeSet<RaftId>>,
    /// The node names of all voters and learners.
    pub(crate) names: BTreeMap<RaftId, String>,
}

impl Members {
    /// Returns the number of voters, or the smaller number while it changes.
    pub(crate) fn voter_count(&self) -> usize {
        self.voters.iter().map(BTreeSet::len).min().unwrap_or(0)
    }

    pub(crate) fn is_voter(&self, id: RaftId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&id))
    }

    pub(crate) fn is_sole_voter(&self, id: RaftId) -> bool {
        self.is_voter(id) && self.voters.iter().flatten().all(|voter| *voter == id)
    }
}

/// A node's vote in a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) term: u64,
    pub(crate) leader: RaftId,
    /// Whether a majority has granted it.
    pub(crate) is_committed: bool,
}

/// The leader's clock and quota, which it adds to a proposal so that every replica applies the same values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) unix_ms: u64,
    pub(crate) quota: u64,
}

/// The commands that one node has submitted together.
///
/// A client has one proposal in flight, and numbers them. A replica applies a proposal only if its number is
/// greater than the client's last one. So a retry applies once, and an abandoned proposal cannot overtake a
/// later one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) client: u64,
    pub(crate) sequence: u64,
    pub(crate) commands: Vec<Command>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    Transaction(Transaction),
    Import(Import),
    EnterQuorumMode,
    /// Makes the members of a rival group join this one.
    Absorb(GroupId),
    Restore(Restore),
    /// A leader's random number, alone in its proposal. Nodes of 0.1.13 cannot decode this command or those below.
    BeginEpoch {
        nonce: u64,
        voters: usize,
    },
    MakeStrict,
    /// Chooses this history, and makes the members of these rivals discard theirs.
    Keep(Vec<GroupId>),
    RemoveVoter(RaftId),
    /// Makes each replica announce the hash of its map.
    Compare,
    /// Chooses this history, and orders that decision after one with this time.
    Overrule(u64),
    Inventory(Inventory),
}

impl Command {
    pub(crate) fn needs_epochs(&self) -> bool {
        matches!(
            self,
            Self::MakeStrict
                | Self::Keep(_)
                | Self::RemoveVoter(_)
                | Self::Compare
                | Self::Overrule(_)
                | Self::Inventory(_)
        )
    }

    /// Returns whether the command resolves a fork or lets a node join, and so is accepted while other writes are refused.
    pub(crate) fn may_unblock(&self) -> bool {
        matches!(
            self,
            Self::Keep(_) | Self::Absorb(_) | Self::Overrule(_) | Self::Import(_) | Self::Inventory(_)
        )
    }
}

/// The result of one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Committed { revision: u64 },
    ConditionFailed { key: String },
    QuotaExceeded { quota: u64 },
}

/// A chunk of the objects that a node brings from another group. Chunks are staged, and the last one merges
/// them all at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Import {
    /// The name of the importing node.
    pub(crate) source: String,
    /// Whether this chunk starts the import, and discards the source's earlier chunks.
    pub(crate) is_first: bool,
    pub(crate) rows: Vec<Row>,
    pub(crate) merge: Option<Merge>,
}

/// All root keys in one range of a replica that has dropped tombstones since the fork. The winning group infers the
/// deletions from the missing keys, and adds them to the staged [`Import`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) source: String,
    /// The winner's epoch for which `shared_revision` was computed. A restored leader lacks it, and reuses revisions.
    pub(crate) epoch: u64,
    pub(crate) shared_revision: u64,
    /// The first key of the range, and of the next range if there is one.
    pub(crate) start: String,
    pub(crate) end: Option<String>,
    pub(crate) roots: BTreeSet<String>,
}

/// The parameters of an import's last chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Merge {
    /// The last revision that both groups have in common.
    pub(crate) shared_revision: u64,
    /// The revision of the imported state.
    pub(crate) revision: u64,
    /// Whether this group took over from the other one.
    pub(crate) is_parent: bool,
    /// Whether the other group has granted claims of its own.
    pub(crate) has_claims: bool,
}

/// A chunk of a snapshot file. Chunks are staged, and the last one replaces the map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restore {
    /// The random ID of the restore.
    pub(crate) id: u64,
    /// Chunk 0 discards any other restore. A chunk that does not follow the staged ones fails its condition.
    pub(crate) number: u64,
    pub(crate) entries: Vec<(String, Bytes)>,
    /// In the last chunk, the file's revision and the rules.
    pub(crate) finish: Option<(u64, RestoreRules)>,
}

/// The key prefixes under which a restore deletes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRules {
    /// Existing keys keep their values, and missing ones are added.
    pub kept: Vec<String>,
    /// An existing object gets only its root key from the snapshot. A missing one is added whole.
    pub live: Vec<String>,
}

/// An imported key, or the tombstone of a deleted object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) key: String,
    pub(crate) version: Version,
    pub(crate) value: Option<Bytes>,
}

/// When a key was last written or deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) revision: u64,
    /// The leader's wall clock in milliseconds, raised above the key's previous timestamp. Only merges use it.
    pub(crate) timestamp: u64,
}
