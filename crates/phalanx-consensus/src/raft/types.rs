//! Converts between the types of openraft, whose encodings are unstable, and those that are stored and sent.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::{EntryPayload, Membership, StoredMembership};

use super::runtime::Runtime;
use crate::command::{Ballot, LogEntry, Members, Outcome, Payload};
use crate::rules::group::{Position, RaftId};
use crate::storage::map::Header;

openraft::declare_raft_types!(
    pub(super) Types:
        D = Encoded,
        R = Vec<Outcome>,
        Node = String,
        AsyncRuntime = Runtime,
);

/// An encoded proposal. It prints only its size, because values may be secret.
#[derive(Clone)]
pub(super) struct Encoded(pub(super) Bytes);

impl fmt::Display for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Debug for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(super) fn position(id: LogIdOf<Types>) -> Position {
    Position { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(super) fn log_id(Position { term, leader, index }: Position) -> LogIdOf<Types> {
    openraft::LogId { leader_id: LeaderId { term, node_id: leader }, index }
}

pub(super) fn ballot(vote: VoteOf<Types>) -> Ballot {
    Ballot { term: vote.leader_id.term, leader: vote.leader_id.node_id, is_committed: vote.committed }
}

pub(super) fn vote(Ballot { term, leader, is_committed }: Ballot) -> VoteOf<Types> {
    openraft::Vote { leader_id: LeaderId { term, node_id: leader }, committed: is_committed }
}

pub(super) fn members(membership: &Membership<RaftId, String>) -> Members {
    let names = membership.nodes().map(|(id, name)| (*id, name.clone())).collect();
    Members { voters: membership.get_joint_config().clone(), names }
}

fn membership(Members { voters, names }: Members) -> Membership<RaftId, String> {
    // Only the membership of a node without state is invalid: it has no voters.
    Membership::new(voters, names).unwrap_or_default()
}

pub(super) fn log_entry(entry: EntryOf<Types>) -> LogEntry {
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(Encoded(bytes)) => Payload::Proposal(bytes),
        EntryPayload::Membership(membership) => Payload::Members(members(&membership)),
    };
    LogEntry { position: position(entry.log_id), payload }
}

pub(super) fn entry(entry: LogEntry) -> EntryOf<Types> {
    let payload = match entry.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Proposal(bytes) => EntryPayload::Normal(Encoded(bytes)),
        Payload::Members(members) => EntryPayload::Membership(membership(members)),
    };
    openraft::Entry { log_id: log_id(entry.position), payload }
}

pub(super) fn meta(header: &Header) -> SnapshotMetaOf<Types> {
    let (position, members) = header.members.clone();
    let last_membership = StoredMembership::new(position.map(log_id), membership(members));
    openraft::SnapshotMeta { last_log_id: header.applied.map(log_id), last_membership }
}
