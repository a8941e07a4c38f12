//! The lists of containers and of their resource usage.

use futures_util::{StreamExt, stream};
use phalanx::OperatorRole::Run;
use phalanx::{CallError, JobClass, NodeId, TaskId, WorkerHandle};
use phalanx_drivers::docker::{Container, ContainerError, Docker, DockerError, Listed, Stats, containers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{created, with_query_timeout};
use crate::Calls;
use crate::api::{ApiOperation, Context, Method, Spec, Text};
use crate::forms::{ApiError, Code, TaskName, find, shown};

/// Maximum numbers of workers and of containers that are queried concurrently. Each query is a request to a
/// Docker daemon.
const WORKER_CONCURRENCY: usize = 32;
const CONTAINER_CONCURRENCY: usize = 16;

const NANOSECONDS_PER_SECOND: f64 = 1e9;

/// List the Docker containers on workers, grouped by worker, oldest first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListContainers {
    /// The workers to query. Defaults to all workers that can run containers.
    #[serde(default)]
    pub node: Vec<Text<NodeId>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub struct ContainerList<T> {
    pub containers: Vec<T>,
    /// The nodes that did not respond, so that their containers are not listed.
    pub silent: Vec<String>,
    /// The errors of those nodes, one per line.
    #[serde(skip)]
    pub error: Option<ApiError>,
}

impl<T> ContainerList<T> {
    /// Returns a complete list.
    #[must_use]
    pub fn new(containers: Vec<T>) -> Self {
        Self { containers, silent: Vec::new(), error: None }
    }

    /// Records that a node did not respond. The list's error is `NotFound` only if that holds for each node.
    pub fn add_unreachable(&mut self, node: &NodeId, reason: &ApiError) {
        let line = format!("{node} did not respond, so its containers are not listed: {reason}");
        let error = self.error.get_or_insert_with(|| ApiError::new(Code::NotFound, ""));
        error.code = if reason.code == Code::NotFound { error.code } else { Code::Failed };
        error.message.extend([if self.silent.is_empty() { "" } else { "\n" }, &line]);
        self.silent.push(node.to_string());
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ContainerView {
    pub task: String,
    pub node: String,
    pub image: String,
    /// With a task: running or ending. Without one: orphan, kept or left.
    pub state: String,
    pub running: bool,
    pub kept: bool,
    pub created: String,
    /// The container's Docker ID.
    pub container: String,
}

impl ContainerView {
    #[must_use]
    pub fn new(node: &NodeId, Listed { container, has_task }: Listed) -> Self {
        let state = match (has_task, container.is_running, container.is_kept) {
            (true, true, _) => "running",
            (true, false, _) => "ending",
            (false, true, _) => "orphan",
            (false, false, true) => "kept",
            (false, false, false) => "left",
        };
        Self {
            task: format!("{node}/{}", container.task),
            node: node.to_string(),
            image: container.image,
            state: state.to_owned(),
            running: container.is_running,
            kept: container.is_kept,
            created: created(container.created_s),
            container: container.container,
        }
    }
}

impl ApiOperation for ListContainers {
    const SPEC: Spec = Spec::new("list_containers", Method::Get, "docker/containers", Run).in_caller();
    type Response = ContainerList<ContainerView>;

    async fn run(self, cx: &Context) -> Result<Self::Response, ApiError> {
        let workers = self.node.into_iter().map(|node| node.0).collect();
        let ContainerList { containers, silent, error } = query(cx, &cx.calls().await?, workers).await?;
        let containers = containers.into_iter().map(|(node, listed)| ContainerView::new(&node, listed));
        Ok(ContainerList { containers: containers.collect(), silent, error })
    }
}

/// Returns whether a worker's job classes include the Docker driver.
fn has_class(classes: &[String]) -> bool {
    classes.contains(&format!("{}/{}", Docker::NAME, Docker::VERSION))
}

/// Lists the containers on `workers`, or on all workers with the Docker driver if `workers` is empty.
async fn query(
    cx: &Context,
    calls: &Calls,
    mut workers: Vec<NodeId>,
) -> Result<ContainerList<(NodeId, Listed)>, ApiError> {
    let mut found = ContainerList::new(Vec::new());
    if workers.is_empty() {
        let nodes = cx.nodes().await?;
        for node in &nodes.silent {
            found.add_unreachable(node, &ApiError::failed("cannot list its workers"));
        }
        workers.extend(nodes.nodes.into_iter().filter(|node| has_class(&node.classes)).map(|node| node.node));
    }
    let queries = stream::iter(workers).map(|node| {
        let worker = with_query_timeout(calls.worker(&node));
        async move { (node, containers(&worker).await) }
    });
    let mut responses = queries.buffered(WORKER_CONCURRENCY);
    while let Some((node, response)) = responses.next().await {
        match response {
            Ok(listed) => found.containers.extend(listed.into_iter().map(|listed| (node.clone(), listed))),
            Err(error) => match ApiError::from(error) {
                denial @ ApiError { code: Code::Denied, .. } => return Err(denial),
                error => found.add_unreachable(&node, &error),
            },
        }
    }
    Ok(found)
}

/// Get the resource usage of Docker containers.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetContainerStats {
    /// The tasks of the containers. Defaults to all containers on all workers.
    #[serde(default)]
    pub task: Vec<Text<TaskName>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ContainerUsage {
    pub task: String,
    pub cpu_seconds: f64,
    pub memory_bytes: u64,
    pub memory_bytes_max: u64,
    pub processes: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl ContainerUsage {
    #[must_use]
    pub fn new(task: String, stats: Stats) -> Self {
        let Stats { cpu_ns, memory_bytes, memory_bytes_max, processes, received_bytes, sent_bytes } = stats;
        let cpu_seconds = cpu_ns as f64 / NANOSECONDS_PER_SECOND;
        Self { task, cpu_seconds, memory_bytes, memory_bytes_max, processes, received_bytes, sent_bytes }
    }
}

impl ApiOperation for GetContainerStats {
    const SPEC: Spec = Spec::new("get_container_stats", Method::Get, "docker/stats", Run).in_caller();
    type Response = ContainerList<ContainerUsage>;

    async fn run(self, cx: &Context) -> Result<Self::Response, ApiError> {
        let calls = cx.calls().await?;
        let (mut tasks, mut usage) = (Vec::<(NodeId, TaskId)>::new(), ContainerList::new(Vec::new()));
        if self.task.is_empty() {
            let ContainerList { containers, silent, error } = query(cx, &calls, Vec::new()).await?;
            let running = containers.into_iter().filter(|(_, listed)| listed.has_task);
            tasks.extend(
                running.filter_map(|(node, listed)| Some((node, listed.container.task.parse().ok()?))),
            );
            (usage.silent, usage.error) = (silent, error);
        } else {
            for name in &self.task {
                tasks.push(find(cx, &calls, name).await?);
            }
        }
        let queries = stream::iter(tasks).map(|(node, task)| {
            let worker = with_query_timeout(calls.worker(&node));
            async move { (shown(&node, &task), stats(&worker, &task).await) }
        });
        let mut responses = queries.buffered(CONTAINER_CONCURRENCY);
        while let Some((task, response)) = responses.next().await {
            match response {
                // When showing all containers, skip one that has exited since the listing.
                Err(CallError::Failed(DockerError::NotRunning)) if self.task.is_empty() => {}
                response => usage.containers.push(ContainerUsage::new(task, response?)),
            }
        }
        Ok(usage)
    }
}

async fn stats(worker: &WorkerHandle, task: &TaskId) -> Result<Stats, ContainerError> {
    let handle = worker.task::<Docker>(task).await.map_err(|_| CallError::Failed(DockerError::NotRunning))?;
    Container::of(worker, handle).stats().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_class_must_match_name_and_version() {
        assert!(has_class(&["kv/1".to_owned(), "docker/1".to_owned()]));
        assert!(!has_class(&["docker/2".to_owned(), "docker".to_owned()]));
    }
}
