//! Recorded bytes of the types that are stored or sent. A failure means that other versions cannot read them.

use std::fmt::Debug;

use bytes::Bytes;
use phalanx_base::{Boot, Generation, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Transaction;
use crate::command::{
    Ballot, Command, Import, Inventory, LogEntry, Members, Merge, Outcome, Payload, Proposal, Restore,
    RestoreRules, Row, Stamp, Version, encode,
};
use crate::message::{Bulletin, Request, RequestError, Response, Rpc};
use crate::rules::announcement::{Announcement, Extra, Standing, StorageState};
use crate::rules::group::{Group, Position};
use crate::rules::history::{Epoch, History, Outline};
use crate::rules::tally::Tally;

const POSITION: Position = Position { term: 1, leader: 2, index: 3 };
const VOTE: Ballot = Ballot { term: 4, leader: 5, is_committed: true };
const EPOCH: Epoch = Epoch { id: 9, first: POSITION, revision: 4, voters: 5, is_unique: true };
const EPOCH_BYTES: &[u8] = &[9, 1, 2, 3, 4, 5, 1];

#[track_caller]
fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, recorded: &[u8]) {
    assert_eq!(encode(value), recorded);
    assert_eq!(postcard::from_bytes::<T>(recorded).unwrap(), *value);
}

#[test]
fn commands_are_stable() {
    let transaction =
        Transaction::new().if_revision("a", 7).if_absent("b").put("c", "v").delete("d").delete_prefix("e");
    check(
        &Command::Transaction(transaction),
        b"\0\x02\x01a\x01\x07\x01b\0\x03\0\x01c\x01v\x01\x01d\x02\x01e",
    );
    let row =
        Row { key: "k".into(), version: Version { revision: 7, timestamp: 8 }, value: Some("v".into()) };
    let merge = Merge { shared_revision: 5, revision: 6, is_parent: true, has_claims: false };
    let import = Import { source: "n".into(), is_first: true, rows: vec![row], merge: Some(merge) };
    check(&Command::Import(import), b"\x01\x01n\x01\x01\x01k\x07\x08\x01\x01v\x01\x05\x06\x01\0");
    check(&Command::Absorb(9), &[3, 9]);
    let rules = RestoreRules { kept: vec!["p".into()], live: vec!["q".into()] };
    let restore =
        Restore { id: 7, number: 8, entries: vec![("k".into(), "v".into())], finish: Some((9, rules)) };
    check(&Command::Restore(restore), b"\x04\x07\x08\x01\x01k\x01v\x01\x09\x01\x01p\x01\x01q");
}

#[test]
fn log_entries_are_stable() {
    let entry = |payload| LogEntry { position: POSITION, payload };
    check(&entry(Payload::Blank), &[1, 2, 3, 0]);
    let proposal = Proposal { client: 6, sequence: 7, commands: vec![Command::EnterQuorumMode] };
    let stamped = encode(&(Stamp { unix_ms: 4, quota: 5 }, proposal));
    check(&entry(Payload::Proposal(stamped)), &[1, 2, 3, 1, 6, 4, 5, 6, 7, 1, 2]);
    let members = Members { voters: vec![[7].into()], names: [(7, "n".to_owned())].into() };
    check(&entry(Payload::Members(members)), &[1, 2, 3, 2, 1, 1, 7, 1, 7, 1, b'n']);
}

#[test]
fn requests_are_stable() {
    let node = || NodeId::new("n").unwrap();
    check(&Request::Raft { from: node(), group: 7, to: 8, rpc: Rpc::LogReverted }, &[1, 1, b'n', 7, 8, 4]);
    let proposal = Proposal { client: 8, sequence: 9, commands: Vec::new() };
    check(&Request::Propose { group: 7, proposal }, &[2, 7, 8, 9, 0]);
    check(&Request::ReadIndex { group: 7 }, &[3, 7]);
    check(&Request::Lag { group: 7 }, &[4, 7]);
    check(&Request::Recover { group: 7 }, &[5, 7]);
    check(&Request::Relay { to: node(), is_bulk: true, request: "r".into() }, b"\x06\x01n\x01\x01r");

    let (vote, last) = (VOTE, Some(POSITION));
    let append = Rpc::Append { vote, previous: last, entries: Vec::new(), committed: None };
    check(&append, &[0, 4, 5, 1, 1, 1, 2, 3, 0, 0]);
    check(&Rpc::Vote { vote, last, is_pre_vote: true, is_transfer: false }, &[1, 4, 5, 1, 1, 1, 2, 3, 1, 0]);
    check(&Rpc::TransferLeadership { vote, to: 7, last }, &[2, 4, 5, 1, 7, 1, 1, 2, 3]);
    let rows = vec![(Bytes::from("k"), Bytes::from("v"))];
    check(&Rpc::Snapshot { transfer: 7, chunk: 8, rows, vote: None }, b"\x03\x07\x08\x01\x01k\x01v\0");
}

#[test]
fn responses_are_stable() {
    check(&[Response::Refused, Response::Unknown, Response::Done, Response::Conflict], &[0, 1, 3, 5]);
    let errors = [RequestError::NotSent, RequestError::Unsupported, RequestError::Lost];
    check(&errors.map(Response::Undelivered), &[2, 0, 2, 1, 2, 2]);
    check(&Response::Ballot(VOTE), &[6, 4, 5, 1]);
    check(&Response::Voted { vote: VOTE, is_granted: true, last: None }, &[7, 4, 5, 1, 1, 0]);
    let outcomes = vec![
        Outcome::Committed { revision: 5 },
        Outcome::ConditionFailed { key: "k".into() },
        Outcome::QuotaExceeded { quota: 6 },
    ];
    check(&Response::Committed { index: 7, outcomes }, &[8, 7, 3, 0, 5, 1, 1, b'k', 2, 6]);
    check(&Response::Lag(vec![(7, 8)]), &[9, 1, 7, 8]);
}

#[test]
fn announcements_are_stable() {
    let group = Group {
        is_strict: false,
        id: 2,
        formed_ms: 3,
        successions: 4,
        is_quorum: true,
        ancestors: vec![(5, 6)],
        replaced: vec![7],
        absorbed: vec![8],
    };
    let announcement = Announcement {
        extra: Default::default(),
        zone: "z".into(),
        is_durable: true,
        storage: StorageState::Healthy,
        group: Some(group),
        raft_id: Some(9),
        standing: Standing::Leaderless { position: Some(POSITION), is_voter: false },
        is_stopping: true,
        wants_group: false,
    };
    check(&announcement, &[1, b'z', 1, 0, 1, 2, 3, 4, 1, 1, 5, 6, 1, 7, 1, 8, 1, 9, 2, 1, 1, 2, 3, 0, 1, 0]);
    let (node, recorded) = (NodeId::new("n").unwrap(), encode(&announcement));
    let boot = Boot { node, generation: Generation::from_u64(7) };
    let bulletin = Box::new(Bulletin { boot, number: 8, announcement });
    check(&Request::Announce(bulletin.clone()), &[&[0, 1, b'n', 7, 8], &recorded[..]].concat());
    check(
        &Response::Announced { is_recorded: true, bulletin },
        &[&[4, 1, 1, b'n', 7, 8], &recorded[..]].concat(),
    );
    check(&[StorageState::Failing, StorageState::Unreadable, StorageState::Damaged], &[1, 2, 3]);
    check(&[Standing::Leading, Standing::Following], &[0, 1]);
}

#[test]
fn commands_of_0_1_14_are_stable() {
    check(&Command::BeginEpoch { nonce: 7, voters: 3 }, &[5, 7, 3]);
    check(&Command::MakeStrict, &[6]);
    check(&Command::Keep(vec![2]), &[7, 1, 2]);
    check(&Command::RemoveVoter(2), &[8, 2]);
    check(&Command::Compare, &[9]);
    check(&Command::Overrule(2), &[10, 2]);

    let inventory = Inventory {
        source: "n".into(),
        epoch: 2,
        shared_revision: 3,
        start: "a".into(),
        end: Some("z".into()),
        roots: ["r".to_owned()].into(),
    };
    check(&Command::Inventory(inventory), &[11, 1, b'n', 2, 3, 1, b'a', 1, 1, b'z', 1, 1, b'r']);
}

#[test]
fn raft_messages_with_epochs_are_stable() {
    let request = Request::RaftWithEpochs {
        from: NodeId::new("n").unwrap(),
        group: 6,
        to: 7,
        rpc: Rpc::LogReverted,
        log: Outline { epochs: vec![EPOCH], end: 10, is_abridged: false },
        tally: Some(Tally { channel: 11, count: 12 }),
    };
    check(&request, &[&[8, 1, b'n', 6, 7, 4, 1], EPOCH_BYTES, &[10, 0, 1, 11, 12]].concat());
    check(&[Response::DoneAndPassive, Response::SenderReverted], &[11, 12]);
}

#[test]
fn announcements_with_a_history_are_stable() {
    let history = History {
        epochs: vec![EPOCH],
        origin: 10,
        forgotten: 11,
        is_strict: true,
        awaits_voters: false,
        decided_ms: 12,
        removed: vec![13],
        compared: Some((14, 15)),
        has_seceded: true,
    };
    let extra =
        Extra { history, applied: Some(16), is_sole_voter: false, is_strict_node: true, cap: Some(17) };
    let history_bytes = [&[1], EPOCH_BYTES, &[10, 11, 1, 0, 12, 1, 13, 1, 14, 15, 1]].concat();
    let bulletin_bytes = [1, b'n', 7, 8, 1, b'z', 1, 0, 0, 0, 1, 0, 0];
    let recorded = [&bulletin_bytes[..], &history_bytes, &[1, 16, 0, 1, 1, 17]].concat();

    let bulletin = Box::new((postcard::from_bytes::<Bulletin>(&bulletin_bytes).unwrap(), extra));
    check(&Request::AnnounceHistory(bulletin.clone()), &[&[7], &recorded[..]].concat());
    check(&Response::AnnouncedHistory { is_recorded: true, bulletin }, &[&[10, 1], &recorded[..]].concat());
}
