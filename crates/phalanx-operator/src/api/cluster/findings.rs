//! Diagnoses a cluster from the facts that its nodes report.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use phalanx::{CallOptions, MetricFamily, NodeId, NodeMetrics};
use phalanx_batch::BatchErrorKind;
use phalanx_batch::internal::{StorageRequest, StorageResponse};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::GetStatus;
use super::orphans::orphaned_tasks;
use crate::api::access::ListExpiringLogins;
use crate::api::backup_age::GetOverdueBackup;
use crate::api::batches::{ListBatches, stalled_batches};
use crate::api::jobs::{JobSummary, ListJobs};
use crate::api::mqtt::ListMqttClients;
use crate::api::notifications::GetNotifications;
use crate::api::schedules::{ListSchedules, ListSchedulesWithLostFiles};
use crate::api::state::{CheckState, ClusterStateView, GetStateMetrics, ListStateLosses};
use crate::api::topics::live_controls;
use crate::api::vault::ListSecrets;
use crate::api::{ApiOperation, Context, Spec};
use crate::doctor::may_be_electing;
use crate::forms::{ApiError, Code};
use crate::{Calls, Facts, Finding, JobFacts, JobLine, Node, Part, examine};

/// The maximum number of workers whose metrics are collected: enough to reveal a problem that affects all of
/// them.
const WORKERS_MAX: usize = 256;

/// The maximum number of nodes that are queried concurrently.
const CONCURRENCY_MAX: usize = 16;

/// The timeout for the findings about files, which wait for the audit.
const FILES_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for querying one node.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the cluster state may lack a leader before that counts as a problem.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between queries of the control nodes while they elect a leader.
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Diagnose the cluster, and list each problem with its remedy.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListFindings {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FindingView {
    pub finding: String,
    pub about: Vec<String>,
    /// Whether the problem occurred since the nodes started, and may be resolved.
    pub past: bool,
    pub text: String,
    pub remedy: String,
}

impl ApiOperation for ListFindings {
    const SPEC: Spec = Spec::get("list_findings", "findings");
    type Response = Vec<FindingView>;

    async fn run(self, cx: &Context) -> Result<Vec<FindingView>, ApiError> {
        Ok(FindingView::all(&gather(cx).await?))
    }
}

impl FindingView {
    /// Returns the problems that the facts show.
    #[must_use]
    pub fn all(facts: &Facts) -> Vec<Self> {
        let view = |Finding { code, about, is_past, words, remedy, .. }| Self {
            finding: code.to_string(),
            about,
            past: is_past,
            text: words,
            remedy,
        };
        examine(facts).into_iter().map(view).collect()
    }
}

/// Collects diagnostic facts from the connected node, and through it from the other nodes. Facts that an
/// older node cannot provide are omitted.
pub fn gather(cx: &Context) -> BoxFuture<'_, Result<Facts, ApiError>> {
    Box::pin(async move {
        let (cx, mut facts) = (cx.detached(), Facts::default());
        let status = cx.status().await?;
        if let Part::Control(_) = &status.part {
            let controls = BTreeSet::from_iter(live_controls(status.clone()));
            let nodes = cx.nodes().await?.nodes;
            collect_metrics(&mut facts, &cx.calls().await?, &controls, &nodes).await;
            facts.unisolated =
                nodes.iter().filter(|it| lacks_isolation(it)).map(|it| it.node.to_string()).collect();
            // A call to the connected node passes through its owner, and so fails if the links are too slow.
            if facts.silent.contains(&status.node.node) {
                let own = query(&cx, GetStateMetrics {}).await.and_then(|it| serde_json::from_value(it).ok());
                facts.metrics.extend(own.map(|own| (status.node.node.clone(), own)));
            }
            // A diagnosis must not wait for a quorum.
            let jobs = cx.invoke(ListJobs { stale: true, ..ListJobs::default() }).await?;
            facts.users.extend(jobs.iter().filter_map(|job| job.ownership.owner.clone()));
            facts.jobs = jobs.into_iter().filter_map(job_facts).collect();
            let view = cx.invoke(GetStatus {}).await?;
            facts.is_on_gossip = view.gossip_backend;
            facts.versions = view.versions;
            if let Some(state) = view.cluster_state.clone()
                && check_state(&cx, state, &mut facts).await
            {
                facts.unchecked = check_batches(&cx, &mut facts).await.err().or(facts.unchecked);
                facts.unchecked = facts.unchecked.or(check_upkeep(&cx, &mut facts).await.err());
            }
            let has_all_jobs =
                |it: ClusterStateView| it.rivals.is_empty() && it.forked.is_empty() && it.blocked.is_none();
            // With gossiped records or a rival group, another control node may have jobs that this one lacks.
            if !view.gossip_backend && view.cluster_state.is_some_and(has_all_jobs) {
                facts.orphaned_tasks = orphaned_tasks(&cx, &facts, &nodes).await?;
            }
            if facts.mqtt_log_usage().is_some()
                && let Some(list) = query(&cx, ListMqttClients::default()).await
            {
                let durable = list.clients.into_iter().filter(|it| it.session.durable == Some(true));
                facts.mqtt_queues = durable.map(|it| (it.client, it.session.queued_bytes)).collect();
            }
            facts.missing = cx.missing().await?;
        }
        facts.status = Some(status);
        facts.notices = cx.notices().await?;
        Ok(facts)
    })
}

fn lacks_isolation(node: &Node) -> bool {
    let level = node.labels.item("isolation").and_then(|label| label.value("isolation"));
    let runs_programs = |class: &String| matches!(class.split_once('/'), Some(("process" | "python", _)));
    node.classes.iter().any(runs_programs) && level.is_none_or(|level| level == "limits")
}

/// Tests a write, compares the replicas, and adds the results to `facts`. Returns whether the state is usable.
async fn check_state(cx: &Context, mut state: ClusterStateView, facts: &mut Facts) -> bool {
    // Other findings cover a node that is blocked or has no leader.
    let is_serving = state.leader.is_some() && state.blocked.is_none();
    // A node of version 0.1.13 has none of these checks.
    let Some(is_strict) = state.strict else { return is_serving };
    if is_serving {
        match cx.invoke(CheckState { compare: true }).await {
            Ok(compared) => state = compared,
            Err(error) => facts.state.write_error = Some(error.message),
        }
    }
    if state.conflicts > 0 {
        match query(cx, ListStateLosses {}).await {
            Some(losses) => facts.state.losses = losses,
            None => facts.unchecked = Some("the conflicts of the cluster state"),
        }
    }
    facts.state.should_be_strict = is_serving && state.durable && !is_strict;
    state.lenient.retain(|node| is_strict && !state.outdated.contains(node));
    (facts.state.forked, facts.state.lenient) = (state.forked, state.lenient);
    if state.detects_forks {
        facts.state.refused = state.outdated;
    }
    is_serving && facts.state.write_error.is_none()
}

/// Adds the problems of batches, the vault and schedules to `facts`. The error is the subject that could not be checked.
async fn check_batches(cx: &Context, facts: &mut Facts) -> Result<(), &'static str> {
    let batches = query(cx, ListBatches::default()).await.ok_or("the batches and schedules")?;
    facts.users.extend(batches.iter().map(|batch| batch.owner.clone()));
    facts.stalled_batches = stalled_batches(&batches);
    check_files(cx, facts).await;
    let secrets = query(cx, ListSecrets {}).await.ok_or("the vault and the schedules")?;
    facts.unreadable_secrets = secrets.into_iter().filter(|it| !it.readable).map(|it| it.name).collect();
    let schedules = query(cx, ListSchedules::default()).await.ok_or("the schedules")?;
    if schedules.is_empty() {
        return Ok(());
    }
    let problems = schedules.into_iter().flat_map(|schedule| {
        let name = schedule.name;
        schedule.problems.into_iter().map(move |it| [name.clone(), it.kind, it.text, it.remedy])
    });
    facts.schedule_problems = problems.collect();
    let lost = query(cx, ListSchedulesWithLostFiles {}).await.ok_or("the files of the schedules")?;
    let lost = lost.into_iter().map(|name| {
        let text = "its uploads or input files are lost, so its runs will fail";
        let remedy =
            "A snapshot does not contain these files. Capture them again with `phalanx schedule apply`.";
        [name, "files-lost".to_owned(), text.to_owned(), remedy.to_owned()]
    });
    facts.schedule_problems.splice(..0, lost);
    Ok(())
}

/// Adds the problems of notices, logins and backups to `facts`. The error is the subject that could not be checked.
async fn check_upkeep(cx: &Context, facts: &mut Facts) -> Result<(), &'static str> {
    let notices = query_or_default(cx, GetNotifications {}).await.ok_or("the notices")?;
    facts.notification_error =
        notices.error.zip(notices.node).map(|(error, node)| format!("on {node}, {error}"));

    facts.expiring_logins = query_or_default(cx, ListExpiringLogins {}).await.ok_or("the logins")?;
    facts.overdue_backup = query_or_default(cx, GetOverdueBackup {}).await.ok_or("the age of the backup")?;
    Ok(())
}

/// Adds the findings of the audit of files.
async fn check_files(cx: &Context, facts: &mut Facts) {
    match tokio::time::timeout(FILES_TIMEOUT, cx.batches().storage(StorageRequest::Findings)).await {
        Ok(Ok(Some(StorageResponse::Findings(findings)))) => {
            facts.lost_files = findings.lost;
            facts.unavailable_files = findings.unavailable;
            facts.short_files = findings.short;
            facts.are_files_audited = findings.is_complete;
        }
        // A node of version 0.1.14 has only its metrics.
        Ok(Err(error)) if error.kind() == BatchErrorKind::Unsupported => return,
        _ => {}
    }
    if !facts.are_files_audited {
        facts.unchecked = Some("the files of the batches");
    }
}

/// Returns an operation's response, or `None` if it fails or times out.
async fn query<O: ApiOperation>(cx: &Context, operation: O) -> Option<O::Response> {
    tokio::time::timeout(QUERY_TIMEOUT, cx.invoke(operation)).await.ok()?.ok()
}

/// Like [`query`], but returns the default response if the node is too old for the operation.
async fn query_or_default<O: ApiOperation<Response: Default>>(
    cx: &Context,
    operation: O,
) -> Option<O::Response> {
    match tokio::time::timeout(QUERY_TIMEOUT, cx.invoke(operation)).await.ok()? {
        Err(error) if error.code == Code::Unsupported => Some(O::Response::default()),
        response => response.ok(),
    }
}

fn job_facts(job: JobSummary) -> Option<JobFacts> {
    let JobSummary { name, status, running, desired, class, version, waits, .. } = job;
    Some(JobFacts::new(JobLine { name: name.parse().ok()?, version, class, desired, running, status }, waits))
}

/// Collects the metrics of the control nodes and of the first `WORKERS_MAX` workers, and the orphaned data
/// sets.
async fn collect_metrics(facts: &mut Facts, calls: &Calls, controls: &BTreeSet<NodeId>, nodes: &[Node]) {
    let nodes = nodes.iter().map(|node| node.node.clone());
    let workers = nodes.filter(|node| !controls.contains(node)).take(WORKERS_MAX);
    let nodes: Vec<NodeId> = controls.iter().cloned().chain(workers).collect();
    let mut responses =
        stream::iter(nodes).map(|node| query_metrics(calls, node)).buffer_unordered(CONCURRENCY_MAX);
    while let Some((node, response)) = responses.next().await {
        match response {
            Some(metrics) => drop(facts.metrics.insert(node, metrics)),
            None if controls.contains(&node) => facts.silent.push(node),
            // An unresponsive worker needs no entry here, because it is, or will soon be, reported as
            // missing.
            None => {}
        }
    }
    wait_for_election(facts, calls, controls).await;
    // Ignore failures: other findings cover a node that does not respond.
    if let Ok(Ok(orphans)) = tokio::time::timeout(QUERY_TIMEOUT, calls.orphaned_data_sets()).await {
        facts.orphaned_sets = orphans.into_iter().map(|orphan| orphan.set).collect();
    }
}

/// Refreshes the metrics of the control nodes until the cluster state has a leader, or `ELECTION_TIMEOUT`
/// expires. A node that stops responding keeps its last metrics.
async fn wait_for_election(facts: &mut Facts, calls: &Calls, controls: &BTreeSet<NodeId>) {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    while may_be_electing(facts) && Instant::now() < deadline {
        sleep(ELECTION_POLL_INTERVAL).await;
        let nodes: Vec<NodeId> =
            controls.iter().filter(|node| facts.metrics.contains_key(*node)).cloned().collect();
        let mut responses =
            stream::iter(nodes).map(|node| query_metrics(calls, node)).buffer_unordered(CONCURRENCY_MAX);
        while let Some((node, response)) = responses.next().await {
            facts.metrics.extend(response.map(|metrics| (node, metrics)));
        }
    }
}

/// Returns a node's metrics: an empty list if the node is too old to have any, and `None` if it does not
/// respond.
pub(super) async fn query_metrics(calls: &Calls, node: NodeId) -> (NodeId, Option<Vec<MetricFamily>>) {
    let options = CallOptions { deadline: QUERY_TIMEOUT, patience: QUERY_TIMEOUT, idempotent: true };
    let response = NodeMetrics::ask(&calls.worker(&node).with(options)).await;
    let response = match response {
        Ok(metrics) => Some(metrics),
        Err(error) if error.is_of_other_version() => Some(Vec::new()),
        Err(_) => None,
    };
    (node, response)
}
