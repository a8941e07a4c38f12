//! What the provisioner reads from the cluster.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use phalanx::{Control, Count, InstanceState, Job, NodeId, NodeStatus, NodeSummary};
use phalanx_data::SetName;
use phalanx_operator::forms::leaving::{DrainKind, is_per_node, stores_replicas};

use super::plan::{Seen, SeenWorker};

/// How many workers are asked for their tasks at a time.
const QUERIES_MAX: usize = 32;

/// Surveys the cluster, and returns all its workers too. `None` if a live control node does not answer: its workers would seem lost.
pub(super) async fn survey(control: &Control, prefix: &str) -> Option<(Seen, Vec<NodeSummary>)> {
    let nodes = control.nodes().await;
    if nodes.silent.iter().any(|silent| control.cluster().borrow().is_alive(silent)) {
        return None;
    }
    let jobs = control.jobs().list().await;
    let per_node_jobs = jobs.iter().filter(|job| job.spec.count == Count::PerNode).count();
    let ours = nodes
        .nodes
        .iter()
        .filter(|node| is_ours(&node.node, prefix) && node.status != NodeStatus::NotConnected);
    let ours: Vec<_> = ours.map(|node| seen_worker(control, node, per_node_jobs)).collect();
    let workers = stream::iter(ours).buffer_unordered(QUERIES_MAX).collect().await;
    let missing = control.missing().into_iter().filter(|worker| is_ours(&worker.node, prefix));
    // The classes of a missing worker may be unknown.
    let missing = missing.map(|it| (it.node.clone(), it.classes.is_empty() || stores_replicas(&it.classes)));
    let seen = Seen {
        workers,
        missing: missing.collect(),
        waiting: jobs.iter().map(waiting).sum(),
        has_sets: !control.data_sets().list().is_empty(),
    };
    Some((seen, nodes.nodes))
}

async fn seen_worker(control: &Control, node: &NodeSummary, per_node_jobs: usize) -> (NodeId, SeenWorker) {
    let is_idle = match node.tasks as usize {
        0 => true,
        tasks if tasks > per_node_jobs => false,
        _ => {
            let tasks = control.worker(&node.node).tasks().await;
            tasks.is_ok_and(|tasks| tasks.iter().all(|task| is_per_node(&node.node, task)))
        }
    };
    let is_drained = DrainKind::of(&node.labels) == Some(DrainKind::ScaleDown);
    (node.node.clone(), SeenWorker { is_idle, is_drained, has_data: stores_replicas(&node.classes) })
}

/// A set that needs this worker: too few others qualify for the replicas that it, or a worker already being drained, holds. Draining the
/// worker would only make it refuse work until the drain times out.
pub(super) fn pinning_set(
    control: &Control,
    worker: &NodeId,
    nodes: &[NodeSummary],
    draining: &BTreeSet<NodeId>,
) -> Option<SetName> {
    let sets = control.data_sets();
    let others = nodes.iter().filter(|node| node.node != *worker && !draining.contains(&node.node));
    let others = others.filter(|node| node.status == NodeStatus::Ready && stores_replicas(&node.classes));
    let leaves = |holder: &NodeId| holder == worker || draining.contains(holder);
    sets.list().into_iter().find_map(|(set, policy)| {
        let is_held = sets.known(&set)?.parts.iter().any(|orders| orders.places.present.iter().any(leaves));
        let qualified = others
            .clone()
            .filter(|node| policy.selector.matches(&node.labels) && !policy.avoided.contains(&node.node));
        (is_held && qualified.count() < usize::from(policy.copies)).then_some(set)
    })
}

/// How many instances of a job wait for a worker. One that fails wherever it runs does not, nor one that is to be on each node.
fn waiting(job: &Job) -> usize {
    let Count::Exactly(count) = job.spec.count else { return 0 };
    if job.spec.stopped || job.is_being_removed {
        return 0;
    }
    let has_place = |state| matches!(state, InstanceState::Pending);
    let waits = job.instances.iter().filter(|instance| {
        has_place(instance.state) && (instance.failures == 0 || instance.waits_for().is_some())
    });
    waits.count() + (count as usize).saturating_sub(job.instances.len())
}

pub(super) fn is_ours(worker: &NodeId, prefix: &str) -> bool {
    worker.as_str().strip_prefix(prefix).is_some_and(|rest| rest.starts_with('-'))
}
