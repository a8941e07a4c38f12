//! The operations on single containers.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use phalanx::OperatorRole::Run;
use phalanx::{CallError, CallOptions, NodeId, WorkerHandle};
use phalanx_drivers::docker::{
    self, Container, Docker, DockerError, Exec, ExecOutput, Limits, OutputState, Pull,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::api::{ApiOperation, Context, Method, Spec, Text};
use crate::forms::{ApiError, Code, MountWord, PortWord, PullWord, TaskName, TimeSpan, find, hex, shown};

/// Interval between checks of whether the worker has accepted a container.
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long one request waits for a container to start, and how long it is retried during a failover.
const START_WAIT: Duration = Duration::from_secs(10);
const START_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The default time to wait for a command in a container to exit.
const EXEC_TIMEOUT: Duration = Duration::from_secs(60);

/// Start a Docker container on a worker, and respond once it is running.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunContainer {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The image reference, such as busybox:1.
    pub image: String,
    /// Arguments for the entrypoint, or the command to run if the image has none. Defaults to the image's.
    #[serde(default)]
    pub command: Vec<String>,
    /// When to pull the image: never, missing (the default) or always.
    pub pull: Option<Text<PullWord>>,
    /// The entrypoint and its arguments. Defaults to the image's.
    #[serde(default)]
    pub entrypoint: Vec<String>,
    /// Environment variables.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The working directory in the container.
    pub dir: Option<String>,
    /// The user to run as: a user name from the image or a UID, optionally followed by :GROUP.
    pub user: Option<String>,
    /// The network to connect to. Defaults to none.
    pub network: Option<String>,
    /// The ports to publish, as HOST:CONTAINER or HOST:CONTAINER/udp.
    #[serde(default)]
    pub ports: Vec<Text<PortWord>>,
    /// Mounts, as SOURCE:TARGET or SOURCE:TARGET:ro. SOURCE is a path on the worker, a volume, or memory=SIZE.
    #[serde(default)]
    pub mounts: Vec<Text<MountWord>>,
    /// Mount the container's root file system read-only.
    #[serde(default)]
    pub read_only: bool,
    /// Run a minimal init as the main process, to forward signals.
    #[serde(default)]
    pub init: bool,
    /// Give the container full privileges on the worker's machine.
    #[serde(default)]
    pub privileged: bool,
    /// Keep the container after it exits.
    #[serde(default)]
    pub keep: bool,
    /// The memory limit.
    pub memory_bytes: Option<u64>,
    /// The maximum number of processes.
    pub processes: Option<u32>,
    /// The CPU limit in percent; 100 is one core.
    pub cpu_percent: Option<u32>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StartedContainer {
    pub task: String,
    pub node: String,
}

impl From<RunContainer> for docker::Run {
    fn from(request: RunContainer) -> Self {
        let RunContainer { memory_bytes, cpu_percent, processes, .. } = request;
        Self {
            pull: request.pull.map_or(Pull::IfNotPresent, |Text(pull)| pull.0),
            entrypoint: (!request.entrypoint.is_empty()).then_some(request.entrypoint),
            command: (!request.command.is_empty()).then_some(request.command),
            environment: request.env,
            folder: request.dir,
            user: request.user,
            limits: Limits { memory_bytes, cpu_percent, processes },
            network: request.network.unwrap_or_else(|| "none".to_owned()),
            ports: request.ports.into_iter().map(|Text(port)| port.0).collect(),
            mounts: request.mounts.into_iter().map(|Text(mount)| mount.0).collect(),
            read_only: request.read_only,
            init: request.init,
            privileged: request.privileged,
            keep: request.keep,
            output_events: false,
            ..Self::new(request.image)
        }
    }
}

impl ApiOperation for RunContainer {
    const SPEC: Spec = Spec::post("run_container", "docker/container/run", Run).with_json().in_caller();
    type Response = StartedContainer;

    async fn run(self, cx: &Context) -> Result<StartedContainer, ApiError> {
        let worker = cx.calls().await?.worker(&self.node.0);
        let container = start(&worker, self.into()).await?;
        Ok(StartedContainer {
            task: shown(worker.id(), container.task().id()),
            node: worker.id().to_string(),
        })
    }
}

/// Starts a container, and waits until it is running.
///
/// # Errors
/// Fails if the worker is unreachable, or cannot start the container.
pub async fn start(worker: &WorkerHandle, spec: docker::Run) -> Result<Container, ApiError> {
    let container = docker::run(worker, spec).await?;
    let reader = worker.clone().with(CallOptions { patience: START_RETRY_TIMEOUT, ..CallOptions::default() });
    let started = async {
        loop {
            match docker::follow(&reader, container.task().id(), 0, START_WAIT).await {
                // The output exists only after the worker's policy has accepted the container.
                Err(CallError::Failed(DockerError::NoSuchOutput)) => sleep(START_POLL_INTERVAL).await,
                Ok(page) if page.state == OutputState::Begins => {}
                page => return page.map(drop),
            }
        }
    };
    tokio::select! {
        biased;
        end = container.finished() => { end.map_err(|error| ApiError::of_task(&error))?; }
        started = started => started?,
    }
    Ok(container)
}

/// Run a command in a running Docker container, and return up to 512 KiB of its output.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecInContainer {
    /// The container's task: its full name, a prefix of it, or the number after its #.
    pub task: Text<TaskName>,
    /// The command and its arguments, without shell expansion.
    pub command: Vec<String>,
    /// Environment variables.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The working directory in the container.
    pub dir: Option<String>,
    /// The user to run as: a user name from the image or a UID, optionally followed by :GROUP.
    pub user: Option<String>,
    /// The time to wait for the command to exit, after which it keeps running. Defaults to 1m.
    pub timeout: Option<Text<TimeSpan>>,
}

/// A command's exit code and output. Each stream is text if it is valid UTF-8, and otherwise hexadecimal.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ContainerExecOutput {
    pub exit_code: i64,
    pub stdout: Option<String>,
    pub stdout_hex: Option<String>,
    pub stderr: Option<String>,
    pub stderr_hex: Option<String>,
    /// Whether the output was truncated.
    pub is_cut: bool,
    #[serde(skip)]
    pub raw_stdout: Bytes,
    #[serde(skip)]
    pub raw_stderr: Bytes,
}

impl From<ExecOutput> for ContainerExecOutput {
    fn from(output: ExecOutput) -> Self {
        Self {
            exit_code: output.exit_code,
            stdout: String::from_utf8(output.stdout.to_vec()).ok(),
            stdout_hex: hex(&output.stdout),
            stderr: String::from_utf8(output.stderr.to_vec()).ok(),
            stderr_hex: hex(&output.stderr),
            is_cut: output.is_cut,
            raw_stdout: output.stdout,
            raw_stderr: output.stderr,
        }
    }
}

impl ApiOperation for ExecInContainer {
    const SPEC: Spec = Spec::post("exec_in_container", "docker/container/exec", Run).with_json().in_caller();
    type Response = ContainerExecOutput;

    async fn run(self, cx: &Context) -> Result<ContainerExecOutput, ApiError> {
        let calls = cx.calls().await?;
        let (node, task) = find(cx, &calls, &self.task).await?;
        let deadline = self.timeout.map_or(EXEC_TIMEOUT, |Text(timeout)| timeout.0);
        let worker = calls.worker(&node).with(CallOptions { deadline, ..CallOptions::default() });
        let container = Container::of(&worker, worker.task::<Docker>(&task).await?);
        let request =
            Exec { command: self.command, environment: self.env, folder: self.dir, user: self.user };
        Ok(container.exec(request).await?.into())
    }
}

/// Remove a Docker container that does not belong to a task.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveContainer {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The container's Docker ID, or a prefix of it.
    pub container: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedContainer {
    pub node: String,
    pub container: String,
    pub removed: bool,
}

impl ApiOperation for RemoveContainer {
    const SPEC: Spec = Spec::new("remove_container", Method::Delete, "docker/container", Run).in_caller();
    type Response = RemovedContainer;

    async fn run(self, cx: &Context) -> Result<RemovedContainer, ApiError> {
        let Self { node, container: prefix } = self;
        let worker = cx.calls().await?.worker(&node.0);
        let mut orphans = docker::orphans(&worker).await?;
        orphans.retain(|orphan| orphan.container.starts_with(&prefix));
        let Some(orphan) = orphans.pop() else {
            return Err(ApiError::new(
                Code::NotFound,
                format!("{node} has no container {prefix} without a task"),
            ));
        };
        if !orphans.is_empty() {
            return Err(ApiError::usage(format!(
                "{prefix} matches several containers: use a longer ID prefix"
            )));
        }
        docker::remove(&worker, &orphan.container).await?;
        Ok(RemovedContainer { node: node.to_string(), container: orphan.container, removed: true })
    }
}
