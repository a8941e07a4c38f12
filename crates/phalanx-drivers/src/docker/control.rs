//! Daemon requests that query and control one started container.

use std::pin::Pin;
use std::time::Duration;

use bollard::Docker as Api;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::models::{ContainerConfig, ContainerState, ContainerWaitResponse};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, KillContainerOptionsBuilder, LogsOptionsBuilder,
    WaitContainerOptionsBuilder,
};
use futures_util::{Stream, StreamExt, stream};
use tokio::time::timeout;

use super::daemon::{inspect, is_not_running, to_docker_error};
use super::error::DockerError;
use super::position::OutputPosition;

/// The timeout for a short daemon request, such as sending a signal.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The daemon's default stop signal, used if the image specifies none.
const STOP_SIGNAL: &str = "SIGTERM";

/// The stream of a container's output.
pub(super) type Output = Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>;

/// The stream that yields the daemon's single response when a container exits.
pub(super) type Exit = Pin<Box<dyn Stream<Item = Result<ContainerWaitResponse, Error>> + Send>>;

/// A handle for querying and signaling one container.
#[derive(Debug, Clone)]
pub(super) struct ContainerControl {
    pub(super) api: Api,
    /// The name that this worker gave the container.
    pub(super) container: String,
    pub(super) stop_signal: String,
}

/// A container's state after reconnecting to the daemon.
pub(super) struct Reattached {
    /// The container's final state, if it has exited.
    pub(super) ended: Option<Box<ContainerState>>,
    /// The container's output, starting where the connection to the daemon was lost. If that earlier output
    /// is unavailable, it starts at the current time.
    pub(super) output: Output,
    /// The estimated number of bytes of the container's output that were lost before the `output` stream
    /// begins.
    pub(super) missing: u64,
}

/// Attaches to a container's output from this point on.
pub(super) async fn attach(api: &Api, container: &str) -> Result<Output, Error> {
    let options = AttachContainerOptionsBuilder::new().stream(true).stdout(true).stderr(true).build();
    Ok(api.attach_container(container, Some(options)).await?.output)
}

impl ContainerControl {
    /// Takes the stop signal from `config`, if that has one.
    pub(super) fn new(api: &Api, container: &str, config: Option<ContainerConfig>) -> Self {
        let stop_signal = config.and_then(|config| config.stop_signal).filter(|signal| !signal.is_empty());
        let stop_signal = stop_signal.unwrap_or_else(|| STOP_SIGNAL.to_owned());
        Self { api: api.clone(), container: container.to_owned(), stop_signal }
    }

    /// Waits for the container to exit. Resolves at once if the container has already exited.
    pub(super) fn exit(&self) -> Exit {
        let options = WaitContainerOptionsBuilder::new().condition("not-running").build();
        Box::pin(self.api.wait_container(&self.container, Some(options)))
    }

    /// Resumes the container's output after the daemon was lost at `lost_at_s` (Unix seconds). `position` is
    /// the output read so far. If the daemon's log does not continue from there, estimates how many bytes
    /// were lost.
    pub(super) async fn reattach(
        &self,
        position: &OutputPosition,
        lost_at_s: i32,
    ) -> Result<Reattached, Error> {
        let state = self.state().await?;
        let is_running = state.running == Some(true);
        let ended = (!is_running).then(|| Box::new(state));
        if let Some(output) = position.resume(self.log(is_running, 0)).await {
            return Ok(Reattached { ended, output, missing: 0 });
        }
        let output =
            if is_running { attach(&self.api, &self.container).await? } else { Box::pin(stream::empty()) };
        let since = self
            .log(false, lost_at_s)
            .fold(0, async |bytes, piece| bytes + piece.map_or(0, |piece| piece.into_bytes().len() as u64));
        Ok(Reattached { ended, output, missing: since.await })
    }

    /// Returns the daemon's log of the container from `since_s` (Unix seconds). With `follows`, the stream
    /// continues while the container runs.
    fn log(&self, follows: bool, since_s: i32) -> Output {
        let options =
            LogsOptionsBuilder::new().stdout(true).stderr(true).follow(follows).since(since_s).build();
        Box::pin(self.api.logs(&self.container, Some(options)))
    }

    /// Returns the container's current state.
    pub(super) async fn state(&self) -> Result<ContainerState, Error> {
        let inspected = inspect(&self.api, &self.container).await?;
        Ok(inspected.state.unwrap_or_default())
    }

    /// Sends a signal, given by name or number, to the container.
    pub(super) async fn kill(&self, signal: &str) -> Result<(), DockerError> {
        let options = KillContainerOptionsBuilder::new().signal(signal).build();
        match timeout(REQUEST_TIMEOUT, self.api.kill_container(&self.container, Some(options))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) if is_not_running(&error) => Err(DockerError::NotRunning),
            Ok(Err(error)) => Err(to_docker_error(error)),
            Err(_) => Err(DockerError::DaemonAbsent("no response".to_owned())),
        }
    }
}
