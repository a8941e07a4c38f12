//! Every result of a pipeline's step reaches the next step exactly once, and a failure ends the pipeline visibly.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx::prelude::*;
use phalanx::{BatchErrorKind, BatchSettings, BatchState, Pipeline, Resources, StateMode};
use phalanx_batch::internal::{Change, Principal, Request, Response, Status};
use tests::{Cluster, soon, until};
use tokio::sync::watch;

use crate::state::fixture::Fixture;

job_class! { struct Make = "make", version 1 { task: u8 => Vec<u8>, error: String } }
job_class! { struct Measure = "measure", version 1 { task: Vec<u8> => usize, error: String } }
job_class! { struct Report = "report", version 1 { task: () => (), error: String } }

/// The item of `make` that waits for a verdict. The outputs of the items from 2 on are stored as chunks.
const GATED: u8 = 7;
const ITEMS: u8 = 20;
const BYTES: usize = 1_000;

/// The state that a test shares with the handlers on its worker.
#[derive(Clone, Default)]
struct Handlers {
    starts: watch::Sender<BTreeMap<&'static str, u8>>,
    /// Whether the gated item succeeds.
    verdict: watch::Sender<Option<bool>>,
}

impl Handlers {
    fn count(&self, class: &'static str) {
        self.starts.send_modify(|starts| *starts.entry(class).or_default() += 1);
    }

    fn starts(&self) -> [u8; 3] {
        ["make", "measure", "report"].map(|class| self.starts.borrow().get(class).copied().unwrap_or(0))
    }

    async fn make(self, number: u8) -> Result<Vec<u8>, String> {
        self.count("make");
        if number == GATED
            && *self.verdict.subscribe().wait_for(Option::is_some).await.unwrap() == Some(false)
        {
            return Err("refused".to_owned());
        }
        Ok(vec![number; BYTES * usize::from(number)])
    }

    async fn add_worker(cluster: &mut Cluster) -> Self {
        let handlers = Self::default();
        let [make, measure, report] = [(); 3].map(|()| handlers.clone());
        let builder = cluster
            .worker_builder("worker")
            .resources(Resources::new().cores(4.0))
            .job::<Make>(task_fn(async move |number: u8| make.clone().make(number).await))
            .job::<Measure>(task_fn(async move |bytes: Vec<u8>| {
                measure.count("measure");
                Ok::<_, String>(bytes.len() / BYTES)
            }))
            .job::<Report>(task_fn(async move |(): ()| {
                report.count("report");
                Ok::<_, String>(())
            }));
        cluster.adopt_worker(builder.start().await.unwrap());
        cluster.settled().await;
        handlers
    }
}

/// Submits the pipeline `p`, and waits until all results but the gated one have passed its second step.
async fn submit(control: &Control) -> Pipeline {
    let mut builder = control.batches().pipeline("p");
    let make = builder.step::<Make>("make", 0..ITEMS, |step| step);
    let measure = builder.each::<Measure>("measure", &make, |step| step);
    builder.step::<Report>("report", [()], |step| step.after(&measure));
    let pipeline = builder.submit().await.unwrap();
    let has_streamed = async || pipeline.progress().await.unwrap().succeeded == 2 * u64::from(ITEMS - 1);
    until("results stream to the second step", has_streamed).await;
    pipeline
}

async fn status(control: &Control, name: &str) -> Status {
    match control.batches().call(Request::Find(name.to_owned())).await.unwrap() {
        Response::Status(status) => *status,
        response => panic!("{response:?}"),
    }
}

async fn states(control: &Control) -> Vec<BatchState> {
    status(control, "p").await.steps.iter().map(|step| step.state).collect()
}

async fn assert_succeeds(pipeline: &Pipeline) {
    assert_eq!(soon("the pipeline ends", pipeline.wait()).await, Ok(BatchState::Succeeded));
    let mut sizes = pipeline.step::<Measure>("measure").await.unwrap().outputs().await.unwrap();
    sizes.sort_unstable();
    assert_eq!(sizes, Vec::from_iter(0..usize::from(ITEMS)));
}

#[tokio::test(flavor = "multi_thread")]
async fn hanging_item_is_found_cancelled_and_retried() {
    let mut cluster = Cluster::start(&["control"], &[]).await;
    let (handlers, control) = (Handlers::add_worker(&mut cluster).await, cluster.control("control").clone());
    let (pipeline, gated) = (submit(&control).await, u64::from(GATED));
    let make = pipeline.step::<Make>("make").await.unwrap();
    let expected = Some(BTreeMap::from([(gated, "worker".parse::<NodeId>().unwrap())]));
    until("only the gated item runs", async || make.running_items().await.unwrap() == expected).await;
    pipeline.set(BatchSettings::new().priority(1)).await.unwrap();
    assert_eq!(make.cancel_items(&[0, gated]).await.unwrap(), [gated]);
    assert_eq!(soon("the pipeline ends", pipeline.wait()).await, Ok(BatchState::Failed));

    handlers.verdict.send_replace(Some(false));
    pipeline.retry_with(BatchSettings::new().priority(2)).await.unwrap();
    assert_eq!(soon("the retry ends", pipeline.wait()).await, Ok(BatchState::Failed));
    let steps = status(&control, "p").await.steps;
    assert_eq!(Vec::from_iter(steps.iter().map(|step| step.spec.priority)), [2, 1, 1]);

    handlers.verdict.send_replace(Some(true));
    make.retry_items(&[gated]).await.unwrap();
    assert_succeeds(&pipeline).await;
    cluster.shutdown().await;
}

/// An admin who may run only the first step.
struct Maker;

impl Principal for Maker {
    fn name(&self) -> &str {
        "maker"
    }

    fn is_admin(&self) -> bool {
        true
    }

    fn may_run(&self, class: &str) -> Result<(), String> {
        if class == Make::NAME { Ok(()) } else { Err(format!("may not run {class}")) }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_ends_the_later_steps_and_retry_runs_only_what_is_missing() {
    let mut cluster = Cluster::start(&["control"], &[]).await;
    let (handlers, control) = (Handlers::add_worker(&mut cluster).await, cluster.control("control").clone());
    let pipeline = submit(&control).await;
    assert_eq!(states(&control).await, [BatchState::Running, BatchState::Running, BatchState::Waiting]);
    handlers.verdict.send_replace(Some(false));
    assert_eq!(soon("the pipeline ends", pipeline.wait()).await, Ok(BatchState::Failed));
    assert_eq!(
        states(&control).await,
        [BatchState::Failed, BatchState::UpstreamFailed, BatchState::UpstreamFailed]
    );
    let measure = pipeline.step::<Measure>("measure").await.unwrap();
    assert_eq!(measure.outputs().await.unwrap_err().kind(), BatchErrorKind::Failed);

    let make = pipeline.step::<Make>("make").await.unwrap();
    let denied =
        control.batch_backend(Arc::new(Maker)).call(Request::Change(make.id(), Change::Retry(0))).await;
    assert_eq!(denied.unwrap_err().kind(), BatchErrorKind::Denied);
    handlers.verdict.send_replace(Some(true));
    make.retry().await.unwrap();
    assert_succeeds(&pipeline).await;
    assert_eq!(handlers.starts(), [ITEMS + 1, ITEMS, 1]);

    let twin = async || control.batch::<Report>([]).name("p").await.map_err(|error| error.kind());
    assert_eq!(twin().await, Err(BatchErrorKind::Conflict));
    assert_eq!(make.remove().await.unwrap_err().kind(), BatchErrorKind::Conflict);
    pipeline.remove().await.unwrap();
    assert_eq!(measure.wait().await.unwrap_err().kind(), BatchErrorKind::NotFound);
    assert_eq!(twin().await, Ok(Vec::new()));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_cancel_and_retry_cover_all_steps() {
    let mut cluster = Cluster::start(&["control"], &[]).await;
    let (handlers, control) = (Handlers::add_worker(&mut cluster).await, cluster.control("control").clone());
    let pipeline = submit(&control).await;
    pipeline.pause().await.unwrap();
    assert_eq!(states(&control).await, [BatchState::Paused; 3]);
    pipeline.resume().await.unwrap();
    pipeline.cancel().await.unwrap();
    assert_eq!(states(&control).await, [BatchState::Cancelled; 3]);
    assert_eq!(pipeline.wait().await, Ok(BatchState::Cancelled));
    pipeline.retry().await.unwrap();
    handlers.verdict.send_replace(Some(true));
    assert_succeeds(&pipeline).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_result_is_passed_on_once_despite_the_crash_of_the_scheduler() {
    let mut fixture = Fixture::start(&["a", "b", "c"]).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    let handlers = Handlers::add_worker(&mut fixture.cluster).await;
    submit(fixture.control("a")).await;
    let activity =
        until("the scheduler responds", async || status(fixture.control("a"), "p:measure").await.activity)
            .await;
    fixture.crash(activity.scheduler.as_str());
    handlers.verdict.send_replace(Some(true));

    let survivor = fixture.cluster.controls().next().unwrap();
    assert_succeeds(&survivor.batches().attach_pipeline("p").await.unwrap()).await;
    assert_eq!(status(survivor, "p:report").await.totals.succeeded, 1);
    fixture.cluster.shutdown().await;
}
