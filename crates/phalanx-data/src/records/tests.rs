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

use super::engine::{Engine, RecordsQuery, Stamped};
use super::feeding::{Fed, feed};
use super::server::RecordServer;
use crate::depot::{Content, Depot, DepotConfig, Released, Write, Written};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::part::{Part, PartOf};
use crate::places::{Orders, Places, PlacesNumber};
use crate::server::DataServer;
use crate::stamp::Stamp;

/// A test engine that stores its records, which are numbers, in one file.
struct Numbers {
    file: PathBuf,
    applied: u64,
    numbers: Vec<(u64, u32)>,
}

impl Numbers {
    fn keep(&self) -> Result<(), AnyError> {
        let new = self.file.with_extension("new");
        fs::write(&new, postcard::to_stdvec(&(self.applied, &self.numbers))?)?;
        Ok(fs::rename(new, &self.file)?)
    }
}

impl Engine for Numbers {
    const NAME: &'static str = "numbers";
    const VERSION: u32 = 1;
    type Write = u32;
    type Query = ();
    type Found = Vec<u32>;

    fn open(folder: &Path) -> Result<Self, AnyError> {
        let file = folder.join("numbers");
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
        self.keep()
    }

    fn forget(&mut self, before_ms: u64) -> Result<(), AnyError> {
        self.numbers.retain(|(ms, _)| *ms >= before_ms);
        self.keep()
    }

    fn query(&self, (): &()) -> Result<Vec<u32>, AnyError> {
        Ok(self.numbers.iter().map(|(_, number)| *number).collect())
    }

    fn merge(found: Vec<Vec<u32>>) -> Vec<u32> {
        found.concat()
    }
}

/// A worker with one replica, and the records that it should have.
struct Worker {
    folder: TempDir,
    depot: Depot,
    fed: Option<Fed<Numbers>>,
    expected: BTreeSet<u32>,
}

/// An action on one of two workers. Where a source is needed, it is the other worker.
#[derive(Debug, Clone, Copy)]
enum Action {
    Insert,
    InsertAtBoth,
    Fill,
    Ask,
    Restart,
    LoseEngine,
    SpoilEngine,
    LetGo,
}

const NOW_MS: u64 = 1_000_000;

fn node(worker: usize) -> NodeId {
    format!("w{worker}").parse().unwrap()
}

fn part() -> PartOf {
    PartOf { set: "heat".parse().unwrap(), part: Part::try_from(0).unwrap() }
}

fn config() -> DepotConfig {
    DepotConfig { cluster: "media".to_owned(), bytes_max: 1 << 30 }
}

fn orders(count: u64, present: &[usize]) -> Orders {
    let present = present.iter().map(|worker| node(*worker)).collect();
    let places = Places { number: PlacesNumber { count, lot: 0 }, present, former: BTreeSet::new() };
    Orders { places, ..Orders::default() }
}

fn write(number: u32, orders: &Orders) -> Write {
    let mut names = (0..).map(|lot| ObjectName::new(&format!("{number}-{lot}")).unwrap());
    let content: Bytes = postcard::to_stdvec(&vec![number]).unwrap().into();
    let what = What::Records { bytes: content.len() as u64, digest: ObjectDigest::of(&content) };
    Write {
        of: part(),
        orders: orders.clone(),
        name: names.find(|name| Part::of(name) == part().part).unwrap(),
        entry: Entry { stamp: Stamp { ms: NOW_MS + u64::from(number), lot: 1 }, what },
        content: Content::Small(content),
    }
}

impl Worker {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let depot = Depot::open(folder.path(), config()).unwrap();
        Self { folder, depot, fed: None, expected: BTreeSet::new() }
    }

    fn engines(&self) -> PathBuf {
        self.folder.path().join("engines")
    }

    fn insert(&mut self, me: usize, number: u32, orders: &Orders) {
        let written = self.depot.write(NOW_MS, &node(me), &[write(number, orders)]).unwrap();
        assert_eq!(written, [Written::Kept]);
        self.expected.insert(number);
    }

    fn ask(&mut self) -> Vec<u32> {
        let fed = feed::<Numbers>(&self.depot, &self.engines(), &part(), NOW_MS, self.fed.take()).unwrap();
        let mut found = fed.as_ref().map(|fed| fed.query(&()).unwrap()).unwrap_or_default();
        self.fed = fed;
        found.sort_unstable();
        found
    }

    fn restart(self) -> Self {
        let Self { folder, depot, expected, .. } = self;
        drop(depot);
        let depot = Depot::open(folder.path(), config()).unwrap();
        Self { folder, depot, fed: None, expected }
    }
}

fn take(workers: &mut BTreeMap<usize, Worker>, me: usize, action: Action, next: u32, places: &mut u64) {
    let both = orders(*places, &[0, 1]);
    match action {
        Action::Insert => workers.get_mut(&me).unwrap().insert(me, next, &both),
        Action::InsertAtBoth => workers.iter_mut().for_each(|(me, worker)| worker.insert(*me, next, &both)),
        Action::Fill => {
            let given = workers[&(1 - me)].expected.clone();
            given.into_iter().for_each(|number| workers.get_mut(&me).unwrap().insert(me, number, &both));
        }
        Action::Ask => {
            let worker = workers.get_mut(&me).unwrap();
            assert_eq!(worker.ask(), worker.expected.iter().copied().collect::<Vec<_>>());
        }
        Action::Restart => {
            let worker = workers.remove(&me).unwrap().restart();
            workers.insert(me, worker);
        }
        Action::LoseEngine => {
            let worker = workers.get_mut(&me).unwrap();
            worker.fed = None;
            // The directory does not exist before the first query.
            let _ = fs::remove_dir_all(worker.engines());
        }
        Action::SpoilEngine => {
            let worker = workers.get_mut(&me).unwrap();
            if let Some(fed) = worker.fed.take() {
                fs::write(&fed.engine().file, "nonsense").unwrap();
            }
        }
        Action::LetGo => {
            *places += 1;
            let worker = workers.get_mut(&me).unwrap();
            let elsewhere = orders(*places, &[1 - me]);
            worker.depot.learn(&part(), &elsewhere).unwrap();
            let released = worker.depot.release(&part(), elsewhere.places.number, &node(me)).unwrap();
            assert_eq!(released, Released::Gone);
            worker.expected.clear();
            *places += 1;
        }
    }
}

fn actions() -> impl Strategy<Value = Action> {
    prop_oneof![
        3 => Just(Action::Insert),
        3 => Just(Action::InsertAtBoth),
        3 => Just(Action::Fill),
        4 => Just(Action::Ask),
        1 => Just(Action::Restart),
        1 => Just(Action::LoseEngine),
        1 => Just(Action::SpoilEngine),
        1 => Just(Action::LetGo),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn each_record_counts_once(actions in proptest::collection::vec((0_usize..2, actions()), 1..20)) {
        let mut workers: BTreeMap<usize, Worker> = (0..2).map(|me| (me, Worker::new())).collect();
        let mut places = 1;
        for (next, (me, action)) in (0..).zip(actions) {
            take(&mut workers, me, action, next, &mut places);
        }
        for me in 0..2 {
            take(&mut workers, me, Action::Fill, 0, &mut places);
            take(&mut workers, me, Action::Ask, 0, &mut places);
        }
    }
}

#[test]
fn questions_about_copies_that_are_not_there_leave_nothing() {
    let folder = TempDir::new().unwrap();
    let depot = Depot::open(folder.path(), config()).unwrap();
    assert_eq!(depot.write(NOW_MS, &node(0), &[write(7, &orders(1, &[0]))]).unwrap(), [Written::Kept]);
    let server = RecordServer::<Numbers>::new(&DataServer::new(depot, || NOW_MS));
    for number in 0..100 {
        let set = format!("set-{number}").parse().unwrap();
        let (found, missing) = server.answer(&RecordsQuery { set, parts: vec![part().part], query: () });
        assert_eq!((found.len(), missing.len(), server.engines_open()), (0, 1, 0));
    }
    let asked = RecordsQuery { set: part().set, parts: vec![part().part], query: () };
    assert_eq!((server.answer(&asked).0, server.engines_open()), (vec![7], 1));
}

#[test]
fn what_is_kept_no_longer_is_not_counted() {
    let mut worker = Worker::new();
    let both = orders(1, &[0, 1]);
    (0..4).for_each(|number| worker.insert(0, number, &both));
    assert_eq!(worker.ask(), [0, 1, 2, 3]);
    let keeping = Orders { keep_ms: Some(10), ..orders(2, &[0, 1]) };
    worker.depot.learn(&part(), &keeping).unwrap();
    let ask = |worker: &mut Worker, now_ms| {
        let fed = feed::<Numbers>(&worker.depot, &worker.engines(), &part(), now_ms, worker.fed.take());
        worker.fed = fed.unwrap();
        worker.fed.as_ref().unwrap().query(&()).unwrap()
    };
    assert_eq!(ask(&mut worker, NOW_MS + 12), [2, 3]);
    while worker.depot.tidy(NOW_MS + 13).unwrap() {}
    assert_eq!(ask(&mut worker, NOW_MS + 13), [3]);
    worker.fed = None;
    fs::remove_dir_all(worker.engines()).unwrap();
    assert_eq!(ask(&mut worker, NOW_MS + 13), [3], "the engine should be rebuilt");
}
