//! Every accepted item of a batch gets exactly one result, whichever nodes are lost meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx::prelude::*;
use phalanx::{Batch, BatchError, BatchErrorKind, BatchState, ClassId, ItemError, Resources, StateMode};
use phalanx_batch::internal::{Change, Filter, Items, Principal, Request, Response, Spec, Status};
use phalanx_jobs::items::{BatchId, Cause};
use tests::{Cluster, Probe, soon, until};
use tokio::sync::watch;

use crate::state::fixture::Fixture;

job_class! { struct Work = "work", version 1 { task: Step => Vec<u8>, error: String } }

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Step {
    /// Returns the number's bytes.
    Echo(u64),
    /// Like `Echo`, once the gate is open.
    Gated(u64),
    /// Like `Echo`, after failing this many times.
    Flaky(u64),
    /// Returns its input, repeated this many times.
    Repeat(Vec<u8>, usize),
    Panic,
}

fn echoes(numbers: impl IntoIterator<Item = u64>) -> Vec<Vec<u8>> {
    numbers.into_iter().map(|number| number.to_le_bytes().to_vec()).collect()
}

/// The state that a test shares with the handlers on its workers.
#[derive(Clone, Default)]
struct Handlers {
    starts: watch::Sender<BTreeMap<Step, u64>>,
    gate: watch::Sender<bool>,
}

impl Handlers {
    async fn run(self, step: Step) -> Result<Vec<u8>, String> {
        self.starts.send_modify(|starts| *starts.entry(step.clone()).or_default() += 1);
        if matches!(step, Step::Gated(_)) {
            self.gate.subscribe().wait_for(|is_open| *is_open).await.unwrap();
        }
        let starts = self.starts.borrow()[&step];
        match step {
            Step::Flaky(failures) if starts <= failures => Err(format!("failure {starts}")),
            Step::Echo(number) | Step::Gated(number) | Step::Flaky(number) => {
                Ok(number.to_le_bytes().to_vec())
            }
            Step::Repeat(bytes, times) => Ok(bytes.repeat(times)),
            Step::Panic => panic!("the item asked for it"),
        }
    }

    /// Starts a worker with four cores, and waits until every control node can reach it.
    async fn add_worker(&self, cluster: &mut Cluster, name: &str) {
        let handlers = self.clone();
        let handler = task_fn(async move |step: Step| handlers.clone().run(step).await);
        let builder = cluster.worker_builder(name).resources(Resources::new().cores(4.0));
        cluster.adopt_worker(builder.job::<Work>(handler).start().await.unwrap());
        cluster.settled().await;
    }

    fn started(&self) -> u64 {
        self.starts.borrow().values().sum()
    }

    async fn wait_started(&self, count: u64) {
        until("the items start", async || self.started() >= count).await;
    }

    fn open_gate(&self) {
        self.gate.send_replace(true);
    }
}

/// Starts a control node and a worker.
async fn pair() -> (Cluster, Control, Handlers) {
    let (mut cluster, handlers) = (Cluster::start(&["control"], &[]).await, Handlers::default());
    handlers.add_worker(&mut cluster, "worker").await;
    let control = cluster.control("control").clone();
    (cluster, control, handlers)
}

const CONTROLS: [&str; 3] = ["a", "b", "c"];

/// Starts three durable control nodes and a worker.
async fn quorum() -> (Fixture, Handlers) {
    let (mut fixture, handlers) = (Fixture::start(&CONTROLS).await, Handlers::default());
    fixture.replicated(StateMode::Quorum, 3).await;
    handlers.add_worker(&mut fixture.cluster, "worker").await;
    (fixture, handlers)
}

async fn status(control: &Control, name: &str) -> Status {
    match control.batches().call(Request::Find(name.to_owned())).await.unwrap() {
        Response::Status(status) => *status,
        response => panic!("{response:?}"),
    }
}

/// Returns all outputs in order, and asserts that each item has one result.
async fn outputs(batch: &Batch<Work>) -> Vec<Vec<u8>> {
    let (mut results, mut outputs) = (batch.results(), BTreeMap::new());
    while let Some(result) = soon("a result arrives", results.next()).await {
        let (index, output) = result.unwrap();
        assert!(outputs.insert(index, output.unwrap()).is_none(), "index {index} has two results");
    }
    outputs.into_values().collect()
}

#[track_caller]
fn assert_refused<T>(result: Result<T, BatchError>, kind: BatchErrorKind, text: &str) {
    let error = result.err().expect("the request should be refused");
    assert!(error.kind() == kind && error.to_string().contains(text), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs 9,000 items"]
async fn outputs_of_several_pages_come_in_order_and_any_client_can_reattach() {
    let (cluster, control, handlers) = pair().await;
    let batch = control.batch::<Work>((0..9_000).map(Step::Echo)).name("many").into_future();
    assert_eq!(soon("the batch ends", batch).await.unwrap(), echoes(0..9_000));
    assert_eq!(handlers.started(), 9_000);
    assert!(control.batch::<Work>([]).await.unwrap().is_empty());

    let batch = control.batches().attach::<Work>("many").await.unwrap();
    assert_eq!(outputs(&batch).await, echoes(0..9_000));
    assert_refused(control.batches().attach::<Probe>("many").await, BatchErrorKind::Invalid, "class work");
    assert_refused(control.batch::<Work>([]).name("many").await, BatchErrorKind::Conflict, "batch rm many");

    batch.remove().await.unwrap();
    assert_refused(batch.wait().await, BatchErrorKind::NotFound, "removed");
    assert_eq!(control.batch::<Work>([Step::Echo(1)]).name("many").await.unwrap(), echoes([1]));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_are_retried_grouped_and_reopened() {
    let (cluster, control, handlers) = pair().await;
    let steps = [Step::Flaky(1), Step::Flaky(2), Step::Flaky(3), Step::Panic];
    let batch = control.batch::<Work>(steps).name("flaky").retries(1).submit().await.unwrap();
    assert_refused(
        soon("the batch ends", batch.outputs()).await,
        BatchErrorKind::Failed,
        "3 of 4 items failed",
    );
    let groups = status(&control, "flaky").await.totals.failures;
    let groups: BTreeMap<_, _> = groups.iter().map(|group| (group.cause, group.count)).collect();
    assert_eq!(groups, BTreeMap::from([(Cause::Error, 2), (Cause::Aborted, 1)]));
    let mut results = batch.results();
    while let Some(result) = results.next().await {
        match result.unwrap() {
            (0, Ok(_)) | (3, Err(ItemError::Ended { .. })) => {}
            (1 | 2, Err(ItemError::Failed { error, .. })) => assert_eq!(error, "failure 2"),
            result => panic!("{result:?}"),
        }
    }

    batch.retry().await.unwrap();
    assert_refused(
        soon("the batch ends", batch.outputs()).await,
        BatchErrorKind::Failed,
        "1 of 4 items failed",
    );
    assert_eq!(handlers.starts.borrow()[&Step::Flaky(1)], 2, "a success never runs again");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_queue_starts_nothing_and_adds_each_key_once() {
    let (cluster, control, handlers) = pair().await;
    let queue = control.batch::<Work>([]).queue().submit().await.unwrap();
    queue.pause().await.unwrap();
    for added in join_all((0..8).map(|_| queue.add_once("key", [Step::Gated(0)]))).await {
        added.unwrap();
    }
    queue.add([Step::Gated(1)]).await.unwrap();
    // The scheduler is at work, and has skipped the queue.
    soon("another batch ends", control.batch::<Work>([Step::Echo(0)]).into_future()).await.unwrap();
    let progress = queue.progress().await.unwrap();
    assert_eq!((progress.state, progress.items, handlers.started()), (BatchState::Paused, 2, 1));

    handlers.open_gate();
    queue.resume().await.unwrap();
    until("the items succeed", async || queue.progress().await.unwrap().succeeded == 2).await;
    assert_eq!(queue.progress().await.unwrap().state, BatchState::Running);
    queue.close().await.unwrap();
    assert_eq!(queue.add_once("key", [Step::Gated(0)]).await, Ok(false));
    assert_refused(queue.add_once("key", [Step::Echo(2)]).await, BatchErrorKind::Conflict, "other items");
    assert_refused(queue.add([Step::Echo(2)]).await, BatchErrorKind::Conflict, "closed");
    queue.retry().await.unwrap();
    assert_eq!(outputs(&queue).await, echoes(0..2));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_batch_frees_its_workers_and_can_continue() {
    let (cluster, control, handlers) = pair().await;
    let batch = control.batch::<Work>((0..10).map(Step::Gated)).submit().await.unwrap();
    handlers.wait_started(4).await;
    until("the rest is demand", async || {
        control.batch_demand().await.iter().map(|it| it.items).eq([Some(6)])
    })
    .await;
    assert_refused(batch.remove().await, BatchErrorKind::Conflict, "cancel it first");
    batch.cancel().await.unwrap();
    assert_eq!(batch.wait().await.unwrap(), BatchState::Cancelled);
    assert_refused(batch.outputs().await, BatchErrorKind::Failed, "cancelled after 0 of 10");
    let whole_worker = control.batch::<Work>([Step::Echo(0)]).needs(Resources::new().cores(4.0));
    soon("the cores are free", whole_worker.into_future()).await.unwrap();

    handlers.open_gate();
    batch.retry().await.unwrap();
    assert_eq!(outputs(&batch).await, echoes(0..10));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_item_runs_twice_after_the_crash_of_its_scheduler() {
    let (mut fixture, handlers) = quorum().await;
    fixture.control("a").batch::<Work>((0..20).map(Step::Gated)).name("b").submit().await.unwrap();
    handlers.wait_started(4).await;
    let activity =
        until("the scheduler responds", async || status(fixture.control("a"), "b").await.activity).await;
    fixture.crash(activity.scheduler.as_str());
    handlers.open_gate();

    let survivor = fixture.cluster.controls().next().unwrap();
    assert_eq!(outputs(&survivor.batches().attach("b").await.unwrap()).await, echoes(0..20));
    assert_eq!(handlers.started(), 20);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn items_of_a_lost_worker_run_elsewhere_without_a_retry() {
    let (mut cluster, control, handlers) = pair().await;
    let batch = control.batch::<Work>((0..4).map(Step::Gated)).lost_after(Duration::from_secs(1));
    let batch = batch.submit().await.unwrap();
    handlers.wait_started(4).await;
    let spare = Handlers::default();
    spare.open_gate();
    spare.add_worker(&mut cluster, "spare").await;
    drop(cluster.take_worker("worker"));
    assert_eq!(outputs(&batch).await, echoes(0..4));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn results_survive_a_crash_of_every_node() {
    let (mut fixture, handlers) = quorum().await;
    let steps = (0..10).map(Step::Echo).chain([Step::Repeat(vec![7], 600_000), Step::Gated(11)]);
    let batch = fixture.control("a").batch::<Work>(steps).name("b").lost_after(Duration::from_secs(1));
    let batch = batch.submit().await.unwrap();
    until("results are recorded", async || batch.progress().await.unwrap().succeeded == 11).await;
    drop(fixture.cluster.take_worker("worker"));
    CONTROLS.into_iter().for_each(|name| fixture.crash(name));
    assert_refused(batch.wait().await, BatchErrorKind::Unavailable, "");

    fixture.add(&CONTROLS).await;
    let restarted = Handlers::default();
    restarted.open_gate();
    restarted.add_worker(&mut fixture.cluster, "worker").await;
    let batch = fixture.control("c").batches().attach("b").await.unwrap();
    assert!(outputs(&batch).await == [echoes(0..10), vec![vec![7; 600_000]], echoes([11])].concat());
    assert_eq!(restarted.started(), 1, "{} attempts ran before the crash", handlers.started());
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_quorum_does_not_vouch_for_a_failure() {
    let (mut fixture, _handlers) = quorum().await;
    let control = fixture.control("a").clone();
    let batch = control.batch::<Work>([Step::Flaky(1)]).name("b").submit().await.unwrap();
    assert_eq!(soon("the batch ends", batch.wait()).await.unwrap(), BatchState::Failed);
    ["b", "c"].into_iter().for_each(|name| fixture.crash(name));
    assert!(batch.progress().await.unwrap().is_stale);
    let results = Request::Results { id: batch.id(), cursor: 0, filter: Filter::Final, wait: Duration::ZERO };
    let backend = control.batch_backend(Arc::new(User("root", &["work"])));
    assert_refused(backend.call(results).await, BatchErrorKind::Unavailable, "quorum");
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_leave_half_of_the_quota_and_move_their_pages_to_files() {
    const QUOTA: u64 = 1 << 20;
    let (mut cluster, handlers) = (Cluster::start(&[], &[]).await, Handlers::default());
    cluster.adopt_control(cluster.control_builder("control").state_quota(QUOTA).start().await.unwrap());
    handlers.add_worker(&mut cluster, "worker").await;
    let control = cluster.control("control").clone();
    let steps = (0..1_200_u64).map(|number| Step::Repeat(number.to_le_bytes().repeat(100), 1));
    let batch = control.batch::<Work>(steps).submit().await.unwrap();
    let expected = (0..1_200_u64).map(|number| number.to_le_bytes().repeat(100));
    assert!(outputs(&batch).await.into_iter().eq(expected));
    assert!(control.state().status().await.bytes < QUOTA * 3 / 4);

    let large = || control.batch::<Work>([Step::Repeat(vec![0; 100_000], 1)]);
    // Pages leave space for new batches, so only specs can take the rest of the half.
    let (backend, mut count) = (control.batch_backend(Arc::new(User("root", &["work"]))), 0);
    let filler = |id| {
        create(id, |spec| (spec.name, spec.columns) = (format!("filler-{id}"), vec!["x".repeat(16_000)]))
    };
    while backend.call(filler(count + 1)).await.is_ok() {
        count += 1;
    }
    assert!((8..=32).contains(&count), "{count} more batches fit");
    assert_refused(backend.call(filler(count + 1)).await, BatchErrorKind::Storage, "batch rm");
    for id in 1..=count {
        backend.call(Request::Change(BatchId(id), Change::Remove)).await.unwrap();
    }
    batch.remove().await.unwrap();
    assert!(control.state().status().await.bytes < 4_096);
    soon("the batch ends", large().into_future()).await.unwrap();
    cluster.shutdown().await;
}

/// An operator with a name and the classes that it may run. `root` is an admin.
struct User(&'static str, &'static [&'static str]);

impl Principal for User {
    fn name(&self) -> &str {
        self.0
    }

    fn is_admin(&self) -> bool {
        self.0 == "root"
    }

    fn may_run(&self, class: &str) -> Result<(), String> {
        if self.1.contains(&class) { Ok(()) } else { Err(format!("may not run {class}")) }
    }
}

fn create(id: u64, change: impl FnOnce(&mut Spec)) -> Request {
    let mut spec = Box::new(Spec::new("b".to_owned(), ClassId { name: Work::NAME.into(), version: 1 }));
    change(&mut spec);
    Request::Create { id: BatchId(id), spec, items: Items::List(Vec::new()), start: None }
}

#[tokio::test(flavor = "multi_thread")]
async fn contents_need_the_class_and_changes_need_the_owner() {
    let (cluster, control, _handlers) = pair().await;
    let [viewer, ada, root] = [User("viewer", &[]), User("ada", &["work"]), User("root", &["work"])]
        .map(|user| control.batch_backend(Arc::new(user)));
    let batch = control.batch::<Work>([Step::Flaky(1)]).name("secret").submit().await.unwrap();
    soon("the batch ends", batch.wait()).await.unwrap();
    let id = batch.id();
    let results = |filter| Request::Results { id, cursor: 0, filter, wait: Duration::ZERO };

    let reads = [results(Filter::Final), results(Filter::Item(0)), Request::Items(id, vec![0])];
    for request in reads.iter().cloned().chain([Request::GetChunk(id, [0; 32]), create(1, |_| {})]) {
        assert_refused(viewer.call(request).await, BatchErrorKind::Denied, "may not run work");
    }
    for request in reads {
        ada.call(request).await.unwrap();
    }
    let Ok(Response::List(list)) = viewer.call(Request::List(String::new())).await else { panic!() };
    assert_eq!(list[0].totals.failures[0].message, "");
    let Ok(Response::Results { results, .. }) = viewer.call(results(Filter::Timings)).await else { panic!() };
    let end = &results[0].end;
    assert_eq!((end.output.size(), end.log.size(), &*end.failure.as_ref().unwrap().message), (0, 0, ""));

    let add = Request::Add { id, key: 1, items: Items::List(Vec::new()), is_last: true };
    for request in [add, Request::PutChunk(id, Bytes::new()), Request::Change(id, Change::Remove)] {
        assert_refused(ada.call(request).await, BatchErrorKind::Denied, "only its owner");
    }
    let with_data = create(1, |spec| spec.data_set = Some("photos".to_owned()));
    assert_refused(ada.call(with_data).await, BatchErrorKind::Denied, "driver.data");

    // Only its owner replaces an incomplete submission, whose first submitter then fails.
    for id in [1, 1, 2] {
        ada.call(create(id, |_| {})).await.unwrap();
    }
    assert_refused(root.call(create(3, |_| {})).await, BatchErrorKind::Conflict, "owned by ada");
    assert_refused(
        ada.call(Request::Change(BatchId(1), Change::Close)).await,
        BatchErrorKind::NotFound,
        "replaced",
    );
    root.call(Request::Change(BatchId(2), Change::Remove)).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_batches_are_refused_before_anything_runs() {
    let (cluster, control, handlers) = pair().await;
    let batch = || control.batch::<Work>([Step::Echo(0)]);
    let late_giant = (0..9_000).map(Step::Echo).chain([Step::Repeat(vec![0; 200_000], 1)]);
    for (batch, text) in [
        (batch().name(""), "not a valid batch name"),
        (batch().name("a\0b"), "not a valid batch name"),
        (batch().name("n".repeat(129)), "limit is 128"),
        (batch().only_on("zone in ("), "invalid selector"),
        (batch().max_running(0), "at least 1"),
        (batch().timeout(Duration::MAX), "365 days"),
        (batch().needs(Resources::new().with("G P U", 1.0)), "G P U"),
        (control.batch::<Work>(late_giant), "index 9000"),
    ] {
        assert_refused(batch.await, BatchErrorKind::Invalid, text);
    }
    assert_refused(batch().needs(Resources::new().cores(5.0)).await, BatchErrorKind::Unschedulable, "cores");
    assert_eq!(control.batches().call(Request::List(String::new())).await, Ok(Response::List(Vec::new())));
    assert_eq!(handlers.started(), 0);
    cluster.shutdown().await;
}
