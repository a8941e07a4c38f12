//! The checks of a new batch that matter only in a cluster with workers of an earlier release.

use phalanx_base::NodeStatus;
use phalanx_jobs::ControlService;
use phalanx_jobs::internal::ListedNode;
use phalanx_jobs::wire::ClassId;

use super::protocol::has_runner;
use crate::model::Spec;
use crate::model::feature;

/// Returns whether the cluster has workers for `class`, and all of them support *trees*, the file format that lists a
/// batch's uploads. Returns false if any node has not responded or any worker is not connected, because its release is
/// then unknown.
pub(super) async fn all_read_trees(service: &ControlService, class: &ClassId) -> bool {
    let list = service.node_list().await;
    let oldest = list.nodes.iter().filter(|node| node.classes.contains(class)).map(|node| node.release).min();

    list.silent.is_empty()
        && oldest.is_some_and(|release| feature::TREES.is_in(release))
        && service.workers().await.iter().all(|worker| worker.status != NodeStatus::NotConnected)
}

/// Returns a warning if some of the `workers` are too old to get the batch's items, or would run its command without
/// checking the results.
pub(super) fn old_worker_warnings(spec: &Spec, workers: &[&ListedNode]) -> Vec<String> {
    let runners = || workers.iter().filter(|worker| has_runner(&worker.classes));
    for worker in runners() {
        if let Some(feature) = spec.features().find(|feature| !feature.is_in(worker.release)) {
            let name = &worker.node;
            return vec![format!(
                "some workers, such as {name}, are too old for {feature} and get no items; upgrade them"
            )];
        }
    }

    if !spec.runs_commands() || spec.fields.has_critical() {
        return Vec::new();
    }
    let mut old = runners().filter(|worker| !feature::RESULT_CHECKS.is_in(worker.release));
    let Some(first) = old.next() else { return Vec::new() };

    let has_links = spec.uploads().is_some_and(|uploads| uploads.links > 0);
    let links = if has_links { ", or to create the symbolic links of uploads" } else { "" };
    let names =
        if spec.input_root().is_some() { ", or to name {out} after a file that is not copied" } else { "" };
    vec![format!(
        "some workers ({} in total, such as {}) are too old to notice truncated or missing results{names}{links}; \
         upgrade them, or avoid them with --strict",
        old.count() + 1,
        first.node
    )]
}
