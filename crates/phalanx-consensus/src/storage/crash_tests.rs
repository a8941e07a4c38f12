//! Crashes at every disk operation, and damage to the last write.

use std::sync::{Arc, Mutex};

use phalanx_base::NodeId;

use super::identity::Founding;
use super::log::{self, LogState, LogWrite};
use super::restore::Entries;
use super::snapshot::Snapshot;
use super::wal::{SECTOR_BYTES, Wal};
use super::{Disk, LOCAL, Result, Storage, StorageError, Writer, checkpoint, map};
use crate::Transaction;
use crate::command::{Ballot, Command, LogEntry, Payload, Proposal, Restore, Stamp, Version, encode};
use crate::rules::group::Position;
use crate::tests::world::{File, Process, TestDisk};

fn open(file: File) -> Result<(Storage, Arc<Mutex<File>>)> {
    let disk = Arc::new(TestDisk { file: Arc::new(Mutex::new(file)), ..TestDisk::default() });
    let storage = Storage::new(disk.clone(), Arc::new(Process::default()), None);
    storage.reopen(false).map(|()| (storage, disk.file.clone()))
}

fn entry(index: u64, command: Command) -> LogEntry {
    let proposal = Proposal { client: 1, sequence: index, commands: vec![command] };
    let payload = Payload::Proposal(encode(&(Stamp { unix_ms: 0, quota: u64::MAX }, proposal)));
    LogEntry { position: Position { term: 1, leader: 1, index }, payload }
}

fn put(index: u64, bytes: usize) -> LogEntry {
    entry(index, Command::Transaction(Transaction::new().put(format!("key-{index}"), vec![7; bytes])))
}

fn commit(storage: &Storage, entry: LogEntry) -> Result<()> {
    storage.write_log(vec![LogWrite::Append(vec![entry.clone()])])?;
    storage.write(|writer| writer.apply(&[entry])).map(drop)
}

/// A node's writes from format 1 on, with each kind of checkpoint.
const STEPS: &[fn(&Storage) -> Result<()>] = &[
    |it| commit(it, put(1, 10)),
    |it| commit(it, entry(2, Command::BeginEpoch { nonce: 1, voters: 1 })),
    |it| commit(it, put(3, 10)),
    |it| commit(it, put(4, 1_200)),
    |it| it.write_log(vec![LogWrite::Vote(Ballot { term: 2, leader: 1, is_committed: false })]),
    |it| it.write_log(vec![LogWrite::Append(vec![put(5, 5_000), put(6, 1)])]),
    |it| it.write_log(vec![LogWrite::Truncate(5)]),
    |it| commit(it, put(5, 2_000)),
    |it| it.reopen(false),
    |it| it.write(|writer| writer.apply(&[put(5, 2_000)])).map(drop),
    |it| commit(it, put(6, 10)),
    |it| commit(it, put(7, 10)),
    |it| it.write_log(vec![LogWrite::Purge(put(7, 0).position)]),
    |it| commit(it, put(8, 600_000)),
    |it| commit(it, put(9, 600_000)),
    |it| commit(it, put(10, 10)),
    |it| it.write(Writer::close_wal),
];

/// Returns the files of a sole voter after the first steps.
fn files_after(steps: usize) -> File {
    let (storage, file) = open(File::default()).unwrap();
    let founding = Founding {
        witnessed_ms: 0,
        node: NodeId::new("a").unwrap(),
        group: 1,
        raft_id: 1,
        unix_ms: 0,
        replaces: None,
        has_epochs: false,
        is_strict: false,
        is_ordered: false,
    };
    storage.write(|writer| writer.found(founding)).unwrap();
    STEPS[..steps].iter().for_each(|step| step(&storage).unwrap());
    file.lock().unwrap().clone()
}

fn log_of(storage: &Storage) -> (LogState, Vec<LogEntry>) {
    storage.write(Writer::expose_log).unwrap();
    storage.read(|reader| Ok((log::state(reader)?, log::entries(reader, 0..99, usize::MAX)?))).unwrap()
}

fn applied(storage: &Storage) -> u64 {
    storage.header().borrow().applied.unwrap().index
}

/// Returns the last index after a restart, and whether a loss is reported.
fn recovered(file: File) -> Result<(u64, bool)> {
    let (storage, _) = open(file)?;
    Ok((log_of(&storage).0.last.unwrap().index, storage.read(checkpoint::has_loss)?))
}

#[test]
fn crash_at_any_operation_keeps_acknowledged_writes_and_reports_no_damage() {
    let start = || open(files_after(0)).unwrap();
    let ((storage, file), (model, _), mut random) = (start(), start(), fastrand::Rng::with_seed(1));
    for (number, step) in STEPS.iter().enumerate() {
        let (before, applied_before) = (log_of(&model), applied(&model));
        step(&model).unwrap();
        let (allowed, mut random) = ([before, log_of(&model)], random.fork());
        let check = move |file: &File| {
            for percent_kept in [0, 50, 100] {
                let mut file = file.clone();
                file.tear(|| random.u8(..100) < percent_kept);
                let (storage, _) = open(file).unwrap();
                assert!(allowed.contains(&log_of(&storage)), "step {number}");
                assert_eq!(storage.read(checkpoint::has_loss), Ok(false), "step {number}");
                let (index, keys) = (applied(&storage), storage.read(|it| map::entries(it, "")).unwrap());
                assert!(index + 1 >= applied_before, "step {number}");
                assert_eq!(keys.len() as u64, index - u64::from(index >= 2));
            }
        };
        file.lock().unwrap().observe(check);
        step(&storage).unwrap();
    }
}

#[test]
fn format_1_and_a_closed_database_need_no_wal() {
    let (storage, file) = open(files_after(1)).unwrap();
    assert_eq!(storage.read(|reader| log::local(&reader.open_table(LOCAL)?, "format")), Ok(Some(1u8)));
    assert!(file.lock().unwrap().wal.bytes.is_empty());
    let without_wal = |steps| {
        let mut file = files_after(steps);
        file.wal.bytes.clear();
        recovered(file)
    };
    assert_eq!(without_wal(STEPS.len()), Ok((10, false)));
    assert_eq!(without_wal(4), Ok((2, true)));
}

#[test]
fn damage_is_classified_by_its_place_in_the_wal() {
    let intact = files_after(4);
    // Entry 3 takes one sector, and entry 4 takes three.
    for (sector, offset) in (0..6).flat_map(|sector| [0, 8, 17, 19, 30, 511].map(|at| (sector, at))) {
        let mut file = intact.clone();
        file.wal.bytes[sector * SECTOR_BYTES + offset] ^= 2;
        match sector {
            0 => assert_eq!(recovered(file), Ok((2, true))),
            1..=3 => assert_eq!(recovered(file), Ok((3, true))),
            // With a damaged generation, the first free sector could have been a record.
            _ => assert_eq!(recovered(file), Ok((4, (sector, offset) == (4, 8)))),
        }
    }
}

#[test]
fn loss_is_remembered_through_a_crash_during_recovery() {
    let mut file = files_after(4);
    file.wal.bytes[SECTOR_BYTES..4 * SECTOR_BYTES].fill(0);
    file.observe(|file| {
        let mut file = file.clone();
        file.cut_power();
        assert_eq!(recovered(file), Ok((3, true)));
    });
    open(file).unwrap();
}

#[test]
fn damaged_last_checkpoint_is_not_rolled_back() {
    let mut file = files_after(1);
    let at = file.state.bytes.windows(5).position(|bytes| bytes == b"key-1").unwrap();
    file.state.bytes[at] ^= 1;
    assert!(matches!(recovered(file), Err(StorageError::Damaged(_))));
}

#[test]
fn flipped_format_number_counts_as_damage() {
    let mut file = files_after(1);
    // The first commit slot of redb's header begins with that number.
    file.state.bytes[64] ^= 1;
    assert!(matches!(recovered(file), Err(StorageError::Damaged(_))));
}

#[test]
fn wal_keeps_the_records_before_a_damaged_one() {
    let mut file = files_after(6);
    file.wal.bytes[2 * SECTOR_BYTES] ^= 1;
    assert_eq!(recovered(file), Ok((3, true)));
}

#[test]
fn wrong_value_in_a_valid_page_is_in_no_snapshot() {
    let (storage, _) = open(files_after(4)).unwrap();
    let copies = || {
        let for_node = storage.read(|reader| Snapshot::take(reader)?.next_chunk());
        let for_file = storage.read(|reader| Entries::open(reader)?.visit(|_, _| true));
        [for_node.is_ok(), for_file.is_ok()]
    };
    assert_eq!(copies(), [true; 2]);

    let row = encode(&(Version::default(), &b"wrong"[..]));
    let damage = |map: &mut map::Map<'_>| Ok(map.rows.insert(&b"kkey-3"[..], &row[..]).map(drop)?);
    storage.write(|writer| writer.edit(damage)).unwrap();
    assert_eq!(copies(), [false; 2]);

    let restore = Restore { id: 1, number: 0, entries: Vec::new(), finish: Some(Default::default()) };
    commit(&storage, entry(5, Command::Restore(restore))).unwrap();
    assert_eq!(copies(), [true; 2]);
}

#[test]
fn small_write_takes_one_sync_and_leaves_the_database_file_alone() {
    let (before, after) = (files_after(3), files_after(5));
    assert_eq!(after.syncs - before.syncs, 2);
    assert!(before.state.bytes == after.state.bytes[..before.state.bytes.len()]);
}

#[test]
fn writes_that_the_database_file_lacks_stay_within_the_limit() {
    const LIMIT: usize = 64 << 10;
    let (storage, file) = open(files_after(2)).unwrap();
    storage.limit_checkpoints(LIMIT as u64);
    for index in 3..20 {
        commit(&storage, put(index, 9_000)).unwrap();
        let mut without_wal = file.lock().unwrap().clone();
        without_wal.wal = Default::default();
        let unflushed = index - applied(&open(without_wal).unwrap().0);
        assert!(unflushed as usize * 2 * 9_000 <= LIMIT, "{unflushed} entries are only in the WAL");
    }
}

#[test]
fn wal_encoding_is_stable() {
    let disk = TestDisk::default();
    let mut wal = Wal::erase(disk.open_wal().unwrap()).unwrap();
    wal.rewind(9);
    let vote = LogWrite::Vote(Ballot { term: 2, leader: 3, is_committed: true });
    let append = LogWrite::Append(vec![LogEntry { payload: Payload::Blank, ..put(6, 0) }]);
    assert_eq!(wal.append(&encode(&(Some(5u64), vec![vote, append]))), Ok(true));
    let mut body = b"\0\0\0\0\0\0\0\x09\0\0\0\x01\x01\x05\x02\0\x02\x03\x01\x01\x01\x01\x01\x06\0".to_vec();
    body.resize(504, 0);
    assert_eq!(
        disk.file.lock().unwrap().wal.bytes[..512],
        [&blake3::hash(&body).as_bytes()[..8], &body].concat()
    );
}
