//! The contract of a task handler. Where it applies to both, a test runs its handler as a task and as an item.

use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use phalanx::prelude::*;
use phalanx::{BatchItem, ItemState, Schedule, TaskHandle};
use tests::{Cluster, DEADLINE, soon};
use tokio::sync::watch;

use super::{add_worker, wait_for};

job_class! { struct Work = "work", version 1 { task: Step => String, event: u32, error: String } }

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Step {
    /// Returns once the gate is open, and never looks for a request to stop.
    IgnoreStop,
    /// Returns a partial output when it receives a request to stop, unless the gate is open.
    ReceiveStop,
    /// Like `ReceiveStop`, with `is_stop_requested`.
    PollStop,
    /// Runs a blocking closure until the gate is open, and leaves it behind when asked to stop.
    Block,
    Emit(u32),
    Fail {
        is_final: bool,
    },
    Tick,
}

async fn receive_stop(cx: &TaskContext<Work>) {
    while !matches!(cx.recv().await, None | Some(Signal::Stop { .. })) {}
}

/// The state that a test shares with its handlers.
#[derive(Clone, Default)]
struct Shared {
    log: watch::Sender<Vec<String>>,
    gate: watch::Sender<bool>,
}

impl Shared {
    fn record(&self, line: impl Into<String>) {
        self.log.send_modify(|log| log.push(line.into()));
    }

    async fn wait_until_recorded(&self, lines: &[&str]) {
        let mut log = self.log.subscribe();
        let log = soon("the handler proceeds", log.wait_for(|log| log.len() >= lines.len())).await.unwrap();
        assert_eq!(*log, lines);
    }

    async fn gate_opens(&self) {
        self.gate.subscribe().wait_for(|is_open| *is_open).await.unwrap();
    }

    async fn run(self, cx: TaskContext<Work>, step: Step) -> Result<String, String> {
        let attempt = cx.item().map_or(1, |item| item.attempt);

        // Read the gate first, because a test may open it as soon as it sees the start.
        let was_open = *self.gate.borrow();
        self.record(format!("start {attempt}"));

        match step {
            Step::ReceiveStop | Step::PollStop | Step::Block if was_open => {}
            Step::IgnoreStop => self.gate_opens().await,
            Step::ReceiveStop => {
                receive_stop(&cx).await;
                self.record(format!("stop {}", cx.is_stop_requested()));
                return Ok("partial".to_owned());
            }
            Step::PollStop => {
                let mut pages = tokio::time::interval(Duration::from_millis(5));
                while !cx.is_stop_requested() {
                    pages.tick().await;
                }
                self.record("stop true");
                return Ok("partial".to_owned());
            }
            Step::Block => {
                let shared = self.clone();
                let runtime = tokio::runtime::Handle::current();
                let closure = cx.blocking(move || {
                    runtime.block_on(shared.gate_opens());
                    shared.record("closure returns");
                });
                tokio::select! {
                    biased;
                    _ = closure => {}
                    () = receive_stop(&cx) => self.record("stop"),
                }
            }
            Step::Emit(count) => {
                for number in 0..count {
                    cx.emit(number).await?;
                }
            }
            Step::Fail { is_final } => {
                if is_final {
                    cx.no_retry();
                }
                return Err("no luck".to_owned());
            }
            Step::Tick => {
                let tick = cx.item().and_then(|item| item.tick);
                self.record(format!("tick {}", tick.is_some_and(|tick| tick > SystemTime::UNIX_EPOCH)));
            }
        }
        Ok("complete".to_owned())
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Route {
    Task,
    Item,
}

const ROUTES: [Route; 2] = [Route::Task, Route::Item];

enum Started {
    Task(TaskHandle<Work>),
    Item(BatchItem<Work>),
}

impl Started {
    fn output(&self) -> BoxFuture<'_, Option<String>> {
        match self {
            Self::Task(task) => soon("the task ends", task.output()).map(Result::ok).boxed(),
            Self::Item(item) => soon("the item ends", item.output()).map(|end| end.unwrap().ok()).boxed(),
        }
    }

    async fn cancel(&self) {
        match self {
            Self::Task(task) => task.stop(DEADLINE).await.unwrap(),
            Self::Item(item) => assert!(item.cancel().await.unwrap()),
        }
    }
}

struct Fixture {
    cluster: Cluster,
    control: Control,
    shared: Shared,
}

impl Fixture {
    async fn start() -> Self {
        let shared = Shared::default();
        let mut cluster = Cluster::start(&[], &[]).await;
        let events = shared.clone();
        let events = event_fn(async move |number: u32| events.record(number.to_string()));
        let control = cluster.control_builder("control").events::<Work>(events).start().await.unwrap();
        cluster.adopt_control(control.clone());

        let handler = shared.clone();
        let handler =
            task_fn(async move |cx: TaskContext<Work>, step: Step| handler.clone().run(cx, step).await);
        add_worker(&mut cluster, "worker", |worker| worker.job::<Work>(handler)).await;
        Self { cluster, control, shared }
    }

    fn worker(&self) -> &Worker {
        self.cluster.worker("worker")
    }

    async fn run(&self, route: Route, step: Step) -> Started {
        let started = match route {
            Route::Task => {
                Started::Task(self.control.worker(self.worker().id()).start::<Work>(step).await.unwrap())
            }
            Route::Item => {
                let queue = self.control.batch::<Work>([]).name("queue").open().await.unwrap();
                Started::Item(queue.push(step).await.unwrap())
            }
        };

        soon("the handler starts", self.shared.log.subscribe().wait_for(|log| !log.is_empty()))
            .await
            .unwrap();
        started
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_arrive_in_order() {
    for route in ROUTES {
        let fixture = Fixture::start().await;
        assert_eq!(fixture.run(route, Step::Emit(200)).await.output().await.unwrap(), "complete");

        let numbers = Vec::from_iter((0..200).map(|number| number.to_string()));
        let expected = Vec::from_iter(["start 1"].into_iter().chain(numbers.iter().map(String::as_str)));
        fixture.shared.wait_until_recorded(&expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancellation_asks_the_handler_to_stop() {
    for route in ROUTES {
        for step in [Step::ReceiveStop, Step::PollStop] {
            let fixture = Fixture::start().await;
            let started = fixture.run(route, step).await;
            started.cancel().await;

            fixture.shared.wait_until_recorded(&["start 1", "stop true"]).await;
            if let Started::Item(item) = started {
                wait_for(&item, ItemState::Cancelled).await;
                assert!(item.output().await.unwrap().is_err());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_worker_waits_for_the_handler_and_keeps_its_result() {
    for route in ROUTES {
        let fixture = Fixture::start().await;
        let started = fixture.run(route, Step::IgnoreStop).await;

        let open_gate = async {
            fixture.worker().wait_for(phalanx::NodeStatus::Stopping).await;
            fixture.shared.record("gate opens");
            fixture.shared.gate.send_replace(true);
        };
        let stop = async {
            fixture.worker().stop_tasks(DEADLINE).await;
            fixture.shared.record("stopped");
        };
        soon("the worker stops", async { tokio::join!(stop, open_gate) }).await;

        assert_eq!(started.output().await.unwrap(), "complete", "{route:?}");
        fixture.shared.wait_until_recorded(&["start 1", "gate opens", "stopped"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_is_dropped_at_the_end_of_the_grace() {
    for route in ROUTES {
        let fixture = Fixture::start().await;
        let _started = fixture.run(route, Step::IgnoreStop).await;

        soon("the worker stops", fixture.worker().stop_tasks(Duration::from_millis(50))).await;
        tests::until("the handler is dropped", async || fixture.shared.gate.receiver_count() == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn finishing_worker_sends_no_request_to_stop() {
    for route in ROUTES {
        let fixture = Fixture::start().await;
        let started = fixture.run(route, Step::Block).await;

        let open_gate = async {
            fixture.worker().wait_for(phalanx::NodeStatus::Standby).await;
            fixture.shared.gate.send_replace(true);
        };
        let finish = async {
            fixture.worker().finish_tasks().await;
            fixture.shared.record("finished");
        };
        soon("the worker finishes", async { tokio::join!(finish, open_gate) }).await;

        assert_eq!(started.output().await.unwrap(), "complete");
        fixture.shared.wait_until_recorded(&["start 1", "closure returns", "finished"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn item_that_has_seen_its_worker_stop_runs_again_without_a_retry() {
    for step in [Step::ReceiveStop, Step::PollStop] {
        let fixture = Fixture::start().await;
        let started = fixture.run(Route::Item, step).await;
        soon("the worker stops", fixture.worker().stop_tasks(DEADLINE)).await;

        fixture.shared.gate.send_replace(true);
        fixture.worker().take_tasks().await;
        assert_eq!(started.output().await.unwrap(), "complete");
        fixture.shared.wait_until_recorded(&["start 1", "stop true", "start 1"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timeout_stops_the_handler_and_a_retry_waits_for_its_closure() {
    let Fixture { cluster: _cluster, control, shared } = Fixture::start().await;
    let timeout = Duration::from_millis(200);
    let error = control.batch::<Work>([Step::ReceiveStop]).timeout(timeout).await.unwrap_err();
    assert!(error.to_string().contains("time"), "{error}");
    shared.wait_until_recorded(&["start 1", "stop true"]).await;

    shared.log.send_replace(Vec::new());
    let queue = control.batch::<Work>([]).timeout(timeout).retries(1).retry_delay(Duration::ZERO);
    let item = queue.open().await.unwrap().push(Step::Block).await.unwrap();
    shared.wait_until_recorded(&["start 1", "stop"]).await;
    wait_for(&item, ItemState::Running).await;

    shared.gate.send_replace(true);
    shared.wait_until_recorded(&["start 1", "stop", "closure returns", "start 2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_knows_its_attempt_and_tick_and_can_forbid_retries() {
    let Fixture { cluster: _cluster, control, shared } = Fixture::start().await;
    for (is_final, starts) in [(true, &["start 1"][..]), (false, &["start 1", "start 2", "start 3"])] {
        let batch = control.batch::<Work>([Step::Fail { is_final }]).retries(2).retry_delay(Duration::ZERO);
        assert!(soon("the batch fails", batch.into_future()).await.is_err());
        assert_eq!(shared.log.send_replace(Vec::new()), starts);
    }

    control.batch::<Work>([Step::Tick]).await.unwrap();
    let leap_day = Schedule::new("rare", "0 0 29 2 *");
    Box::pin(control.batch::<Work>([Step::Tick]).schedule(leap_day)).await.unwrap();
    control.batches().schedules().run("rare").await.unwrap();
    shared.wait_until_recorded(&["start 1", "tick false", "start 1", "tick true"]).await;
}
