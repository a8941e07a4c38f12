//! The map against a model, and merges of forked replicas.

use std::collections::BTreeMap;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use proptest::prelude::*;

use super::identity::Founding;
use super::merge::Export;
use super::mirror::Mirror;
use super::{STATE, Storage, map};
use crate::Transaction;
use crate::command::{Command, LogEntry, Outcome, Payload, Proposal, Restore, RestoreRules, Stamp, encode};
use crate::rules::group::Position;
use crate::tests::world::{Process, TestDisk};
use crate::transaction::{Operation, StateEntry, weight};

/// A replica that applies commands directly.
struct Replica {
    storage: Storage,
    disk: Arc<TestDisk>,
    index: u64,
    quota: u64,
}

impl Replica {
    /// Founds group `id`, from a copy of `parent` if there is one.
    fn found(id: u64, parent: Option<&Self>) -> Self {
        Self::found_with_mirror(id, parent, None)
    }

    fn found_with_mirror(id: u64, parent: Option<&Self>, mirror: Option<Arc<dyn Mirror>>) -> Self {
        let disk = Arc::new(TestDisk::default());
        if let Some(parent) = parent {
            parent.storage.write(|_| Ok(())).unwrap();
            *disk.file.lock().unwrap() = parent.disk.file.lock().unwrap().clone();
        }
        let storage = Storage::new(disk.clone(), Arc::new(Process::default()), mirror);
        let node = NodeId::new("a").unwrap();
        storage.reopen(false).unwrap();
        storage.write(|writer| writer.detach(node.clone())).unwrap();
        let founding = Founding {
            has_epochs: false,
            is_strict: false,
            is_ordered: false,
            witnessed_ms: 0,
            node,
            group: id,
            raft_id: id,
            unix_ms: id,
            replaces: None,
        };
        storage.write(|writer| writer.found(founding)).unwrap();
        Self { storage, disk, index: 0, quota: u64::MAX }
    }

    fn propose(&mut self, client: u64, sequence: u64, unix_ms: u64, command: Command) -> Vec<Outcome> {
        self.index += 1;
        let proposal =
            (Stamp { unix_ms, quota: self.quota }, Proposal { client, sequence, commands: vec![command] });
        let position = Position { term: 1, leader: 1, index: self.index };
        let entry = LogEntry { position, payload: Payload::Proposal(encode(&proposal)) };
        self.storage.write(|writer| writer.apply(&[entry])).unwrap().remove(0)
    }

    fn execute(&mut self, unix_ms: u64, command: Command) {
        let client = self.storage.header().borrow().group.as_ref().unwrap().id;
        assert!(matches!(
            self.propose(client, self.index, unix_ms, command)[..],
            [Outcome::Committed { .. }]
        ));
    }

    fn commit(&mut self, unix_ms: u64, transaction: Transaction) {
        self.execute(unix_ms, Command::Transaction(transaction));
    }

    fn import(&mut self, loser: &Self) {
        let winner = self.storage.header().borrow().group.clone().unwrap();
        loser.storage.write(|writer| writer.detach(NodeId::new("a").unwrap())).unwrap();
        let history = self.storage.header().borrow().history.clone();
        let mut export = loser.storage.read(|reader| Export::new(reader, &winner, &history)).unwrap();
        while let Some(chunk) = export.as_mut().map(|it| it.next_chunk("a".to_owned()).unwrap()) {
            export.take_if(|_| matches!(&chunk, Command::Import(import) if import.merge.is_some()));
            self.execute(0, chunk);
        }
    }

    fn entries(&self, prefix: &str) -> BTreeMap<String, Bytes> {
        let entries = self.storage.read(|reader| map::entries(reader, prefix)).unwrap();
        entries.into_iter().map(|entry| (entry.key, entry.value)).collect()
    }

    fn staged_rows(&self) -> usize {
        let mut count = 0;
        let counted = self.storage.read(|reader| {
            map::scan(&reader.open_table(STATE)?, &[map::RESTORED], |_, _| {
                count += 1;
                Ok(())
            })
        });
        counted.map(|()| count).unwrap()
    }
}

fn operation() -> impl Strategy<Value = Operation> {
    let key = || "k[ab]{0,2}(\0[xy])?";
    prop_oneof![
        3 => (key(), "[0-9]{0,9}").prop_map(|(key, value)| Operation::Put(key, value.into())),
        1 => key().prop_map(Operation::Delete),
        1 => key().prop_map(Operation::DeletePrefix),
    ]
}

fn transactions() -> impl Strategy<Value = Vec<Transaction>> {
    let transaction = prop::collection::vec(operation(), 0..4);
    prop::collection::vec(
        transaction.prop_map(|operations| Transaction { operations, ..Transaction::new() }),
        0..6,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn map_behaves_like_a_sorted_map(transactions in transactions()) {
        let (mut replica, mut model) = (Replica::found(1, None), BTreeMap::new());
        for transaction in transactions {
            for operation in transaction.operations.clone() {
                match operation {
                    Operation::Put(key, value) => drop(model.insert(key, value)),
                    Operation::Delete(key) => drop(model.remove(&key)),
                    Operation::DeletePrefix(prefix) => model.retain(|key, _| !key.starts_with(&prefix)),
                }
            }
            replica.commit(5, transaction);
        }
        let bytes: usize = model.iter().map(|(key, value)| weight(key, value)).sum();
        prop_assert_eq!(replica.storage.header().borrow().bytes, bytes as u64);
        prop_assert_eq!(replica.entries(""), model);
    }

    #[test]
    fn repeating_an_import_changes_nothing(before in transactions(), ours in transactions(), theirs in transactions()) {
        let mut loser = Replica::found(1, None);
        before.into_iter().for_each(|transaction| loser.commit(10, transaction));
        let mut winner = Replica::found(2, Some(&loser));
        ours.into_iter().for_each(|transaction| winner.commit(100, transaction));
        theirs.into_iter().for_each(|transaction| loser.commit(200, transaction));
        winner.import(&loser);
        let merged = winner.entries("");
        winner.import(&loser);
        prop_assert_eq!(winner.entries(""), merged);
    }
}

#[test]
fn object_moves_whole_and_its_root_decides() {
    let put =
        |pairs: &[(&str, &'static str)]| pairs.iter().fold(Transaction::new(), |all, (k, v)| all.put(*k, *v));
    let mut loser = Replica::found(1, None);
    loser.commit(10, put(&[("edited", "1"), ("edited\0run", "1"), ("ran", "1"), ("ran\0run", "1")]));
    let mut winner = Replica::found(2, Some(&loser));
    loser.commit(20, put(&[("edited", "loser"), ("ran\0run", "loser")]));
    winner.commit(30, put(&[("edited\0extra", "winner")]));
    winner.import(&loser);
    let expected = [("edited", "loser"), ("edited\0run", "1"), ("ran", "1"), ("ran\0run", "loser")];
    assert_eq!(winner.entries(""), expected.map(|(key, value)| (key.to_owned(), value.into())).into());
}

#[test]
fn conflict_marks_the_keys_from_before_the_fork_through_further_merges() {
    let mut loser = Replica::found(1, None);
    loser.commit(10, put_all("q=1 q\0shared=1"));
    let [mut winner, mut third] = [2, 3].map(|id| Replica::found(id, Some(&loser)));
    for replica in [&mut winner, &mut third] {
        replica.execute(15, Command::BeginEpoch { nonce: 1, voters: 1 });
    }
    loser.commit(20, put_all("q\0lost=1"));
    winner.commit(30, put_all("q\0kept=1").delete("q\0shared"));
    winner.import(&loser);
    third.import(&winner);
    for replica in [winner, third] {
        let conflict = replica.storage.read(|reader| map::entries(reader, "conflict/20/q")).unwrap();
        let older = conflict.iter().filter(|entry| entry.revision < conflict[0].revision);
        assert_eq!(Vec::from_iter(older.map(|entry| &entry.key)), ["conflict/20/q\0shared"]);
    }
}

#[test]
fn change_beats_the_version_before_the_fork_even_if_the_clock_went_back() {
    let mut loser = Replica::found(1, None);
    loser.commit(1_000, Transaction::new().put("changed", "old").put("deleted", "old"));
    let mut winner = Replica::found(2, Some(&loser));
    loser.commit(1, Transaction::new().put("changed", "new").delete("deleted"));
    winner.import(&loser);
    assert_eq!(winner.entries(""), [("changed".to_owned(), "new".into())].into());
}

#[test]
fn deletion_survives_a_merge_without_its_tombstone() {
    // The remaining keys need two chunks of the inventory.
    let keys: Vec<_> = (0..600).map(|number| format!("k{number:03}{}", "x".repeat(4_000))).collect();
    let mut loser = Replica::found(1, None);
    loser.execute(5, Command::BeginEpoch { nonce: 1, voters: 1 });
    loser.commit(10, keys.iter().fold(put_all("q=1 q\0old=1 rewritten=1"), |all, key| all.put(key, "1")));
    let mut winner = Replica::found(2, Some(&loser));
    let deletion = put_all("recent=1").delete_prefix("q").delete("rewritten");
    loser.commit(20, keys.iter().step_by(2).fold(deletion, |all, key| all.delete(key)));
    loser.commit(20, Transaction::new().delete("recent"));
    while loser.storage.write(|it| it.edit(|map| map.drop_older_half(map::TOMBSTONE))).unwrap() > 1 {}
    winner.commit(30, put_all("q\0new=2 recreated=2 rewritten=2"));
    for _ in 0..2 {
        winner.import(&loser);
        assert!(winner.entries("k").keys().eq(keys.iter().skip(1).step_by(2)));
        assert_eq!(Vec::from_iter(winner.entries("re")), pairs("recreated=2 rewritten=2"));
        assert!(winner.entries("q").is_empty());
        assert_eq!(winner.entries("conflict/")["conflict/30/q\0new"], "2");
        assert_eq!(winner.storage.header().borrow().conflicts, 1);
    }
}

#[test]
fn abandoned_proposal_cannot_overtake_a_later_one() {
    let (mut replica, put) =
        (Replica::found(1, None), |value| Command::Transaction(Transaction::new().put("k", value)));
    let outcomes = replica.propose(7, 2, 0, put("later"));
    assert_eq!(replica.propose(7, 1, 0, put("abandoned")), []);
    assert_eq!(replica.propose(7, 2, 0, put("later")), outcomes);
    assert_eq!(replica.entries("")["k"], "later");
}

#[test]
fn old_sessions_are_forgotten() {
    let mut replica = Replica::found(1, None);
    let entry = |client| {
        let commands = vec![Command::Transaction(Transaction::new())];
        let proposal = (Stamp { unix_ms: 0, quota: u64::MAX }, Proposal { client, sequence: 1, commands });
        LogEntry {
            position: Position { term: 1, leader: 1, index: client },
            payload: Payload::Proposal(encode(&proposal)),
        }
    };
    let outcomes =
        replica.storage.write(|writer| writer.apply(&Vec::from_iter((1..2_100).map(entry)))).unwrap();
    assert!(replica.storage.header().borrow().sessions < 1_100);
    assert_eq!(replica.propose(1_500, 1, 0, Command::EnterQuorumMode), outcomes[1_499]);
}

/// Parses a list of `key=value`.
fn pairs(text: &'static str) -> Vec<(String, Bytes)> {
    text.split(' ').filter_map(|pair| pair.split_once('=')).map(|(k, v)| (k.to_owned(), v.into())).collect()
}

fn put_all(text: &'static str) -> Transaction {
    pairs(text).into_iter().fold(Transaction::new(), |all, (key, value)| all.put(key, value))
}

/// Returns a chunk of a restore. The last one has the file's revision.
fn chunk(number: u64, entries: &'static str, revision: Option<u64>) -> Command {
    let rules = RestoreRules { kept: vec!["kept/".to_owned()], live: vec!["live/".to_owned()] };
    let finish = revision.map(|revision| (revision, rules));
    Command::Restore(Restore { id: 1, number, entries: pairs(entries), finish })
}

#[test]
fn restore_follows_its_rules() {
    let mut replica = Replica::found(1, None);
    replica.commit(10, put_all("a=now a\0x=now b=now claim/c=now kept/a=now kept/b=now"));
    replica.commit(10, put_all("live/a=now live/a\0x=now live/a\0y=now live/b=now live/b\0x=now"));
    replica.execute(20, chunk(0, "a=old c=old claim/d=old kept/a=old kept/c=old live/a=old", None));
    replica.execute(20, chunk(1, "live/a\0x=old live/a\0z=old live/c=old live/c\0x=old", Some(1 << 60)));
    let expected = pairs(
        "a=old c=old kept/a=now kept/b=now kept/c=old live/a=old live/a\0x=now live/a\0y=now live/b=now \
         live/b\0x=now live/c=old live/c\0x=old",
    );
    assert_eq!(Vec::from_iter(replica.entries("")), expected);
    let header = replica.storage.header().borrow().clone();
    assert_eq!(header.bytes, expected.iter().map(|(key, value)| weight(key, value) as u64).sum::<u64>());
    assert_eq!((header.revision, replica.staged_rows()), ((1 << 60) + 1, 0));
}

#[test]
fn restore_beats_earlier_writes_in_a_merge() {
    let mut loser = Replica::found(1, None);
    loser.commit(10, put_all("restored=1 removed=1"));
    let mut winner = Replica::found(2, Some(&loser));
    loser.commit(20, put_all("restored=2 removed=2"));
    winner.execute(30, chunk(0, "restored=1", Some(0)));
    assert!(winner.storage.header().borrow().revision > 30_000);
    winner.import(&loser);
    assert_eq!(Vec::from_iter(winner.entries("re")), pairs("restored=1"));
}

#[test]
fn kept_keys_count_toward_the_quota_of_a_restore() {
    let mut replica = Replica::found(1, None);
    replica.commit(10, put_all("a=1 kept/a=1"));
    replica.quota = replica.storage.header().borrow().bytes;
    let outcomes = replica.propose(7, 1, 20, chunk(0, "b=22", Some(0)));
    assert_eq!(outcomes, [Outcome::QuotaExceeded { quota: replica.quota }]);
    assert_eq!((Vec::from_iter(replica.entries("")), replica.staged_rows()), (pairs("a=1 kept/a=1"), 0));
    replica.execute(20, chunk(0, "b=2", Some(0)));
}

#[test]
fn abandoned_restore_is_discarded_and_cannot_finish() {
    let mut replica = Replica::found(1, None);
    replica.execute(0, chunk(0, "a=1 b=1", None));
    replica.commit(60_000, put_all("c=1"));
    assert_eq!(replica.staged_rows(), 2);
    replica.commit(3_600_000, Transaction::new());
    assert_eq!(replica.staged_rows(), 0);
    let outcomes = replica.propose(7, 1, 3_600_000, chunk(1, "", Some(0)));
    assert!(matches!(outcomes[..], [Outcome::ConditionFailed { .. }]));
    assert_eq!(Vec::from_iter(replica.entries("")), pairs("c=1"));
}

/// Holds up the publication of a commit, between two meetings at the barrier.
impl Mirror for Barrier {
    fn changed(&self, _keys: Vec<(String, Option<StateEntry>)>) {
        self.wait();
        self.wait();
    }

    fn replaced(&self, _entries: Vec<StateEntry>) {}
}

#[tokio::test(start_paused = true)]
async fn read_returns_a_write_only_after_its_changes_are_published() {
    let barrier = Arc::new(Barrier::new(2));
    let mut replica = Replica::found_with_mirror(1, None, Some(barrier.clone()));
    let storage = replica.storage.clone();
    let changes = storage.changes();

    let writer = std::thread::spawn(move || replica.commit(10, put_all("core/a=v")));
    barrier.wait();

    let mut read = std::pin::pin!(storage.read_published(|reader| map::entry(reader, "core/a")));
    let early = tokio::time::timeout(Duration::from_secs(1), &mut read).await;
    barrier.wait();
    writer.join().unwrap();

    assert!(early.is_err(), "{early:?}");
    assert!(read.await.unwrap().is_some());
    assert_eq!(changes.len(), 1);
}

#[test]
fn stored_rows_are_stable() {
    let mut replica = Replica::found(1, None);
    replica.commit(10, put_all("a=v b=v").delete("b"));
    let mut rows = Vec::new();
    let scanned = replica.storage.read(|reader| {
        map::scan(&reader.open_table(STATE)?, &[], |key, value| {
            rows.push([key, b"=", value].concat());
            Ok(())
        })
    });
    scanned.unwrap();
    let recorded: [&[u8]; 4] = [
        // The group, the applied position, the members, and the counters.
        b"h=\x01\x01\x01\0\0\0\0\0\x01\x01\x01\x01\x01\0\x01\0\x01\x01\x01\x01\x01\x01a\
          \xea\x07\x22\0\xea\x07\x0a\0\0\x01\x01\0",
        b"ka=\xea\x07\x0a\x01v",
        b"s\0\0\0\0\0\0\0\x01=\xea\x07\0\x01\0\xea\x07",
        b"tb=\xea\x07\x0b",
    ];
    assert_eq!(rows, recorded);
}
