//! Tests of a store that fills up, panics and recovers.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use phalanx_base::Work;
use proptest::prelude::*;
use tokio::time::{Instant, timeout};

use super::backlog::RETRY_BACKOFF_MAX;
use super::*;
use crate::runtime::store::MemoryStore;

/// The timeout of these tests, which is much longer than the maximum backoff.
const TIMEOUT: Duration = Duration::from_secs(100);

/// A spawner that runs everything on the test's runtime, whose paused clock advances when it is idle.
struct TestSpawn;

impl Spawn for TestSpawn {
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
struct FlakyStore {
    values: MemoryStore,
    state: Mutex<(Health, u32)>,
}

impl FlakyStore {
    fn set(&self, health: Health) {
        self.state.lock().unwrap().0 = health;
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        self.values.read(name).unwrap()
    }
}

impl Store for FlakyStore {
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

/// The real environment. All test cases share it, because creating one starts threads.
static REAL: LazyLock<Environment> = LazyLock::new(|| Environment::real().unwrap());

struct Fixture {
    store: Arc<FlakyStore>,
    storing: StoreWriter,
    notices: watch::Receiver<Arc<[Notice]>>,
}

fn fixture() -> Fixture {
    let store = Arc::new(FlakyStore { values: MemoryStore::default(), state: Mutex::new((Health::Good, 0)) });
    let environment = Environment { store: store.clone(), ..REAL.clone() };
    let notice_board = NoticeRegistry::default();
    let notices = notice_board.read();
    let storing = StoreWriter::new(&environment, Arc::new(NodeSpawn::new(Arc::new(TestSpawn))), notice_board);
    Fixture { store, storing, notices }
}

impl Fixture {
    /// Waits until the `StoreBehind` notice is cleared.
    async fn caught_up(&mut self) {
        let caught_up = self.notices.wait_for(|notices| notices.is_empty());
        timeout(TIMEOUT, caught_up).await.expect("the store is still behind").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_is_confirmed_only_if_the_store_has_it() {
    let fixture = fixture();
    let keep = |name, value: &'static str| fixture.storing.put_confirmed(name, value.into());
    fixture.store.set(Health::Full);
    assert!(!keep("a", "long").await);
    assert!(!keep("a", "long").await);
    assert!(keep("b", "s").await);
    fixture.store.set(Health::Good);
    assert!(keep("a", "long").await);
    assert_eq!(fixture.store.read("a").unwrap(), b"long");
}

#[tokio::test(start_paused = true)]
async fn write_is_retried_when_full_disk_has_space_again() {
    let mut fixture = fixture();
    fixture.storing.put("a", &b"first"[..]);
    fixture.store.set(Health::Full);
    fixture.storing.put("a", &b"second"[..]);
    fixture.storing.put("b", &b"s"[..]);
    assert_eq!(fixture.store.read("b").unwrap(), b"s", "a value that fits must still be stored");
    let notices = fixture.notices.borrow_and_update().clone();
    let [Notice::StoreBehind { since_unix_ms, reason }] = &notices[..] else { panic!("{notices:?}") };
    assert!(reason.contains("no room"), "{reason}");
    sleep(TIMEOUT).await;
    let later = fixture.notices.borrow_and_update().clone();
    assert_eq!(
        later[0].store_behind_since(),
        Some(*since_unix_ms),
        "the notice must keep the time of the first failure"
    );
    assert_eq!(fixture.store.read("a").unwrap(), b"first", "the previous value must be unchanged");
    fixture.store.set(Health::Good);
    fixture.caught_up().await;
    assert_eq!(fixture.store.read("a").unwrap(), b"second");
}

#[tokio::test(start_paused = true)]
async fn retries_on_full_disk_back_off() {
    let fixture = fixture();
    fixture.store.set(Health::Full);
    fixture.storing.put("a", &b"value"[..]);
    sleep(Duration::from_secs(3_600)).await;
    let attempts = fixture.store.state.lock().unwrap().1;
    assert!((100..=130).contains(&attempts), "{attempts} attempts in an hour");
}

#[tokio::test(start_paused = true)]
async fn write_that_panicked_is_retried_at_shutdown() {
    let fixture = fixture();
    fixture.store.set(Health::Panics);
    fixture.storing.put("a", &b"value"[..]);
    fixture.store.set(Health::Good);
    fixture.storing.finish().await;
    assert_eq!(fixture.store.read("a").unwrap(), b"value");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Whatever failures occur, the store must end up with the last value of each name. Each generated change
    /// has a name, a value, the store's health, and the seconds to sleep afterwards.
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
            let mut fixture = fixture();
            let mut last = BTreeMap::new();
            for (name, value, health, seconds) in changes {
                fixture.store.set(health);
                fixture.storing.put(name, value.clone());
                last.insert(name, value);
                sleep(Duration::from_secs(seconds)).await;
            }
            fixture.store.set(Health::Good);
            let began = Instant::now();
            fixture.caught_up().await;
            assert!(began.elapsed() <= RETRY_BACKOFF_MAX, "{:?}", began.elapsed());
            for (name, value) in last {
                assert_eq!(fixture.store.read(name).unwrap(), value);
            }
        });
    }
}
