//! Operations on the containers and images of workers that have the Docker driver.

mod containers;
mod images;
mod list;

use std::time::Duration;

use phalanx::{CallError, CallOptions, WorkerHandle};
use phalanx_drivers::docker::{DockerError, ImageError};

pub use self::containers::{ContainerExecOutput, ExecInContainer, RemoveContainer, RunContainer, start};
pub use self::images::{ImageView, ListImages, PullImage};
pub use self::list::{ContainerList, ContainerUsage, ContainerView, GetContainerStats, ListContainers};
use super::Entry;
use crate::forms::{ApiError, time};

/// Timeout for a query to a worker. An unreachable worker is reported instead of waited for.
const WORKER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListContainers>(),
    Entry::of::<GetContainerStats>(),
    Entry::of::<RunContainer>(),
    Entry::of::<ExecInContainer>(),
    Entry::of::<RemoveContainer>(),
    Entry::of::<ListImages>(),
    Entry::of::<PullImage>(),
];

/// Returns a handle to the same worker for idempotent queries with a short timeout.
fn with_query_timeout(worker: WorkerHandle) -> WorkerHandle {
    worker.with(CallOptions { deadline: WORKER_TIMEOUT, idempotent: true, ..CallOptions::default() })
}

/// Formats a creation time that the Docker daemon reports in Unix seconds.
fn created(created_s: u64) -> String {
    time(created_s.saturating_mul(1_000))
}

impl From<CallError<DockerError>> for ApiError {
    fn from(error: CallError<DockerError>) -> Self {
        Self::of_driver_call(&error, "drivers.docker.images", ToString::to_string)
    }
}

impl From<ImageError> for ApiError {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::Start(error) => error.into(),
            ImageError::Task(error) => Self::of_task(&error),
        }
    }
}
