//! Removes a container when its task ends for any reason.

use std::time::Duration;

use bollard::Docker as Api;
use bollard::errors::Error;
use bollard::query_parameters::{
    KillContainerOptionsBuilder, RemoveContainerOptions, RemoveContainerOptionsBuilder,
};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::daemon::{is_absent, is_not_running};

/// The number of attempts to remove a container, one second apart: enough for a daemon restart. A container
/// that remains is found when the worker next starts.
const TRIES: u32 = 30;
const PAUSE: Duration = Duration::from_secs(1);

/// How many "not found" responses are retried. The daemon may still be creating the container, because
/// populating volumes takes time.
const ABSENT_TRIES: u32 = 25;

/// A guard that ensures a container does not outlive its task. If dropped before
/// [`RemovalGuard::remove_exited`], it cleans up in the background.
#[derive(Debug)]
pub(super) struct Removal {
    api: Api,
    name: String,
    keeps: bool,
    is_due: bool,
    /// The application's runtime, used because the task threads stop with the worker.
    runtime: Handle,
}

impl Removal {
    /// Creates the guard. Call this before creating the container, because the worker cannot know when the
    /// daemon creates it.
    pub(super) fn new(api: &Api, name: &str, keeps: bool, runtime: &Handle) -> Self {
        Self { api: api.clone(), name: name.to_owned(), keeps, is_due: true, runtime: runtime.clone() }
    }

    /// Removes a container that has exited, unless it is to be kept. On failure, retries in the background.
    pub(super) async fn now(mut self) {
        if self.keeps || remove(&self.api, &self.name).await.is_ok() {
            self.is_due = false;
        }
    }

    /// Removes a container that never ran, even if it was to be kept.
    pub(super) async fn of_failed(mut self) {
        self.keeps = false;
        // A missing container may still be in creation, so keep looking for it in the background.
        self.is_due = !matches!(remove(&self.api, &self.name).await, Ok(Was::There));
    }
}

impl Drop for Removal {
    fn drop(&mut self) {
        if !self.is_due {
            return;
        }
        // If the process exits too, the container is found when the worker next starts.
        let (api, name, keeps) = (self.api.clone(), std::mem::take(&mut self.name), self.keeps);
        self.runtime.spawn(async move { persist(&api, &name, keeps).await });
    }
}

async fn persist(api: &Api, name: &str, keeps: bool) {
    let mut absent = 0;
    for _ in 0..TRIES {
        match if keeps { kill(api, name).await } else { remove(api, name).await } {
            Ok(Was::There) => return,
            Ok(Was::Absent) if absent == ABSENT_TRIES => return,
            Ok(Was::Absent) => absent += 1,
            Err(error) => tracing::warn!(container = name, %error, "cannot remove a container; retrying"),
        }
        sleep(PAUSE).await;
    }
    tracing::warn!(
        container = name,
        "giving up on removing a container; it is handled when this worker next starts"
    );
}

/// Whether a container existed when it was killed or removed.
enum Was {
    There,
    Absent,
}

async fn kill(api: &Api, name: &str) -> Result<Was, Error> {
    let options = KillContainerOptionsBuilder::new().signal("SIGKILL").build();
    match api.kill_container(name, Some(options)).await {
        Ok(()) => Ok(Was::There),
        Err(error) if is_not_running(&error) => Ok(Was::There),
        Err(error) if is_absent(&error) => Ok(Was::Absent),
        Err(error) => Err(error),
    }
}

async fn remove(api: &Api, name: &str) -> Result<Was, Error> {
    match api.remove_container(name, Some(with_all())).await {
        // Status 409 means that the daemon is already removing the container.
        Ok(()) | Err(Error::DockerResponseServerError { status_code: 409, .. }) => Ok(Was::There),
        Err(error) if is_absent(&error) => Ok(Was::Absent),
        Err(error) => Err(error),
    }
}

/// Returns removal options that kill a running container and remove its anonymous volumes.
pub(super) fn with_all() -> RemoveContainerOptions {
    RemoveContainerOptionsBuilder::new().force(true).v(true).build()
}
