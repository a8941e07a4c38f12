//! Routes for the cluster overview and the metrics of the last hour.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use phalanx::NodeId;
use phalanx_operator::forms::Trouble;
use phalanx_operator::{Liveness, Member};
use serde_json::{Value, json};

use crate::node_cache::Snapshot;
use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Route, optional};
use crate::samples::Sample;

/// The maximum age of the cached node list.
const AGE_MAX: Duration = Duration::from_millis(2_500);

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "overview",
        "Get a cluster summary: node, task and job counts, call rates, and each control node's partitions",
        &[],
        r#"{"cluster": "media", "majority": true, "nodes": {"ready": 12}, "tasks": 40, "jobs": {"placed": 2}, "controls": []}"#,
        |request| Box::pin(overview(request)),
    ),
    Route::get(
        "metrics",
        "Get the metric samples of the last hour, oldest first. Samples are taken only while a client \
         polls this route or the overview",
        &[optional("node", "Only the samples of this node, instead of the whole cluster")],
        r#"{"every_seconds": 10, "series": {"calls": [1.5], "failures": [0.0], "tasks": [40], "workers": [12], "cpu_percent": [7], "memory_percent": [41]}}"#,
        |request| Box::pin(metrics(request)),
    ),
];

async fn overview(request: ApiRequest) -> Result<Response, Trouble> {
    let shared = &request.shared;
    let snapshot = shared.node_cache.get(&shared.connector, AGE_MAX).await?;
    let now = shared.samples.latest(shared, &snapshot).await?;
    let mut jobs: BTreeMap<String, usize> = BTreeMap::new();
    for job in request.client().await?.jobs().await? {
        *jobs.entry(job.status).or_default() += 1;
    }
    Ok(json_response(&overview_json(&snapshot, &now, &jobs)))
}

fn overview_json(snapshot: &Snapshot, now: &Sample, jobs: &BTreeMap<String, usize>) -> Value {
    let mut nodes: BTreeMap<String, usize> = BTreeMap::new();
    for known in snapshot.rows().into_values() {
        *nodes.entry(known.state().unwrap_or_default()).or_default() += 1;
    }
    let control = snapshot.control();
    let members = control.map_or(&[][..], |control| &control.members);
    json!({
        "cluster": snapshot.status.cluster,
        "node": snapshot.status.node.node.as_str(),
        "version": snapshot.status.version,
        "majority": control.map(|control| control.majority),
        "nodes": nodes,
        "tasks": snapshot.nodes.nodes.iter().map(|node| u64::from(node.tasks)).sum::<u64>(),
        "jobs": jobs,
        "calls_per_second": now.all.calls,
        "failures_per_second": now.all.failures,
        "controls": members.iter().filter(|member| member.liveness != Liveness::Left)
            .map(|member| control_json(snapshot, now, member)).collect::<Vec<_>>(),
    })
}

fn control_json(snapshot: &Snapshot, now: &Sample, member: &Member) -> Value {
    let name = &member.node.node;
    json!({
        "node": name.as_str(),
        "liveness": member.liveness.as_str(),
        "state": member.state.map(|state| state.as_str()),
        "weight": member.weight,
        "zone": member.zone,
        "partitions": now.partitions.get(name),
        "proxies": snapshot.nodes.nodes.iter().filter(|node| node.owner == *name).count(),
    })
}

async fn metrics(request: ApiRequest) -> Result<Response, Trouble> {
    let (shared, node) = (&request.shared, request.query.one::<NodeId>("node")?);
    let snapshot = shared.node_cache.get(&shared.connector, AGE_MAX).await?;
    shared.samples.latest(shared, &snapshot).await?;
    Ok(json_response(&shared.samples.series_json(node.as_ref()).await))
}
