//! Tests of a store that fills up, panics and recovers.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use phalanx_base::Work;
use proptest::prelude::*;
use tokio::time::{Instant, timeout};

use super::backlog::RETRY_PAUSE_MAX;
use super::*;
use crate::runtime::store::MemoryStore;

/// Much longer than the maximum backoff.
const PATIENCE: Duration = Duration::from_secs(100);

/// A spawner that runs everything on the test's runtime, whose paused clock advances when it is idle.
struct Here;

impl Spawn for Here {
    fn spawn(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_user(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Health {
    Good,
    /// Only values of at most one byte can be written.
    Full,
    Panics,
}

/// A store that fails on demand and counts write attempts.
struct Frail {
    values: MemoryStore,
    state: Mutex<(Health, u32)>,
}

impl Frail {
    fn set(&self, health: Health) {
        self.state.lock().unwrap().0 = health;
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        self.values.read(name).unwrap()
    }
}

impl Store for Frail {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.values.read(name)
    }

    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        let health = {
            let mut state = self.state.lock().unwrap();
            state.1 += 1;
            state.0
        };
        assert_ne!(health, Health::Panics);
        if health == Health::Full && value.len() > 1 {
            return Err(StoreError("no room".into()));
        }
        self.values.write(name, value)
    }
}

/// Shared by all test cases, because creating it starts threads.
static REAL: LazyLock<Environment> = LazyLock::new(|| Environment::real().unwrap());

struct Bench {
    store: Arc<Frail>,
    storing: Storing,
    notices: watch::Receiver<Arc<[Notice]>>,
}

fn bench() -> Bench {
    let store = Arc::new(Frail { values: MemoryStore::default(), state: Mutex::new((Health::Good, 0)) });
    let environment = Environment { store: store.clone(), ..REAL.clone() };
    let board = NoticeBoard::default();
    let notices = board.read();
    let storing = Storing::new(&environment, Arc::new(NodeSpawn::new(Arc::new(Here))), board);
    Bench { store, storing, notices }
}

impl Bench {
    /// Waits until the `StoreBehind` notice is cleared.
    async fn caught_up(&mut self) {
        let caught_up = self.notices.wait_for(|notices| notices.is_empty());
        timeout(PATIENCE, caught_up).await.expect("the store is still behind").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_is_confirmed_only_if_the_store_has_it() {
    let bench = bench();
    let keep = |name, value: &'static str| bench.storing.keep_confirmed(name, value.into());
    bench.store.set(Health::Full);
    assert!(!keep("a", "long").await);
    assert!(!keep("a", "long").await);
    assert!(keep("b", "s").await);
    bench.store.set(Health::Good);
    assert!(keep("a", "long").await);
    assert_eq!(bench.store.read("a").unwrap(), b"long");
}

#[tokio::test(start_paused = true)]
async fn what_a_full_disk_has_refused_is_stored_when_it_has_room() {
    let mut bench = bench();
    bench.storing.keep("a", &b"first"[..]);
    bench.store.set(Health::Full);
    bench.storing.keep("a", &b"second"[..]);
    bench.storing.keep("b", &b"s"[..]);
    assert_eq!(bench.store.read("b").unwrap(), b"s", "a value that fits must still be stored");
    let told = bench.notices.borrow_and_update().clone();
    let [Notice::StoreBehind { since_unix_ms, reason }] = &told[..] else { panic!("{told:?}") };
    assert!(reason.contains("no room"), "{reason}");
    sleep(PATIENCE).await;
    let later = bench.notices.borrow_and_update().clone();
    assert_eq!(
        later[0].store_behind_since(),
        Some(*since_unix_ms),
        "the notice must keep the time of the first failure"
    );
    assert_eq!(bench.store.read("a").unwrap(), b"first", "the previous value must be unchanged");
    bench.store.set(Health::Good);
    bench.caught_up().await;
    assert_eq!(bench.store.read("a").unwrap(), b"second");
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_stays_full_is_asked_seldom() {
    let bench = bench();
    bench.store.set(Health::Full);
    bench.storing.keep("a", &b"value"[..]);
    sleep(Duration::from_secs(3_600)).await;
    let asked = bench.store.state.lock().unwrap().1;
    assert!((100..=130).contains(&asked), "{asked} attempts in an hour");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_tries_once_more_and_a_store_that_panics_has_failed() {
    let bench = bench();
    bench.store.set(Health::Panics);
    bench.storing.keep("a", &b"value"[..]);
    bench.store.set(Health::Good);
    bench.storing.finish().await;
    assert_eq!(bench.store.read("a").unwrap(), b"value");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each change has a name, a value, the store's health, and the seconds to sleep afterwards.
    #[test]
    fn after_any_failures_the_store_holds_the_last_value_of_each_name(
        changes in prop::collection::vec((
            prop::sample::select(vec!["a", "b", "c"]),
            prop::collection::vec(any::<u8>(), 0..3),
            prop::sample::select(vec![Health::Good, Health::Full]),
            0..40_u64,
        ), 1..30),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(async {
            let mut bench = bench();
            let mut last = BTreeMap::new();
            for (name, value, health, seconds) in changes {
                bench.store.set(health);
                bench.storing.keep(name, value.clone());
                last.insert(name, value);
                sleep(Duration::from_secs(seconds)).await;
            }
            bench.store.set(Health::Good);
            let began = Instant::now();
            bench.caught_up().await;
            assert!(began.elapsed() <= RETRY_PAUSE_MAX, "{:?}", began.elapsed());
            for (name, value) in last {
                assert_eq!(bench.store.read(name).unwrap(), value);
            }
        });
    }
}
