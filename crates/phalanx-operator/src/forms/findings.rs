//! What is wrong with a cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx::{CallOptions, MetricFamily, NodeId, NodeMetrics};
use serde_json::{Value, json};

use super::trouble::Trouble;
use super::waiting::reasons;
use crate::{Calls, Client, Facts, Finding, JobFacts, Liveness, Part};

/// How many workers are looked at beside the control nodes: enough to see what is wrong with all of them.
const WORKERS_MAX: usize = 256;

/// How many nodes are asked at one time.
const ASKED_MAX: usize = 16;

/// How long a node may take to answer.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// Asks the node, and through it all others. What a node of an earlier version does not know is left out.
pub async fn gather(mut client: Client) -> Result<Facts, Trouble> {
    let mut facts = Facts::default();
    let status = client.status().await?;
    if let Part::Control(control) = &status.part {
        let lives = |liveness| matches!(liveness, Liveness::Alive | Liveness::Suspect);
        let members = control.members.iter().filter(|member| lives(member.liveness));
        let controls: BTreeSet<NodeId> = members.map(|member| member.node.node.clone()).collect();
        ask_all(&mut facts, &mut client, &controls).await?;
        let jobs = client.jobs().await?;
        let mut waits = reasons(&mut client, &jobs).await?;
        facts.jobs = jobs
            .into_iter()
            .map(|job| (waits.remove(&job.name), job))
            .map(|(why, job)| JobFacts::new(job, why))
            .collect();
        // An earlier version ends the connection at this question.
        facts.missing = client.missing().await?.unwrap_or_default();
        client = client.another().await?;
    }
    facts.status = Some(status);
    facts.notices = client.notices().await?;
    Ok(facts)
}

/// Takes the metrics of the control nodes and of the first workers.
async fn ask_all(facts: &mut Facts, client: &mut Client, controls: &BTreeSet<NodeId>) -> Result<(), Trouble> {
    let calls = client.calls().await?;
    let nodes = client.nodes().await?.nodes.into_iter().map(|node| node.node);
    let workers = nodes.filter(|node| !controls.contains(node)).take(WORKERS_MAX);
    let nodes: Vec<NodeId> = controls.iter().cloned().chain(workers).collect();
    let mut answers = stream::iter(nodes).map(|node| ask(&calls, node)).buffer_unordered(ASKED_MAX);
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Some(metrics) => drop(facts.metrics.insert(node, metrics)),
            None if controls.contains(&node) => facts.silent.push(node),
            // It is missing, or about to be.
            None => {}
        }
    }
    // An earlier version does not know the request, and other findings cover a node that does not answer.
    if let Ok(Ok(orphans)) = tokio::time::timeout(ANSWERED_WITHIN, calls.orphaned_data_sets()).await {
        facts.orphaned_sets = orphans.into_iter().map(|orphan| orphan.set).collect();
    }
    Ok(())
}

/// The metrics of a node: nothing of one of an earlier version, and `None` of one that does not answer.
async fn ask(calls: &Calls, node: NodeId) -> (NodeId, Option<Vec<MetricFamily>>) {
    let options = CallOptions { deadline: ANSWERED_WITHIN, patience: ANSWERED_WITHIN, idempotent: true };
    let answer = NodeMetrics::ask(&calls.worker(&node).with(options)).await;
    let answer = match answer {
        Ok(metrics) => Some(metrics),
        Err(error) if error.is_of_other_version() => Some(Vec::new()),
        Err(_) => None,
    };
    (node, answer)
}

/// One of them.
pub fn finding(finding: &Finding) -> Value {
    json!({
        "finding": finding.code,
        "about": finding.about,
        "past": finding.is_past,
        "text": finding.words,
        "remedy": finding.remedy,
    })
}
