//! Operations that drain or stop a worker. The work continues in the node after the response, so that its
//! deadline does not depend on the client. A persistent drain is recorded in the cluster state, so that another control
//! node can resume it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::OptionFuture;
use phalanx::OperatorRole::Admin;
use phalanx::{Control, JobSpec, NodeId, Permissions, SystemWallClock, WallClock, WorkerHandle};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::api::drains::{self, Key, Progress};
use crate::api::{ApiOperation, Context, Entry, Notice, Spec, Text};
use crate::client::milliseconds;
use crate::forms::leaving::{DrainKind, DrainProgress, Leaving, explain};
use crate::forms::{ApiError, Code, TimeSpan, shown};
use crate::{Door, Operated, Visitor};

pub(in crate::api) const OPERATIONS: &[Entry] = &[
    Entry::of::<DrainNode>(),
    Entry::of::<StopNode>(),
    Entry::of::<GetNodeProgress>(),
    Entry::of::<WaitForNode>(),
];

const DEADLINE: Duration = Duration::from_secs(600);

/// How often a control node looks for drains that have lost their control node, or that were replaced.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a parameter's duration, unless it is so long that adding it to the clock could overflow.
fn bounded(name: &str, span: Option<Text<TimeSpan>>) -> Result<Option<Duration>, ApiError> {
    const MAX: Duration = Duration::from_secs(1_000 * 366 * 24 * 3_600);
    match span.map(|span| **span) {
        Some(span) if span > MAX => Err(ApiError::usage(format!("{name}: use at most 1000years"))),
        span => Ok(span),
    }
}

/// Start draining a worker: job tasks and replicas move to other workers, and other tasks run to completion.
/// The drain continues after the response, and replaces an earlier one.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainNode {
    /// The name of the worker.
    pub name: Text<NodeId>,
    /// How long the worker's tasks may keep running. Defaults to 10m.
    pub deadline: Option<Text<TimeSpan>>,
    /// Stop the tasks that are still running at the deadline.
    #[serde(default)]
    pub force: bool,
    /// With force, the grace period for stopping the tasks. Defaults to 30s.
    pub grace: Option<Text<TimeSpan>>,
    /// Keep the worker drained across restarts, until node/ready or node/forget is called.
    #[serde(default)]
    pub persist: bool,
}

impl ApiOperation for DrainNode {
    const SPEC: Spec = Spec::post("drain_node", "node/drain", Admin).about("name");
    type Response = DrainProgress;

    async fn run(self, cx: &Context) -> Result<DrainProgress, ApiError> {
        let deadline = bounded("deadline", self.deadline)?.unwrap_or(DEADLINE);
        let force = self.force.then_some(bounded("grace", self.grace)?.unwrap_or(JobSpec::STOP_GRACE));
        // The record of an earlier drain must be replaced too, or that drain would resume.
        let persists =
            || self.persist || cx.control().is_ok_and(|it| it.worker_drains().get(&self.name).is_some());
        let control = persists().then(|| cx.control().cloned()).transpose()?;
        if let Some(control) = &control {
            // Without a quorum, fail before the worker is changed.
            control.records().catch_up().await?;
        }
        let (name, control) = (self.name.0.clone(), control.filter(|_| persists()));
        let warning = super::storage::retirement_warning(cx, &name);
        let drain = move |mut worker: Leaving| async move {
            let Some(control) = control else { return worker.drain(deadline, force).await };
            let mut worker = worker.with_kind(DrainKind::Persistent);
            // Drain first, because the host removes the record of a worker that accepts tasks.
            let generation = worker.begin_drain().await?.generation;
            let deadline_ms = now_ms().saturating_add(milliseconds(deadline));
            let drains = control.worker_drains();
            let recorded =
                drains.begin(&name, generation, control.id(), deadline_ms, force.map(milliseconds));
            let context = format!("{name} is drained only until it restarts; repeat the command");
            recorded.await.map_err(|error| ApiError::caused(context, error))?;
            run_recorded(&control, &name, deadline_ms, Box::pin(worker.drain(deadline, force))).await
        };
        let progress = start(cx, (self.name.0, false), drain).await?;
        warning.into_iter().for_each(|warning| cx.warn(warning));
        if !cx.is_in_node() {
            cx.warn("this control node cannot run the drain itself: keep this command running");
        }
        Ok(progress)
    }
}

fn now_ms() -> u64 {
    SystemWallClock.unix_ms()
}

/// Removes the record of a worker's drain, if there is one and the worker responds.
pub(super) async fn remove_record(cx: &Context, worker: &WorkerHandle) -> Result<(), ApiError> {
    let Ok(control) = cx.control() else { return Ok(()) };
    let (records, drains) = (control.records(), control.worker_drains());
    if drains.get(worker.id()).is_none() {
        records.refresh().await;
    }
    if drains.get(worker.id()).is_some() {
        // Without a quorum, fail before the call, which is slow to fail in a partition.
        records.catch_up().await.map_err(|error| ApiError::caused("nothing was changed", error))?;
        worker.info().await?;
        drains.change(worker.id(), |_| None).await?;
    }
    Ok(())
}

/// Ends the drains and stops of a worker on all control nodes, if the worker responds.
pub(super) async fn cancel_everywhere(cx: &Context, worker: &WorkerHandle) -> Result<(), ApiError> {
    let Ok(control) = cx.control() else { return Ok(()) };
    let (name, is_drained) = (worker.id(), DrainKind::of(&worker.labels().await?).is_some());
    for node in control.drain_cancellations().cancel(name, false).await.iter().filter(|_| is_drained) {
        cx.warn(format!(
            "the control node {node} has not confirmed the cancellation; if it runs the drain of {name}, repeat \
             this command there"
        ));
    }
    Ok(())
}

/// Ends the drains of a worker on the other control nodes. This precedes the new drain, so that two concurrent
/// requests do not cancel each other.
async fn replace_elsewhere(cx: &Context, name: &NodeId) {
    let Ok(control) = cx.control() else { return };
    // A first drain does not wait for unreachable control nodes.
    if control.worker(name).labels().await.is_ok_and(|labels| DrainKind::of(&labels).is_none()) {
        return;
    }
    for node in control.drain_cancellations().cancel(name, true).await {
        cx.warn(format!(
            "the control node {node} has not confirmed the new drain; if it runs an earlier drain of {name}, that \
             deadline still applies: repeat this command there"
        ));
    }
}

fn taken_over(worker: &NodeId, runner: &NodeId) -> ApiError {
    ApiError::failed(format!("the control node {runner} has taken over the drain of {worker}"))
}

fn cancelled(worker: &NodeId, is_stop: bool) -> ApiError {
    let work = if is_stop { "stop" } else { "drain" };
    ApiError::failed(format!("the {work} was cancelled: {worker} was made ready"))
}

/// Runs `drain`, which is recorded with this node as its runner, and then records that it has ended.
async fn run_recorded(
    control: &Control,
    worker: &NodeId,
    deadline_ms: u64,
    drain: impl Future<Output = Result<(), ApiError>>,
) -> Result<(), ApiError> {
    let drains = control.worker_drains();
    let replaced = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            match drains.get(worker).and_then(|record| record.runner) {
                Some(runner) if runner != *control.id() => return runner,
                _ => {}
            }
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = drain => outcome,
        runner = replaced => return Err(taken_over(worker, &runner)),
    };
    let ended = drains.change(worker, |record| {
        let mut record = record?;
        record.runner.take_if(|runner| runner == control.id() && record.deadline_ms == deadline_ms);
        Some(record)
    });
    if let Err(error) = ended.await {
        tracing::debug!(%worker, %error, "cannot record the end of a drain; it will run again");
    }
    outcome
}

/// Resumes the recorded drains whose control node has restarted or is gone, until the future is dropped.
pub fn resume_drains(door: Door) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Operated::Control(control) = door.node() else { return };
        let cx = door.context(&Visitor::new("drain", Permissions::new(Admin)));
        loop {
            sleep(CHECK_INTERVAL).await;
            for (worker, record) in control.worker_drains().list() {
                let (Some(runner), Some(host)) = (&record.runner, control.location_of(&worker)) else {
                    continue;
                };
                let is_orphaned = host == *control.id() && !control.cluster().borrow().is_alive(runner);
                let key = (worker, false);
                if (is_orphaned || runner == control.id())
                    && !cx.state.drains.is_running(&key)
                    && let Err(error) = resume(&cx, control, &key, runner).await
                {
                    tracing::debug!(worker = %key.0, %error, "cannot resume a drain; will retry");
                }
            }
        }
    })
}

/// Takes over a drain if `former` is still its runner.
async fn resume(cx: &Context, control: &Control, key: &Key, former: &NodeId) -> Result<(), ApiError> {
    let (worker, drains) = (key.0.clone(), control.worker_drains());
    let claimed = drains.change(&worker, |record| {
        let mut record = record?;
        if record.runner.as_ref() == Some(former) {
            record.runner = Some(control.id().clone());
        }
        Some(record)
    });
    let claimed = claimed.await?;
    let Some(record) = claimed.filter(|record| record.runner.as_ref() == Some(control.id())) else {
        return Ok(());
    };
    if cx.state.drains.is_running(key) {
        return Ok(());
    }
    tracing::info!(%worker, %former, "resuming a drain");
    let sender = watch::Sender::new(Progress::default());
    let (reporting, control) = (cx.detached().with_notices(drains::record(sender.clone())), control.clone());
    let work = async move {
        let drain = async {
            let mut leaving = Leaving::new(reporting, &worker).await?.with_kind(DrainKind::Persistent);
            let left = Duration::from_millis(record.deadline_ms.saturating_sub(now_ms()));
            leaving.drain(left, record.force_grace_ms.map(Duration::from_millis)).await
        };
        run_recorded(&control, &worker, record.deadline_ms, Box::pin(drain)).await
    };
    spawn(cx, key.clone(), sender, work)
}

/// Runs `work` in the background until it ends or is cancelled, and reports its outcome.
fn spawn(
    cx: &Context,
    key: Key,
    progress: watch::Sender<Progress>,
    work: impl Future<Output = Result<(), ApiError>> + Send + 'static,
) -> Result<(), ApiError> {
    let ((worker, is_stop), work) = (key.clone(), Box::pin(work));
    let cancellation =
        cx.control().ok().map(|control| control.drain_cancellations().cancelled(&worker, is_stop));
    cx.state.drains.spawn(key, progress.subscribe(), async move {
        let outcome = tokio::select! {
            biased;
            Some(successor) = OptionFuture::from(cancellation) => {
                Err(successor.map_or_else(|| cancelled(&worker, is_stop), |runner| taken_over(&worker, &runner)))
            }
            outcome = work => outcome.inspect_err(|error| tracing::warn!(%worker, %error, "a drain or stop has failed")),
        };
        progress.send_modify(|progress| progress.outcome = Some((Instant::now(), outcome)));
    })
}

/// Start stopping a worker and its tasks. The operation continues after the response.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopNode {
    /// The name of the worker.
    pub name: Text<NodeId>,
    /// The grace period for stopping the worker's tasks. Defaults to the stop-grace of a task's job, or 30s.
    pub deadline: Option<Text<TimeSpan>>,
}

impl ApiOperation for StopNode {
    const SPEC: Spec = Spec::post("stop_node", "node/stop", Admin).about("name");
    type Response = DrainProgress;

    async fn run(self, cx: &Context) -> Result<DrainProgress, ApiError> {
        let deadline = bounded("deadline", self.deadline)?;
        let stop = move |mut worker: Leaving| async move {
            match deadline {
                Some(deadline) => worker.stop(deadline).await,
                None => worker.stop_gracefully(JobSpec::STOP_GRACE).await,
            }
        };
        start(cx, (self.name.0, true), stop).await
    }
}

/// Get the progress of a draining or stopping worker, and why its remaining tasks have not moved.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetNodeProgress {
    /// The name of the worker.
    pub name: Text<NodeId>,
}

impl ApiOperation for GetNodeProgress {
    const SPEC: Spec = Spec::get("get_node_progress", "node/progress");
    type Response = DrainProgress;

    async fn run(self, cx: &Context) -> Result<DrainProgress, ApiError> {
        let worker = cx.calls().await?.worker(&self.name.0);
        let mut progress = DrainProgress::new(&self.name, &worker.stop_progress().await?);
        if progress.tasks > 0 {
            let remaining = explain(cx, worker.tasks().await?).await?;
            let mut why: BTreeMap<String, String> =
                remaining.into_iter().map(|task| (shown(&self.name, &task.task), task.why)).collect();
            progress.blocking.iter_mut().for_each(|task| task.why = why.remove(&task.task));
        }
        progress.error = cx.state.drains.error(&self.name);
        Ok(progress)
    }
}

/// Wait for the end of a drain that was started through the same control node. Succeeds only if the worker is
/// then safe to remove.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitForNode {
    /// The name of the worker.
    pub name: Text<NodeId>,
    /// Wait for the worker's stop instead, which leaves its replicas in place.
    #[serde(default)]
    pub stop: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StoppedNode {
    pub node: String,
}

impl ApiOperation for WaitForNode {
    const SPEC: Spec = Spec::get("wait_for_node", "node/wait");
    type Response = StoppedNode;

    async fn run(self, cx: &Context) -> Result<StoppedNode, ApiError> {
        let (node, key) = (self.name.to_string(), (self.name.0, self.stop));
        let work = if self.stop { "stop" } else { "drain" };
        let mut progress = cx.state.drains.watch(&key).ok_or_else(|| {
            ApiError::new(
                Code::NotFound,
                format!("this control node has no {work} of {node}: start one first"),
            )
        })?;
        let mut sent = 0;
        loop {
            let Progress { reports, count, outcome } = progress.borrow_and_update().clone();
            let skipped = reports.len().saturating_sub(count - std::mem::replace(&mut sent, count));
            reports.into_iter().skip(skipped).for_each(|report| cx.notify(report));
            if let Some((_, outcome)) = outcome {
                return outcome.map(|()| StoppedNode { node });
            }
            if progress.changed().await.is_err() {
                // Follow the work that has replaced this one, if there is any.
                let error = match cx.state.drains.watch(&key) {
                    Some(next) if !next.same_channel(&progress) => {
                        (progress, sent) = (next, 0);
                        continue;
                    }
                    Some(_) => format!("the {work} of {node} ended unexpectedly: see the control node's log"),
                    None => return Err(cancelled(&key.0, key.1)),
                };
                return Err(ApiError::failed(error));
            }
        }
    }
}

/// Starts `work` in the background in place of an earlier one, and returns its first progress report.
async fn start<Work: Future<Output = Result<(), ApiError>> + Send + 'static>(
    cx: &Context,
    key: Key,
    work: impl FnOnce(Leaving) -> Work,
) -> Result<DrainProgress, ApiError> {
    let (node, (sender, mut progress)) = (key.0.clone(), watch::channel(Progress::default()));
    let work = work(Leaving::new(cx.detached().with_notices(drains::record(sender.clone())), &node).await?);
    if let (_, false) = key {
        replace_elsewhere(cx, &node).await;
    }
    spawn(cx, key, sender, work)?;
    // An error means that the work was cancelled or replaced before its first report.
    drop(progress.wait_for(|progress| progress.count > 0 || progress.outcome.is_some()).await);
    let Progress { mut reports, outcome, .. } = progress.borrow().clone();
    match (reports.pop_front(), outcome) {
        (Some(Notice::Progress { json, .. }), _) => serde_json::from_value(json).map_err(ApiError::failed),
        (_, Some((_, Err(error)))) => Err(error),
        _ => Ok(DrainProgress::new(&node, &cx.calls().await?.worker(&node).stop_progress().await?)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx::{Config, Instance, JobHandler, Nothing, Secret, TaskContext, TaskState, job_class};
    use test_kit::until;

    use super::*;
    use crate::api::nodes::ReadyNode;

    job_class! { struct Endless = "endless", version 1 { task: () => () } }

    impl JobHandler<Endless> for Endless {
        async fn task(&self, _cx: TaskContext<Endless>, (): ()) -> Result<(), Nothing> {
            std::future::pending().await
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_drain_ends_wherever_and_whenever_it_is_cancelled_or_replaced() {
        let secret = Secret::random();
        let builder = |name| {
            Control::builder("media", &secret)
                .id(name)
                .listen("127.0.0.1:0")
                .config(Config::local())
                .expected_controls(2)
        };
        let first = builder("c1").job::<Endless>(Endless).start().await.unwrap();
        let second = builder("c2").peers(first.local_addr()).start().await.unwrap();
        tokio::try_join!(first.wait_ready(), second.wait_ready()).unwrap();
        let [runner, other] = [&first, &second]
            .map(|node| Door::new(node).context(&Visitor::new("anna", Permissions::new(Admin))));
        let (worker, name) = (first.worker(first.id()), || Text(first.id().clone()));
        let drain = || DrainNode { name: name(), deadline: None, force: true, grace: None, persist: false };
        let outcome = async || {
            tokio::time::timeout(
                JobSpec::STOP_GRACE / 2,
                runner.invoke(WaitForNode { name: name(), stop: false }),
            )
            .await
            .unwrap()
        };

        // The worker is drained again before the first node's next check.
        let task = worker.start::<Endless>(()).await.unwrap();
        runner.invoke(drain()).await.unwrap();
        other.invoke(ReadyNode { name: name() }).await.unwrap();
        worker.drain().await.unwrap();
        assert_eq!(outcome().await.unwrap_err().message, cancelled(first.id(), false).message);

        // A drain through another node replaces the first one, and its record.
        for persist in [false, true] {
            runner.invoke(DrainNode { persist, ..drain() }).await.unwrap();
            second.records().catch_up().await.unwrap();
            other.invoke(DrainNode { force: false, ..drain() }).await.unwrap();
            assert_eq!(outcome().await.unwrap_err().message, taken_over(first.id(), second.id()).message);
        }
        assert_eq!(second.worker_drains().get(first.id()).unwrap().force_grace_ms, None);
        other.invoke(ReadyNode { name: name() }).await.unwrap();
        worker.kill_task(task.id()).await.unwrap();
        worker.take_tasks().await.unwrap();

        // The drain waits for a per-node task, and would then stop every other task.
        let per_node = worker.clone().for_instance(Instance::new("logs", "c1", 1).unwrap());
        let task = per_node.start::<Endless>(()).await.unwrap();
        runner.invoke(drain()).await.unwrap();
        let is_stopping =
            async || worker.task_details(task.id()).await.unwrap().unwrap().state == TaskState::Stopping;
        until("the per-node task is asked to stop", is_stopping).await;
        worker.take_tasks().await.unwrap();
        assert!(outcome().await.unwrap_err().message.contains("accepts tasks again"));
    }
}
