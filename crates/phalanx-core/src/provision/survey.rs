//! Reads the cluster state that the provisioner needs.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_batch::internal::{Demand, FutureWorkers, Spec};
use phalanx_data::SetName;
use phalanx_jobs::DrainKind;

use super::assignment::Assignment;
use super::drain::{is_per_node, stores_replicas};
use super::plan::{Snapshot, WorkerSnapshot};
use crate::{
    ClassId, Control, Count, InstanceRecord, InstanceState, Job, Labels, NodeId, NodeStatus, NodeSummary,
    Resources,
};

/// Maximum number of workers whose tasks are queried concurrently.
const QUERIES_MAX: usize = 32;

/// Surveys the cluster, and returns a snapshot and the list of all workers. Returns `None` if a live control
/// node does not respond, because its workers would appear lost.
pub(super) async fn survey(
    control: &Control,
    future: &FutureWorkers,
) -> Option<(Snapshot, Vec<NodeSummary>)> {
    let nodes = control.nodes().await;
    if nodes.silent.iter().any(|unreachable| control.cluster().borrow().is_alive(unreachable)) {
        return None;
    }
    let jobs = control.jobs().list().await;
    let per_node_jobs = jobs.iter().filter(|job| job.spec.count == Count::PerNode).count();
    let ours = nodes
        .nodes
        .iter()
        .filter(|node| future.includes(&node.node) && node.status != NodeStatus::NotConnected);
    let retrying: SortedSet<&NodeId> = jobs.iter().flat_map(pending).filter_map(failed_on).collect();
    let ours: Vec<_> = ours
        .map(|node| worker_snapshot(control, node, per_node_jobs, retrying.contains(&node.node)))
        .collect();
    let ready = nodes.nodes.iter().filter(|node| node.status == NodeStatus::Ready);
    let ready: SortedSet<&NodeId> = ready.map(|node| &node.node).collect();
    let workers = stream::iter(ours).buffer_unordered(QUERIES_MAX).collect().await;
    let missing = control.missing().into_iter().filter(|worker| future.includes(&worker.node));
    // The job classes of a missing worker may be unknown. In that case, assume that it may hold replicas.
    let missing = missing
        .map(|worker| (worker.node.clone(), worker.classes.is_empty() || stores_replicas(&worker.classes)));
    let mut snapshot = Snapshot {
        workers,
        missing: missing.collect(),
        recorded: control.machines().list().into_iter().filter(|worker| future.includes(worker)).collect(),
        is_complete: nodes.silent.is_empty()
            && nodes.nodes.iter().all(|it| it.status != NodeStatus::NotConnected),
        has_sets: !control.data_sets().list().is_empty(),
        ..Snapshot::default()
    };

    let demand = control.batch_demand().await;
    let mut assignment = Assignment::new(control.batch_supply().kinds(), &future.prefix);
    for job in &jobs {
        // If there is only one kind, its workers may have labels and resources that it does not declare. All waiting
        // instances then count for it, whatever they require.
        let instances = waiting(job, &ready);
        snapshot.waiting += if future.is_declared {
            assignment.share(&spec_of(job), instances as u64, |kind| kind.is_unused_by_jobs) as usize
        } else {
            instances
        };
    }
    add_batches(&mut snapshot, future, &demand, assignment);
    snapshot.held_workers = held_workers(&nodes.nodes, &demand);
    Some((snapshot, nodes.nodes))
}

/// Returns a batch spec with the resource needs and the label selector of a job, so that jobs can be assigned to kinds in
/// the same way as batches.
fn spec_of(job: &Job) -> Spec {
    let clauses = job.spec.requirements.selector.clauses().iter();
    let labels =
        Vec::from_iter(clauses.filter(|clause| clause.need().is_none()).map(|clause| format!("({clause})")));

    Spec {
        needs: job.spec.requirements.needed(),
        selector: labels.join(" && "),
        ..Spec::new(String::new(), ClassId { name: "".into(), version: 0 })
    }
}

fn add_batches(
    snapshot: &mut Snapshot,
    future: &FutureWorkers,
    demand: &[Demand],
    mut assignment: Assignment,
) {
    for Demand { spec, items, held } in demand.iter().filter(|it| future.misfit(&it.spec).is_none()) {
        let Some(items) = items else {
            snapshot.has_unknown_demand = true;
            continue;
        };

        // The key includes the revision, so that changing the settings of a batch clears its backoff.
        let key = format!("{}/{}", spec.name, spec.revision());
        let share = assignment.share(spec, *items, |kind| kind.unused_by_batches.contains(&key));
        if share == 0 && held.is_none() {
            continue;
        }

        snapshot.slots.extend(future.slots(spec).map(|slots| (key.clone(), slots)));
        snapshot.doubtful.extend(future.may_lack(spec).then(|| key.clone()));
        snapshot.held_batches.extend(held.is_some().then(|| key.clone()));
        snapshot.batches.insert(key, share);
    }
}

/// Returns the workers whose only work is items whose results are waiting for disk space.
fn held_workers(nodes: &[NodeSummary], demand: &[Demand]) -> BTreeSet<NodeId> {
    let mut counts = SortedMap::<&NodeId, u32>::new();
    for (worker, items) in demand.iter().flat_map(|it| &it.held).flatten() {
        *counts.entry(worker).or_default() += items;
    }

    let is_held = |node: &&NodeSummary| counts.get(&node.node).is_some_and(|items| *items >= node.tasks);
    nodes.iter().filter(is_held).map(|node| node.node.clone()).collect()
}

/// Describes a label or resource that a kind declares, but that `worker` lacks. Memory is not compared, because the
/// operating system reserves a part of it.
pub(super) fn shortfall(declared: &Resources, labels: &Labels, worker: &NodeSummary) -> Option<String> {
    if let Some(label) = labels.items().iter().find(|label| worker.labels.item(label.name()).is_none()) {
        return Some(format!(
            "the worker {} lacks the label {}, which its kind declares",
            worker.node,
            label.name()
        ));
    }

    let total = Resources::from_class_names(worker.classes.iter().map(|class| &*class.name));
    let actual = |name| total.get(name).unwrap_or_default();
    let (name, amount) =
        declared.iter().find(|(name, amount)| *name != "memory" && actual(name) < *amount)?;
    Some(format!(
        "the worker {} has {name}={}, but its kind declares {name}={amount}",
        worker.node,
        actual(name)
    ))
}

async fn worker_snapshot(
    control: &Control,
    node: &NodeSummary,
    per_node_jobs: usize,
    awaits_restart: bool,
) -> (NodeId, WorkerSnapshot) {
    let is_idle = match node.tasks as usize {
        _ if awaits_restart && node.status == NodeStatus::Ready => false,
        0 => true,
        tasks if tasks > per_node_jobs => false,
        count => {
            // `node.tasks` includes batch items, but the list of tasks does not. A shorter list therefore means that the
            // worker is running items.
            let tasks = control.worker(&node.node).tasks().await.ok().filter(|tasks| tasks.len() >= count);
            tasks.is_some_and(|tasks| tasks.iter().all(|task| is_per_node(&node.node, task)))
        }
    };
    let is_drained = DrainKind::of(&node.labels) == Some(DrainKind::ScaleDown);
    let is_cordoned = node.status != NodeStatus::Ready && !is_drained;
    (
        node.node.clone(),
        WorkerSnapshot { is_idle, is_cordoned, is_drained, has_data: stores_replicas(&node.classes) },
    )
}

/// Returns a data set that prevents the drain of `worker`, if there is one. Such a set has replicas on
/// `worker` or on a worker that is already being drained, and too few other workers qualify to take them.
/// Draining would then achieve nothing: the worker would only refuse tasks until the drain timed out.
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

/// Returns the instance count of a job that may need more workers. A per-node job never does.
fn demand(job: &Job) -> Option<u32> {
    job.desired().filter(|count| *count > 0 && !job.is_being_removed)
}

fn pending(job: &Job) -> impl Iterator<Item = &InstanceRecord> {
    job.instances.iter().filter(|instance| instance.state == InstanceState::Pending && demand(job).is_some())
}

/// Returns the worker on which a pending instance last failed, if the instance is only waiting for its
/// restart backoff.
fn failed_on(instance: &InstanceRecord) -> Option<&NodeId> {
    let is_backing_off = instance.failures > 0 && instance.waits_for().is_none();
    instance.last_run().filter(|_| is_backing_off)?.node.as_ref()
}

/// Counts the instances of a job that are waiting for a worker. A failed instance is not counted while the
/// worker on which it failed is in `ready`.
fn waiting(job: &Job, ready: &SortedSet<&NodeId>) -> usize {
    let waits = pending(job).filter(|instance| failed_on(instance).is_none_or(|node| !ready.contains(node)));
    waits.count() + (demand(job).unwrap_or(0) as usize).saturating_sub(job.instances.len())
}
