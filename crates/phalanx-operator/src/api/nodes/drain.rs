//! Operations that drain or stop a worker. The work continues in the node after the response, so that its
//! deadline does not depend on the client.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx::OperatorRole::Admin;
use phalanx::{JobSpec, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::drains::{Key, Progress};
use crate::api::{ApiOperation, Context, Entry, Notice, Spec, Text};
use crate::forms::leaving::{DrainKind, DrainProgress, Leaving, explain};
use crate::forms::{ApiError, Code, TimeSpan, shown};

pub(in crate::api) const OPERATIONS: &[Entry] = &[
    Entry::of::<DrainNode>(),
    Entry::of::<StopNode>(),
    Entry::of::<GetNodeProgress>(),
    Entry::of::<WaitForNode>(),
];

const DEADLINE: Duration = Duration::from_secs(600);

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
    /// Keep the worker drained across restarts, until node/ready is called.
    #[serde(default)]
    pub persist: bool,
}

impl ApiOperation for DrainNode {
    const SPEC: Spec = Spec::post("drain_node", "node/drain", Admin);
    type Response = DrainProgress;

    fn subject(&self) -> String {
        self.name.to_string()
    }

    async fn run(self, cx: &Context) -> Result<DrainProgress, ApiError> {
        let deadline = bounded("deadline", self.deadline)?.unwrap_or(DEADLINE);
        let force = self.force.then_some(bounded("grace", self.grace)?.unwrap_or(JobSpec::STOP_GRACE));
        let kind = if self.persist { DrainKind::PersistRequested } else { DrainKind::UntilRestart };
        let drain =
            move |worker: Leaving<_>| async move { worker.with_kind(kind).drain(deadline, force).await };
        let progress = start(cx, (self.name.0, false), drain).await?;
        if !cx.is_in_node() {
            cx.warn("this control node is too old to run the drain itself: keep this command running");
        }
        Ok(progress)
    }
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
    const SPEC: Spec = Spec::post("stop_node", "node/stop", Admin);
    type Response = DrainProgress;

    fn subject(&self) -> String {
        self.name.to_string()
    }

    async fn run(self, cx: &Context) -> Result<DrainProgress, ApiError> {
        let deadline = bounded("deadline", self.deadline)?;
        let stop = move |mut worker: Leaving<_>| async move {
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
            let remaining = explain(&mut cx.client().await?, worker.tasks().await?).await?;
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
                    None => format!("the {work} was cancelled: {node} was made ready"),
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
    work: impl FnOnce(Leaving<watch::Sender<Progress>>) -> Work,
) -> Result<DrainProgress, ApiError> {
    let (node, (sender, mut progress)) = (key.0.clone(), watch::channel(Progress::default()));
    let work = work(Leaving::new(cx.client().await?, &node, sender.clone()).await?);
    let name = node.clone();
    cx.state.drains.spawn(key, progress.clone(), async move {
        let outcome = work.await;
        if let Err(error) = &outcome {
            tracing::warn!(worker = %name, %error, "a drain or stop has failed");
        }
        sender.send_modify(|progress| progress.outcome = Some((Instant::now(), outcome)));
    })?;
    // An error means that the work was cancelled or replaced before its first report.
    drop(progress.wait_for(|progress| progress.count > 0 || progress.outcome.is_some()).await);
    let Progress { mut reports, outcome, .. } = progress.borrow().clone();
    match (reports.pop_front(), outcome) {
        (Some(Notice::Progress { json, .. }), _) => serde_json::from_value(json).map_err(ApiError::failed),
        (_, Some((_, Err(error)))) => Err(error),
        _ => Ok(DrainProgress::new(&node, &cx.calls().await?.worker(&node).stop_progress().await?)),
    }
}
