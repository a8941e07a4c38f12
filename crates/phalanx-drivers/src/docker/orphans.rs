//! Finds and removes orphans: containers of this worker that belong to no running task, because they predate
//! a restart of the worker or were kept after exiting.
//!
//! Containers are identified by their labels. A starting worker either removes the containers of its earlier
//! runs or leaves them for callers to list. Their tasks are not resumed, although that would be possible:
//! each running orphan is labeled with its task ID, and attaching to it continues its output.

use std::collections::{BTreeMap, BTreeSet};

use bollard::Docker as Api;
use bollard::models::{ContainerSummary, ContainerSummaryStateEnum};
use bollard::query_parameters::ListContainersOptions;
use phalanx_base::sorted::SharedSort;

use super::class::{Listed, ORPHANS_MAX, Orphan};
use super::cleanup::force_remove_options;
use super::create::{LABEL_BOOT, LABEL_CLUSTER, LABEL_KEPT, LABEL_TASK, LABEL_WORKER};
use super::daemon::{is_not_found, retry_transitional_state, to_docker_error};
use super::error::DockerError;
use super::policy::OnOrphans;

/// The identity of the worker that creates containers, stored in their labels.
#[derive(Debug, Clone)]
pub(super) struct ContainerOwner {
    pub(super) cluster: String,
    pub(super) worker: String,
    pub(super) boot: String,
}

impl ContainerOwner {
    pub(super) fn labels(&self, task: &str, is_kept: bool) -> BTreeMap<String, String> {
        let mut labels = BTreeMap::from([
            (LABEL_CLUSTER.to_owned(), self.cluster.clone()),
            (LABEL_WORKER.to_owned(), self.worker.clone()),
            (LABEL_BOOT.to_owned(), self.boot.clone()),
            (LABEL_TASK.to_owned(), task.to_owned()),
        ]);
        if is_kept {
            labels.insert(LABEL_KEPT.to_owned(), "yes".to_owned());
        }
        labels
    }
}

/// A container that belongs to this worker.
#[derive(Debug)]
pub(super) struct OwnedContainer {
    pub(super) orphan: Orphan,
    name: String,
    is_of_this_boot: bool,
}

/// Lists all containers of this worker, including those from its earlier runs.
pub(super) async fn find(api: &Api, owner: &ContainerOwner) -> Result<Vec<OwnedContainer>, DockerError> {
    let labels = [(LABEL_CLUSTER, &owner.cluster), (LABEL_WORKER, &owner.worker)];
    let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let filters = [("label".to_owned(), labels)].into_iter().collect();
    let options =
        ListContainersOptions { all: true, filters: Some(filters), ..ListContainersOptions::default() };
    let listed = retry_transitional_state(|| api.list_containers(Some(options.clone()))).await;
    Ok(listed.map_err(to_docker_error)?.into_iter().map(|summary| from_summary(summary, owner)).collect())
}

fn from_summary(summary: ContainerSummary, owner: &ContainerOwner) -> OwnedContainer {
    let mut labels = summary.labels.unwrap_or_default();
    let is_running = !matches!(
        summary.state,
        Some(
            ContainerSummaryStateEnum::EXITED
                | ContainerSummaryStateEnum::CREATED
                | ContainerSummaryStateEnum::DEAD
        )
    );
    let name = summary.names.unwrap_or_default().into_iter().next().unwrap_or_default();
    OwnedContainer {
        is_of_this_boot: labels.get(LABEL_BOOT) == Some(&owner.boot),
        name: name.trim_start_matches('/').to_owned(),
        orphan: Orphan {
            container: summary.id.unwrap_or_default(),
            image: summary.image.unwrap_or_default(),
            task: labels.remove(LABEL_TASK).unwrap_or_default(),
            is_running,
            is_kept: labels.contains_key(LABEL_KEPT),
            created_s: summary.created.and_then(|created| u64::try_from(created).ok()).unwrap_or_default(),
        },
    }
}

/// Applies the policy's `on_orphans` action to the containers left by earlier runs of the worker.
pub(super) async fn reconcile(
    api: &Api,
    owner: &ContainerOwner,
    on_orphans: OnOrphans,
) -> Result<(), DockerError> {
    for OwnedContainer { orphan, is_of_this_boot, .. } in find(api, owner).await? {
        let (container, task) = (&orphan.container, &orphan.task);
        if is_of_this_boot || (orphan.is_kept && !orphan.is_running) {
            continue;
        }
        match on_orphans {
            OnOrphans::Report => {
                tracing::info!(container, task, "found a container from an earlier worker process")
            }
            OnOrphans::Remove => match remove(api, container).await {
                Ok(()) => {
                    tracing::info!(container, task, "removed a container from an earlier worker process")
                }
                Err(error @ DockerError::DaemonAbsent(_)) => return Err(error),
                // A container that cannot be removed must not prevent others from running.
                Err(error) => {
                    tracing::warn!(container, task, %error, "cannot remove a container that an earlier worker process started; remove it manually");
                }
            },
        }
    }
    Ok(())
}

/// Lists the containers that belong to no running task, oldest first. `running` holds the container names of
/// running tasks.
pub(super) async fn list(
    api: &Api,
    owner: &ContainerOwner,
    running: &BTreeSet<String>,
) -> Result<Vec<Orphan>, DockerError> {
    let all = find(api, owner).await?.into_iter();
    let mut orphans: Vec<Orphan> =
        all.filter(|found| !running.contains(&found.name)).map(|found| found.orphan).collect();
    orphans.shared_sort_by(|one, other| age(one).cmp(&age(other)));
    orphans.truncate(ORPHANS_MAX);
    Ok(orphans)
}

/// Lists all containers of this worker, oldest first. `running` holds the container names of running tasks.
pub(super) async fn list_all(
    api: &Api,
    owner: &ContainerOwner,
    running: &BTreeSet<String>,
) -> Result<Vec<Listed>, DockerError> {
    let all = find(api, owner).await?.into_iter();
    let mut listed: Vec<Listed> = all
        .map(|found| Listed { has_task: running.contains(&found.name), container: found.orphan })
        .collect();
    listed.shared_sort_by(|one, other| age(&one.container).cmp(&age(&other.container)));
    listed.truncate(ORPHANS_MAX);
    Ok(listed)
}

fn age(orphan: &Orphan) -> (u64, &str) {
    (orphan.created_s, &orphan.container)
}

/// Removes a container, killing it first if it is running. Succeeds if it is already gone.
pub(super) async fn remove(api: &Api, container: &str) -> Result<(), DockerError> {
    match api.remove_container(container, Some(force_remove_options())).await {
        Err(error) if !is_not_found(&error) => Err(to_docker_error(error)),
        _ => Ok(()),
    }
}
