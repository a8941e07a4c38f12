//! The cluster overview, and the metrics of the last hour.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use phalanx::NodeId;
use phalanx_operator::api::{RefreshRecords, Snapshot, Spec, Text};
use phalanx_operator::forms::{ApiError, Code};
use phalanx_operator::{Liveness, Member};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::request::{ApiRequest, with_notices};
use crate::response::json_response;
use crate::route::{Endpoint, Media};
use crate::samples::{MetricHistory, Sample};

/// The maximum age of the cached node list for a dashboard that polls.
pub(super) const CACHE_AGE: Duration = Duration::from_millis(2_500);

/// Get a cluster summary: node, task and job counts, call rates, and each control node's partitions.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GetOverview {}

#[derive(Serialize, JsonSchema)]
pub(super) struct Overview {
    cluster: String,
    node: String,
    version: String,
    majority: Option<bool>,
    /// Whether the node has no quorum, so that its jobs and other records may be out of date.
    stale: bool,
    /// The control nodes that did not respond, so that their workers and tasks are not counted.
    silent: Vec<String>,
    /// The number of nodes in each state.
    nodes: BTreeMap<String, usize>,
    tasks: u64,
    /// The number of jobs in each state.
    jobs: BTreeMap<String, usize>,
    calls_per_second: Option<f64>,
    failures_per_second: Option<f64>,
    controls: Vec<ControlSummary>,
}

#[derive(Serialize, JsonSchema)]
struct ControlSummary {
    node: String,
    liveness: &'static str,
    state: Option<&'static str>,
    weight: u16,
    zone: String,
    partitions: Option<u64>,
    /// The number of nodes that the control node hosts, including control nodes.
    proxies: usize,
}

impl Endpoint for GetOverview {
    const SPEC: Spec = Spec::get("get_overview", "overview");
    const MEDIA: Media = Media::Json;
    type Response = Overview;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        let (snapshot, now) = sample(&request).await?;
        let refresh =
            with_notices(request.cx.clone(), |cx| async move { cx.invoke(RefreshRecords {}).await });
        let ((refreshed, notices), jobs) = futures_util::future::join(refresh, request.cx.jobs()).await;
        // A blocked node refuses to list jobs, but the page must still show the reason.
        let is_blocked = refreshed.as_ref().is_err_and(|error| error.code == Code::NoQuorum);
        let jobs = if is_blocked { Vec::new() } else { refreshed.and(jobs)? };
        let control = |member: &Member| ControlSummary {
            node: member.node.node.to_string(),
            liveness: member.liveness.as_str(),
            state: member.state.map(|state| state.as_str()),
            weight: member.weight,
            zone: member.zone.clone(),
            partitions: now.partitions.get(&member.node.node).copied(),
            proxies: snapshot.nodes.nodes.iter().filter(|node| node.owner == member.node.node).count(),
        };
        let members = snapshot.members().iter().filter(|member| member.liveness != Liveness::Left);
        Ok(json_response(&Overview {
            cluster: snapshot.status.cluster.clone(),
            node: snapshot.status.node.node.to_string(),
            version: snapshot.status.version.clone(),
            majority: snapshot.control().map(|control| control.majority),
            stale: is_blocked || notices.is_stale,
            silent: snapshot.nodes.silent.iter().map(ToString::to_string).collect(),
            nodes: count(snapshot.records().values().filter_map(|records| records.state())),
            tasks: snapshot.nodes.nodes.iter().map(|node| u64::from(node.tasks)).sum(),
            jobs: count(jobs.into_iter().map(|job| job.status)),
            calls_per_second: now.all.calls,
            failures_per_second: now.all.failures,
            controls: members.map(control).collect(),
        }))
    }
}

/// Get the metric samples of the last hour, oldest first.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GetMetrics {
    /// Only the samples of this node, instead of the whole cluster.
    node: Option<Text<NodeId>>,
}

impl Endpoint for GetMetrics {
    const SPEC: Spec = Spec::get("get_metrics", "metrics");
    const MEDIA: Media = Media::Json;
    type Response = MetricHistory;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        sample(&request).await?;
        Ok(json_response(&request.shared.samples.history(self.node.as_deref()).await))
    }
}

async fn sample(request: &ApiRequest) -> Result<(Arc<Snapshot>, Arc<Sample>), ApiError> {
    let snapshot = request.cx.clone().with_cache_age(CACHE_AGE).snapshot().await?;
    let sample = request.shared.samples.latest(&request.cx, &snapshot).await?;
    Ok((snapshot, sample))
}

fn count(states: impl Iterator<Item = String>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    states.for_each(|state| *counts.entry(state).or_default() += 1);
    counts
}
