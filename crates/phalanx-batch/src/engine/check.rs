//! Checks before a batch is accepted that some worker could run its items.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx_base::release::Release;
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{NodeId, NodeStatus, Resources};
use phalanx_jobs::internal::ListedNode;
use phalanx_jobs::{ControlService, WorkerInfo};
use phalanx_membership::ClusterView;
use tokio::time::{Instant, timeout_at};

use super::compat::old_worker_warnings;
use super::protocol::{Call, call, encode, has_runner, shortened};
use super::scheduler::selector;
use super::supply::{FutureWorkers, Supply};
use crate::model::Spec;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::options::AwaitsClass;

/// The time in which the workers must respond.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of workers that are asked at once. The first that accepts the batch ends the check.
const CONCURRENCY: usize = 16;

/// The number of different refusals that an error names.
const REASONS_MAX: usize = 2;

pub(super) async fn check(
    service: &ControlService,
    view: &ClusterView,
    supply: &Supply,
    spec: &Spec,
) -> Result<Vec<String>, BatchError> {
    let mut listed = service.node_list().await;
    let kinds = supply.kinds();
    let misfit = FutureWorkers::common_misfit(&kinds, spec);
    let is_relevant = |node: &NodeId| !kinds.iter().any(|it| it.includes(node) && it.misfit(spec).is_some());
    listed.nodes.retain(|node| is_relevant(&node.node));
    let (problem, has_silent) = match find_worker(service, &listed.nodes, spec).await? {
        Search::Found { warnings, .. } => return Ok(warnings),
        Search::Failed { problem, has_silent } => (problem, has_silent),
    };
    let is_empty =
        listed.nodes.iter().all(|it| view.member(&it.node).is_some() && !it.classes.contains(&spec.class));
    // The workers of one kind are alike, so one that is connected has answered for the future ones.
    let has_sample = |kind: &FutureWorkers| {
        let mut ready = listed.nodes.iter().filter(|it| it.status == NodeStatus::Ready);
        ready.any(|it| kind.includes(&it.node) && !kind.outdated.contains(&it.node))
    };
    if FutureWorkers::candidates(&kinds, spec).into_iter().any(|at| !has_sample(&kinds[at])) {
        supply.request();
        let warning = format!("{problem}. The batch waits for a provisioned worker");
        return Ok(Vec::from_iter((!is_empty).then_some(warning)));
    }
    if spec.has::<AwaitsClass>() && !listed.nodes.iter().any(|it| it.classes.contains(&spec.class)) {
        return Ok(vec![format!("{problem}. The batch waits for a worker that has it")]);
    }
    let is_away = |it: &WorkerInfo| it.status == NodeStatus::NotConnected && is_relevant(&it.worker);
    if has_silent || !listed.silent.is_empty() || service.workers().await.iter().any(is_away) {
        return Ok(vec![format!(
            "{problem}. Some nodes are unreachable, so the batch waits for a suitable worker"
        )]);
    }
    let problem = match (misfit, is_empty) {
        (None, true) => {
            return Ok(vec![format!(
                "{problem}. The cluster has no worker now, so the batch waits for a suitable one"
            )]);
        }
        (None, false) => problem,
        (Some(misfit), true) => misfit,
        (Some(misfit), false) => format!("{misfit}. Among the other workers, {problem}"),
    };
    Err(BatchError::new(BatchErrorKind::Unschedulable, problem))
}

/// The outcome of the search for a connected worker that accepts a batch.
pub(super) enum Search {
    Found { worker: NodeId, warnings: Vec<String> },
    Failed { problem: String, has_silent: bool },
}

/// Returns whether a worker is ready, and has the class and the labels that a batch needs.
pub(super) fn is_candidate(node: &ListedNode, spec: &Spec) -> bool {
    let matches = selector(spec).is_ok_and(|it| it.is_none_or(|selector| selector.matches(&node.labels)));
    matches && node.status == NodeStatus::Ready && node.classes.contains(&spec.class)
}

pub(super) async fn find_worker(
    service: &ControlService,
    nodes: &[ListedNode],
    spec: &Spec,
) -> Result<Search, BatchError> {
    let invalid =
        |error| BatchError::new(BatchErrorKind::Invalid, format!("the selector is invalid: {error}"));
    let selector = selector(spec).map_err(invalid)?;
    let has_class = |node: &&ListedNode| node.classes.contains(&spec.class);
    let matches =
        |node: &&ListedNode| selector.as_ref().is_none_or(|selector| selector.matches(&node.labels));
    let with_class: Vec<_> = nodes.iter().filter(has_class).collect();
    let matching: Vec<_> = with_class.iter().copied().filter(matches).collect();
    let is_current =
        |node: &&ListedNode| has_runner(&node.classes) && spec.missing_feature(node.release).is_none();
    let current: Vec<_> = matching.iter().copied().filter(is_current).collect();
    let total =
        |node: &ListedNode| Resources::from_class_names(node.classes.iter().map(|class| &*class.name));
    let fitting: Vec<_> = current
        .iter()
        .filter(|node| total(node).fits(&spec.needs) > 0)
        .map(|node| node.node.clone())
        .collect();
    let mut large_enough = matching.iter().filter(|node| total(node).fits(&spec.needs) > 0);
    let name = &spec.class.name;
    let problem = if with_class.is_empty() {
        missing_class(spec, nodes)
    } else if matching.is_empty() {
        format!(
            "no worker with the class {name} matches the selector {}; a selector tests labels, which \
             `phalanx node ls` shows and `phalanx node label` sets",
            spec.selector
        )
    } else if fitting.is_empty()
        && let Some(feature) = large_enough.find_map(|node| spec.missing_feature(node.release))
    {
        format!("the matching workers are too old for {feature}; upgrade them")
    } else if let (Some(node), true) = (current.first(), fitting.is_empty()) {
        format!(
            "no worker has the resources that an item needs ({}); {} has {}",
            spec.needs,
            node.node,
            total(node)
        )
    } else if current.is_empty() && matching.iter().any(|node| node.release >= Release::V0_1_16) {
        "the matching workers were built without services, and cannot run batches; build them with the crate `phalanx` \
         instead of `phalanx-core`"
            .to_owned()
    } else if current.is_empty() {
        "the matching workers are too old to run batches; upgrade them".to_owned()
    } else {
        let (refusal, has_silent) = match ask(service, fitting, spec).await {
            Ok(worker) => {
                return Ok(Search::Found { worker, warnings: old_worker_warnings(spec, &matching) });
            }
            Err(refused) => refused,
        };
        let problem = refusal.unwrap_or_else(|| "no matching worker has responded".to_owned());
        return Ok(Search::Failed { problem, has_silent });
    };
    Ok(Search::Failed { problem, has_silent: false })
}

/// Explains why none of the `nodes` has the class of a batch.
fn missing_class(spec: &Spec, nodes: &[ListedNode]) -> String {
    let name = &spec.class.name;
    match nodes.iter().flat_map(|node| &node.classes).find(|class| class.name == *name) {
        Some(other) => format!(
            "the workers have version {} of the class {name}, not {}",
            other.version, spec.class.version
        ),
        None if &**name == "python" => format!(
            "no worker has the class {name}; set up a worker with `phalanx init --allow-python`, or set \
             drivers.python.uv on an existing one"
        ),
        None => format!("no worker has the class {name}; register it on a worker, or enable its driver"),
    }
}

/// Returns the first worker that accepts the batch. Otherwise describes the refusals, and returns whether any worker was
/// silent.
async fn ask(
    service: &ControlService,
    workers: Vec<NodeId>,
    spec: &Spec,
) -> Result<NodeId, (Option<String>, bool)> {
    let (request, deadline) = (encode(&Call::Check(Box::new(spec.clone()))), Instant::now() + CHECK_TIMEOUT);
    let mut unanswered = workers.len();
    let mut refusals = SortedMap::<String, Vec<NodeId>>::new();
    let calls = stream::iter(workers).map(|worker| {
        let (service, request) = (service.clone(), request.clone());
        async move {
            let response = call::<Option<String>>(&service, worker.clone(), request, CHECK_TIMEOUT).await;
            (response, worker)
        }
    });
    let mut responses = calls.buffer_unordered(CONCURRENCY);
    while let Ok(Some((response, worker))) = timeout_at(deadline, responses.next()).await {
        let Some(response) = response else { continue };
        let Some(why) = response else { return Ok(worker) };
        refusals.entry(shortened(why)).or_default().push(worker);
        unanswered -= 1;
    }
    Err((describe_refusals(refusals), unanswered > 0))
}

/// Names the most common reasons first, because a single worker may have a fault of its own.
fn describe_refusals(refusals: SortedMap<String, Vec<NodeId>>) -> Option<String> {
    let mut refusals = Vec::from_iter(refusals);
    refusals.shared_sort_by_key(|(_, workers)| Reverse(workers.len()));

    let mut text = String::new();
    for (why, workers) in refusals.iter().take(REASONS_MAX) {
        text += &format!("; {} refuses it: {why}", workers.iter().min()?);
    }
    (!text.is_empty()).then(|| format!("no worker accepts the batch{text}"))
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::wire::ClassId;

    use super::*;

    #[test]
    fn most_common_refusal_comes_first() {
        let workers = |names: &[&str]| Vec::from_iter(names.iter().map(|name| NodeId::new(name).unwrap()));
        let refusals = [("a".to_owned(), workers(&["w4"])), ("b".to_owned(), workers(&["w2", "w1"]))];
        assert_eq!(
            describe_refusals(SortedMap::from_iter(refusals)).unwrap(),
            "no worker accepts the batch; w1 refuses it: b; w4 refuses it: a"
        );
    }

    #[test]
    fn missing_python_driver_names_its_flag() {
        let spec = Spec::new("calls".to_owned(), ClassId { name: "python".into(), version: 1 });
        assert!(missing_class(&spec, &[]).contains("--allow-python"));
    }
}
