//! Tests that each record counts once while replicas are written, filled, released and queried, and engines
//! are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_jobs::AnyError;
use proptest::prelude::*;
use tempfile::TempDir;

use super::catch_up::{OpenEngine, catch_up};
use super::engine::{Engine, RecordsQuery, Stamped};
use super::server::RecordServer;
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::replica_set::{Orders, Places, PlacesNumber};
use crate::server::DataServer;
use crate::shard::{Part, PartOf};
use crate::store::{Content, Released, ReplicaStore, ReplicaStoreConfig, Write, Written};
use crate::timestamp::Stamp;

/// A test engine that stores its records, which are numbers, in one file.
struct Numbers {
    file: PathBuf,
    applied: u64,
    numbers: Vec<(u64, u32)>,
}

impl Numbers {
    fn persist(&self) -> Result<(), AnyError> {
        let new = self.file.with_extension("new");
        fs::write(&new, postcard::to_vec(&(self.applied, &self.numbers))?)?;
        Ok(fs::rename(new, &self.file)?)
    }
}

impl Engine for Numbers {
    const NAME: &'static str = "numbers";
    const VERSION: u32 = 1;
    type Write = u32;
    type Query = ();
    type Found = Vec<u32>;

    fn open(directory: &Path) -> Result<Self, AnyError> {
        let file = directory.join("numbers");
        let (applied, numbers) =
            if file.exists() { postcard::from_bytes(&fs::read(&file)?)? } else { Default::default() };
        Ok(Self { file, applied, numbers })
    }

    fn applied(&self) -> u64 {
        self.applied
    }

    fn apply(&mut self, upto: u64, records: &[Stamped<u32>]) -> Result<(), AnyError> {
        self.numbers.extend(records.iter().map(|record| (record.stamp.ms, record.record)));
        self.applied = upto;
        self.persist()
    }

    fn forget(&mut self, before_ms: u64) -> Result<(), AnyError> {
        self.numbers.retain(|(ms, _)| *ms >= before_ms);
        self.persist()
    }

    fn query(&self, (): &()) -> Result<Vec<u32>, AnyError> {
        Ok(self.numbers.iter().map(|(_, number)| *number).collect())
    }

    fn merge(found: Vec<Vec<u32>>) -> Vec<u32> {
        found.concat()
    }
}

/// A test worker that stores one replica, together with the records that the test expects the replica to
/// contain.
struct Worker {
    directory: TempDir,
    store: ReplicaStore,
    engine: Option<OpenEngine<Numbers>>,
    expected: BTreeSet<u32>,
}

/// An action on one of two workers. Where a source is needed, it is the other worker.
#[derive(Debug, Clone, Copy)]
enum Action {
    Insert,
    InsertAtBoth,
    Fill,
    Query,
    Restart,
    LoseEngine,
    CorruptEngine,
    Release,
}

const NOW_MS: u64 = 1_000_000;

fn node(worker: usize) -> NodeId {
    format!("w{worker}").parse().unwrap()
}

fn shard_id() -> PartOf {
    PartOf { set: "heat".parse().unwrap(), part: Part::try_from(0).unwrap() }
}

fn config() -> ReplicaStoreConfig {
    ReplicaStoreConfig { cluster: "media".to_owned(), bytes_max: 1 << 30 }
}

fn shard_config(count: u64, present: &[usize]) -> Orders {
    let present = present.iter().map(|worker| node(*worker)).collect();
    let replica_set = Places { number: PlacesNumber { count, lot: 0 }, present, former: BTreeSet::new() };
    Orders { places: replica_set, ..Orders::default() }
}

fn write(number: u32, shard_config: &Orders) -> Write {
    let mut names = (0..).map(|suffix| ObjectName::new(&format!("{number}-{suffix}")).unwrap());
    let content: Bytes = postcard::to_vec(&vec![number]).unwrap().into();
    let what = What::Records { bytes: content.len() as u64, digest: ObjectDigest::of(&content) };
    Write {
        of: shard_id(),
        orders: shard_config.clone(),
        name: names.find(|name| Part::of(name) == shard_id().part).unwrap(),
        entry: Entry { stamp: Stamp { ms: NOW_MS + u64::from(number), lot: 1 }, what },
        content: Content::Small(content),
    }
}

impl Worker {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let store = ReplicaStore::open(directory.path(), config()).unwrap();
        Self { directory, store, engine: None, expected: BTreeSet::new() }
    }

    fn engines(&self) -> PathBuf {
        self.directory.path().join("engines")
    }

    fn insert(&mut self, me: usize, number: u32, shard_config: &Orders) {
        let written = self.store.write(NOW_MS, &node(me), &[write(number, shard_config)]).unwrap();
        assert_eq!(written, [Written::Kept]);
        self.expected.insert(number);
    }

    fn query(&mut self) -> Vec<u32> {
        let engine =
            catch_up::<Numbers>(&self.store, &self.engines(), &shard_id(), NOW_MS, self.engine.take())
                .unwrap();
        let mut found = engine.as_ref().map(|engine| engine.query(&()).unwrap()).unwrap_or_default();
        self.engine = engine;
        found.sort_unstable();
        found
    }

    fn restart(self) -> Self {
        let Self { directory, store, expected, .. } = self;
        drop(store);
        let store = ReplicaStore::open(directory.path(), config()).unwrap();
        Self { directory, store, engine: None, expected }
    }
}

fn perform(
    workers: &mut BTreeMap<usize, Worker>,
    me: usize,
    action: Action,
    next: u32,
    replica_set_number: &mut u64,
) {
    let both = shard_config(*replica_set_number, &[0, 1]);
    match action {
        Action::Insert => workers.get_mut(&me).unwrap().insert(me, next, &both),
        Action::InsertAtBoth => workers.iter_mut().for_each(|(me, worker)| worker.insert(*me, next, &both)),
        Action::Fill => {
            let source = workers[&(1 - me)].expected.clone();
            source.into_iter().for_each(|number| workers.get_mut(&me).unwrap().insert(me, number, &both));
        }
        Action::Query => {
            let worker = workers.get_mut(&me).unwrap();
            assert_eq!(worker.query(), worker.expected.iter().copied().collect::<Vec<_>>());
        }
        Action::Restart => {
            let worker = workers.remove(&me).unwrap().restart();
            workers.insert(me, worker);
        }
        Action::LoseEngine => {
            let worker = workers.get_mut(&me).unwrap();
            worker.engine = None;
            // The directory does not exist before the first query.
            let _ = fs::remove_dir_all(worker.engines());
        }
        Action::CorruptEngine => {
            let worker = workers.get_mut(&me).unwrap();
            if let Some(engine) = worker.engine.take() {
                fs::write(&engine.engine().file, "nonsense").unwrap();
            }
        }
        Action::Release => {
            *replica_set_number += 1;
            let worker = workers.get_mut(&me).unwrap();
            let elsewhere = shard_config(*replica_set_number, &[1 - me]);
            worker.store.learn(&shard_id(), &elsewhere).unwrap();
            let released = worker.store.release(&shard_id(), elsewhere.places.number, &node(me)).unwrap();
            assert_eq!(released, Released::Gone);
            worker.expected.clear();
            *replica_set_number += 1;
        }
    }
}

fn actions() -> impl Strategy<Value = Action> {
    prop_oneof![
        3 => Just(Action::Insert),
        3 => Just(Action::InsertAtBoth),
        3 => Just(Action::Fill),
        4 => Just(Action::Query),
        1 => Just(Action::Restart),
        1 => Just(Action::LoseEngine),
        1 => Just(Action::CorruptEngine),
        1 => Just(Action::Release),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn each_record_counts_once(actions in proptest::collection::vec((0_usize..2, actions()), 1..20)) {
        let mut workers: BTreeMap<usize, Worker> = (0..2).map(|me| (me, Worker::new())).collect();
        let mut replica_set_number = 1;
        for (next, (me, action)) in (0..).zip(actions) {
            perform(&mut workers, me, action, next, &mut replica_set_number);
        }
        for me in 0..2 {
            perform(&mut workers, me, Action::Fill, 0, &mut replica_set_number);
            perform(&mut workers, me, Action::Query, 0, &mut replica_set_number);
        }
    }
}

#[test]
fn queries_for_unknown_replicas_leave_no_engines() {
    let directory = TempDir::new().unwrap();
    let store = ReplicaStore::open(directory.path(), config()).unwrap();
    assert_eq!(store.write(NOW_MS, &node(0), &[write(7, &shard_config(1, &[0]))]).unwrap(), [Written::Kept]);
    let server = RecordServer::<Numbers>::new(&DataServer::new(store, || NOW_MS));
    for number in 0..100 {
        let set = format!("set-{number}").parse().unwrap();
        let (found, missing) = server.answer(&RecordsQuery { set, parts: vec![shard_id().part], query: () });
        assert_eq!((found.len(), missing.len(), server.engines_open()), (0, 1, 0));
    }
    let request = RecordsQuery { set: shard_id().set, parts: vec![shard_id().part], query: () };
    assert_eq!((server.answer(&request).0, server.engines_open()), (vec![7], 1));
}

#[test]
fn expired_records_are_not_counted() {
    let mut worker = Worker::new();
    let both = shard_config(1, &[0, 1]);
    (0..4).for_each(|number| worker.insert(0, number, &both));
    assert_eq!(worker.query(), [0, 1, 2, 3]);
    let with_retention = Orders { keep_ms: Some(10), ..shard_config(2, &[0, 1]) };
    worker.store.learn(&shard_id(), &with_retention).unwrap();
    let query = |worker: &mut Worker, now_ms| {
        let engine =
            catch_up::<Numbers>(&worker.store, &worker.engines(), &shard_id(), now_ms, worker.engine.take());
        worker.engine = engine.unwrap();
        worker.engine.as_ref().unwrap().query(&()).unwrap()
    };
    assert_eq!(query(&mut worker, NOW_MS + 12), [2, 3]);
    while worker.store.tidy(NOW_MS + 13).unwrap() {}
    assert_eq!(query(&mut worker, NOW_MS + 13), [3]);
    worker.engine = None;
    fs::remove_dir_all(worker.engines()).unwrap();
    assert_eq!(query(&mut worker, NOW_MS + 13), [3], "the engine should be rebuilt");
}
