//! Removes a container when its task ends for any reason.

use std::time::Duration;

use bollard::Docker as Api;
use bollard::errors::Error;
use bollard::query_parameters::{
    KillContainerOptionsBuilder, RemoveContainerOptions, RemoveContainerOptionsBuilder,
};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::daemon::{is_not_found, is_not_running};

/// The number of attempts to remove a container, one second apart: enough for a daemon restart. A container
/// that remains is found when the worker next starts.
const ATTEMPTS_MAX: u32 = 30;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How many "not found" responses are retried. The daemon may still be creating the container, because
/// populating volumes takes time.
const NOT_FOUND_RETRIES: u32 = 25;

/// A guard that ensures a container does not outlive its task. If dropped before
/// [`RemovalGuard::remove_exited`], it cleans up in the background.
#[derive(Debug)]
pub(super) struct RemovalGuard {
    api: Api,
    name: String,
    keeps: bool,
    is_armed: bool,
    /// The application's runtime, on which the container is removed. The threads that run tasks cannot be
    /// used for this, because they stop with the worker.
    runtime: Handle,
}

impl RemovalGuard {
    /// Creates the guard. Call this before sending the create request, because the daemon may create the
    /// container even if the worker never sees the response.
    pub(super) fn new(api: &Api, name: &str, keeps: bool, runtime: &Handle) -> Self {
        Self { api: api.clone(), name: name.to_owned(), keeps, is_armed: true, runtime: runtime.clone() }
    }

    /// Removes a container that has exited, unless it is to be kept. On failure, retries in the background.
    pub(super) async fn remove_exited(mut self) {
        if self.keeps || remove(&self.api, &self.name).await.is_ok() {
            self.is_armed = false;
        }
    }

    /// Removes a container that never ran, even if it was to be kept.
    pub(super) async fn remove_unstarted(mut self) {
        self.keeps = false;
        // A missing container may still be in creation, so keep looking for it in the background.
        self.is_armed = !matches!(remove(&self.api, &self.name).await, Ok(Presence::Present));
    }
}

impl Drop for RemovalGuard {
    fn drop(&mut self) {
        if !self.is_armed {
            return;
        }
        // If the process exits too, the container is found when the worker next starts.
        let (api, name, keeps) = (self.api.clone(), std::mem::take(&mut self.name), self.keeps);
        self.runtime.spawn(async move { clean_up_with_retries(&api, &name, keeps).await });
    }
}

async fn clean_up_with_retries(api: &Api, name: &str, keeps: bool) {
    let mut absent = 0;
    for _ in 0..ATTEMPTS_MAX {
        match if keeps { kill(api, name).await } else { remove(api, name).await } {
            Ok(Presence::Present) => return,
            Ok(Presence::Absent) if absent == NOT_FOUND_RETRIES => return,
            Ok(Presence::Absent) => absent += 1,
            Err(error) => tracing::warn!(container = name, %error, "cannot remove a container; retrying"),
        }
        sleep(RETRY_DELAY).await;
    }
    tracing::warn!(
        container = name,
        "giving up on removing a container; it is handled when this worker next starts"
    );
}

/// Whether a container existed when it was killed or removed.
enum Presence {
    Present,
    Absent,
}

async fn kill(api: &Api, name: &str) -> Result<Presence, Error> {
    let options = KillContainerOptionsBuilder::new().signal("SIGKILL").build();
    match api.kill_container(name, Some(options)).await {
        Ok(()) => Ok(Presence::Present),
        Err(error) if is_not_running(&error) => Ok(Presence::Present),
        Err(error) if is_not_found(&error) => Ok(Presence::Absent),
        Err(error) => Err(error),
    }
}

async fn remove(api: &Api, name: &str) -> Result<Presence, Error> {
    match api.remove_container(name, Some(force_remove_options())).await {
        // Status 409 means that the daemon is already removing the container.
        Ok(()) | Err(Error::DockerResponseServerError { status_code: 409, .. }) => Ok(Presence::Present),
        Err(error) if is_not_found(&error) => Ok(Presence::Absent),
        Err(error) => Err(error),
    }
}

/// Returns removal options that kill a running container and remove its anonymous volumes.
pub(super) fn force_remove_options() -> RemoveContainerOptions {
    RemoveContainerOptionsBuilder::new().force(true).v(true).build()
}
