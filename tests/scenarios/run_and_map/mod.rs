//! `Control::run` and `Control::map` on real nodes, including the loss of workers while tasks run.

mod partition;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use phalanx::{
    Config, Control, JobClass, JobHandler, NodeId, Nothing, PayloadError, Reason, Requirements, RunError,
    Signal, TaskContext, WorkerBuilder,
};
use serde::{Deserialize, Serialize};
use tests::{Cluster, soon, until};
use tokio::sync::watch;

/// A job class whose task squares a number.
struct Square;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Number {
    number: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    title: Option<String>,
}

impl Number {
    fn new(number: u64) -> Self {
        Self { number, title: Some(String::new()) }
    }
}

/// The error with which a test task fails if its input is [`WRONG`] or if it is stopped.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Odd;

/// The input that makes a task run until it is stopped.
const ENDLESS: u64 = u64::MAX;

/// The input that makes a task fail.
const WRONG: u64 = u64::MAX - 1;

impl JobClass for Square {
    const NAME: &'static str = "square";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = Number;
    type Output = u64;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Odd;
}

/// A shared record of the tasks that the workers have started and stopped.
#[derive(Clone, Default)]
struct Log(Arc<watch::Sender<LogState>>);

#[derive(Default)]
struct LogState {
    /// The workers that started a task for each input.
    started: BTreeMap<u64, Vec<NodeId>>,
    /// The input and worker of each task that received a stop signal.
    stopped: Vec<(u64, NodeId)>,
    /// The current number of tasks on each worker. `peak` is the highest value seen.
    running: BTreeMap<NodeId, u32>,
    peak: u32,
}

struct Squarer {
    log: Log,
    /// The names of the workers on which tasks hang: they never finish unless they are stopped.
    stuck: Arc<Mutex<BTreeSet<String>>>,
}

/// A guard that counts a task as running until it is dropped.
struct Running(Log, NodeId);

impl Running {
    fn begin(log: &Log, worker: &NodeId, number: u64) -> Self {
        log.0.send_modify(|state| {
            state.started.entry(number).or_default().push(worker.clone());
            let running = state.running.entry(worker.clone()).or_default();
            *running += 1;
            state.peak = state.peak.max(*running);
        });
        Self(log.clone(), worker.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| *state.running.entry(self.1.clone()).or_default() -= 1);
    }
}

impl JobHandler<Square> for Squarer {
    async fn task(&self, cx: TaskContext<Square>, Number { number, .. }: Number) -> Result<u64, Odd> {
        let worker = cx.worker().clone();
        let _running = Running::begin(&self.log, &worker, number);
        if number == WRONG {
            return Err(Odd);
        }
        let is_stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner).contains(worker.as_str());
        if number != ENDLESS && !is_stuck {
            return Ok(number * number);
        }
        while let Some(signal) = cx.recv().await {
            if matches!(signal, Signal::Stop { .. }) {
                self.log.0.send_modify(|state| state.stopped.push((number, worker.clone())));
                return Err(Odd);
            }
        }
        pending().await
    }
}

struct Fixture {
    cluster: Cluster,
    log: Log,
    stuck: Arc<Mutex<BTreeSet<String>>>,
}

impl Fixture {
    async fn start(workers: &[&str]) -> Self {
        Self::start_with(Cluster::config(), workers).await
    }

    async fn start_with(config: Config, workers: &[&str]) -> Self {
        let cluster = Cluster::start_with(config, &["running-c"], &[]).await;
        let mut fixture = Self { cluster, log: Log::default(), stuck: Arc::default() };
        for name in workers {
            fixture.add(name).await;
        }
        let found = fixture.control().wait_for_workers(&fit(), workers.len()).await.unwrap();
        assert_eq!(found.len(), workers.len());
        fixture
    }

    fn builder(&self, name: &str) -> WorkerBuilder {
        let handler = Squarer { log: self.log.clone(), stuck: self.stuck.clone() };
        self.cluster.worker_builder(name).labels("crew".parse().unwrap()).job::<Square>(handler)
    }

    async fn add(&mut self, name: &str) {
        self.cluster.adopt_worker(self.builder(name).start().await.unwrap());
    }

    fn control(&self) -> &Control {
        self.cluster.control("running-c")
    }

    fn make_stuck(&self, worker: &str) {
        self.stuck.lock().unwrap_or_else(PoisonError::into_inner).insert(worker.to_owned());
    }

    fn start_count(&self, number: u64) -> usize {
        self.log.0.borrow().started.get(&number).map_or(0, Vec::len)
    }

    async fn stopped(&self, number: u64) {
        let mut state = self.log.0.subscribe();
        let is_stopped = state.wait_for(|state| state.stopped.iter().any(|(stopped, _)| *stopped == number));
        drop(soon("the task receives a stop signal", is_stopped).await);
    }
}

fn fit() -> Requirements {
    Requirements { selector: "crew".parse().unwrap(), ..Requirements::default() }
}

/// Halfway through the map, one of three workers stops finishing tasks, and crashes once it has reached its
/// task limit. Every task still yields its result exactly once.
#[tokio::test(flavor = "multi_thread")]
async fn map_survives_worker_loss_and_yields_each_result_once() {
    const COUNT: u64 = 600;
    let mut fixture = Fixture::start(&["ant", "bee", "cat"]).await;
    let tasks = (0..COUNT).map(Number::new);
    let map = fixture.control().map::<Square>(tasks).restarts(3).retry_timeout(Duration::ZERO).per_worker(4);
    let progress = map.progress();
    let mut results = map.as_they_come();
    let mut outputs = BTreeSet::new();
    while outputs.len() < COUNT as usize {
        if outputs.len() == COUNT as usize / 2 {
            fixture.make_stuck("bee");
        }
        let is_full = fixture.log.0.borrow().running.get(&"bee".parse().unwrap()) == Some(&4);
        if is_full && outputs.len() > COUNT as usize / 2 && fixture.cluster.workers().count() == 3 {
            drop(fixture.cluster.take_worker("bee"));
        }
        let (number, output) =
            soon("the next result arrives", results.next()).await.expect("there is one result per task");
        assert_eq!(output.unwrap(), number * number);
        assert!(outputs.insert(number), "{number} came twice");
    }
    assert!(results.next().await.is_none());
    assert_eq!(fixture.cluster.workers().count(), 2, "one worker should have been lost during the map");
    let progress = *progress.borrow();
    assert_eq!(
        (progress.total, progress.begun, progress.done, progress.failed),
        (Some(COUNT), COUNT, COUNT, 0)
    );
    let again = fixture.log.0.borrow().started.values().filter(|workers| workers.len() > 1).count() as u64;
    assert!(again >= 1 && again <= progress.restarts, "{again} ran again, {progress:?}");
    assert_eq!(fixture.log.0.borrow().peak, 4);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_is_restarted_only_if_restarts_are_allowed() {
    let mut fixture = Fixture::start(&["ant"]).await;
    let control = fixture.control().clone();
    assert_eq!(control.run::<Square>(Number::new(7)).await.unwrap(), 49);

    // If the worker crashes and the caller has not allowed restarts, the run fails with `Lost`.
    let lost =
        tokio::spawn(control.run::<Square>(Number::new(ENDLESS)).retry_timeout(Duration::ZERO).into_future());
    until("the task runs", async || fixture.start_count(ENDLESS) == 1).await;
    drop(fixture.cluster.take_worker("ant"));
    let error = soon("the loss is reported", lost).await.unwrap().unwrap_err();
    assert!(
        matches!(&error, RunError::Lost { worker, restarts: 0, .. } if worker.as_str() == "ant"),
        "{error}"
    );
    assert!(error.to_string().contains("restarts"), "{error}");

    // A worker that shuts down stops its tasks. A task that allows restarts then starts on another worker.
    fixture.add("bee").await;
    control.wait_for_workers(&fit(), 1).await.unwrap();
    fixture.make_stuck("bee");
    let moved = tokio::spawn(control.run::<Square>(Number::new(8)).restarts(1).into_future());
    until("the task runs", async || fixture.start_count(8) == 1).await;
    fixture.add("cat").await;
    fixture.cluster.take_worker("bee").shutdown().await;
    assert_eq!(soon("another worker takes over", moved).await.unwrap().unwrap(), 64);
    assert_eq!(fixture.start_count(ENDLESS), 1, "the task should have started only once");
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_tasks_are_stopped_and_errors_are_descriptive() {
    let fixture = Fixture::start(&["ant", "bee"]).await;
    let control = fixture.control();

    // The task is stopped when its caller is dropped, and when its deadline passes.
    let dropped = tokio::spawn(control.run::<Square>(Number::new(ENDLESS)).into_future());
    until("the task runs", async || fixture.start_count(ENDLESS) == 1).await;
    dropped.abort();
    fixture.stopped(ENDLESS).await;
    fixture.make_stuck("ant");
    fixture.make_stuck("bee");
    let late = control.run::<Square>(Number::new(5)).deadline(Duration::from_millis(500)).await;
    assert!(matches!(late, Err(RunError::TooLate)), "{late:?}");
    fixture.stopped(5).await;
    fixture.stuck.lock().unwrap().clear();

    // By default the first error ends a map. With `all`, each task has its own result.
    let numbers = || [2, WRONG, 3].map(Number::new);
    let error = control.map::<Square>(numbers()).await.unwrap_err();
    assert_eq!((error.number, error.to_string().contains("Odd")), (1, true), "{error}");
    let all = control.map::<Square>(numbers()).all().await;
    assert!(matches!(&all[..], [Ok(4), Err(RunError::Failed { error: Odd, .. }), Ok(9)]), "{all:?}");

    // An input that cannot be serialized is not sent.
    let error = control.run::<Square>(Number { number: 1, title: None }).await.unwrap_err();
    assert!(matches!(error, RunError::Payload(PayloadError::FieldLeftOut { field: "title", .. })), "{error}");
    let worker = control.worker(fixture.cluster.worker("ant").id());
    let error = worker.start::<Square>(Number { number: 1, title: None }).await.err().unwrap();
    assert!(matches!(error.reason(), Some(Reason::Panicked(_))), "{error}");
    for expected in ["Number", "title", "skip_serializing_if", "not executed"] {
        assert!(error.to_string().contains(expected), "{expected}: {error}");
    }
    assert_eq!(fixture.start_count(1), 0);

    // If no worker is eligible, the reasons are returned immediately. If too few are, they are returned after
    // the timeout.
    let gpu = Requirements { selector: "gpu".parse().unwrap(), ..Requirements::default() };
    let error = control.run::<Square>(Number::new(1)).requirements(gpu.clone()).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "no worker can take the task: of 3 nodes, 2 lack gpu, 1 lacks class square version 1"
    );
    let error = control.wait_for_workers(&fit(), 3).within(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(error.fitting.len(), 2);
    assert_eq!(error.to_string(), "2 of 3 wanted workers fit; the others do not: of 1 node, 1 lacks crew");
    fixture.cluster.shutdown().await;
}

/// Dropping a map stops all its tasks, even if they outnumber the stop requests that can be queued for
/// disconnected workers.
#[tokio::test(flavor = "multi_thread")]
async fn dropping_large_map_stops_all_its_tasks() {
    const COUNT: u32 = 2_000;
    let fixture = Fixture::start(&["ant"]).await;
    fixture.make_stuck("ant");
    let tasks = (0..u64::from(COUNT)).map(Number::new);
    let map = fixture.control().map::<Square>(tasks).per_worker(COUNT).at_once(COUNT as usize);
    let map = tokio::spawn(map.into_future());
    let running = || fixture.log.0.borrow().running.values().sum::<u32>();
    until("all tasks run", async || running() == COUNT).await;
    map.abort();
    until("every task is stopped", async || running() == 0).await;
    fixture.cluster.shutdown().await;
}

/// A map pulls inputs from its iterator only as capacity allows, so its memory use does not grow with their
/// number.
#[tokio::test(flavor = "multi_thread")]
async fn map_pulls_inputs_lazily() {
    let fixture = Fixture::start(&["ant", "bee"]).await;
    let taken = AtomicU64::new(0);
    let endless = (0..).map(|number| {
        taken.store(number + 1, Relaxed);
        Number::new(number)
    });
    let mut results = fixture.control().map::<Square>(endless).at_once(16).in_order();
    for number in 0..200_u64 {
        assert_eq!(results.next().await.unwrap().unwrap(), number * number);
        let taken = taken.load(Relaxed);
        assert!(taken <= number + 16, "{taken} inputs were pulled by result {number}");
    }
    drop(results);
    fixture.cluster.shutdown().await;
}
