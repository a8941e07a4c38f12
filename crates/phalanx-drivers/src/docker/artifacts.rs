//! Copies the artifacts of a job into its containers.

use bollard::Docker as Api;
use phalanx_jobs::TaskContext;
use phalanx_jobs::items::artifact::{Artifact, BYTES_MAX};

use super::class::Docker;
use super::error::DockerError;
use super::items::archive::{Archive, DIRECTORY};
use super::run::Run;
use crate::items::artifacts::{ArtifactCache, Shipment, describe, expand};
use crate::options::RunOptions;

/// Passes the directory of the artifacts to a run that has any.
pub(super) fn apply(run: &mut Run, options: &mut RunOptions) {
    if !options.artifacts.is_empty() {
        let arguments = run.entrypoint.iter_mut().chain(&mut run.command).flatten();
        expand(DIRECTORY, arguments, &mut run.environment, options.health.as_mut());
    }
}

/// Returns a task's artifacts, if it has any.
pub(super) async fn fetch(
    cache: &ArtifactCache,
    cx: &TaskContext<Docker>,
    artifacts: &[Artifact],
) -> Result<Option<Shipment>, DockerError> {
    if artifacts.is_empty() {
        return Ok(None);
    }
    let directory = std::env::temp_dir();
    Box::pin(cache.fetch(cx, artifacts, &directory, 2 * BYTES_MAX))
        .await
        .map(Some)
        .map_err(DockerError::Invalid)
}

/// Copies the artifacts into a container that has not started.
pub(super) async fn copy(shipment: Option<&Shipment>, api: &Api, container: &str) -> Result<(), DockerError> {
    let Some(shipment) = shipment else { return Ok(()) };
    let copied = Box::pin(Archive::new(None).copy_artifacts((api, container), shipment)).await;
    copied
        .map_err(|failure| DockerError::Invalid(format!("cannot unpack an artifact: {}", describe(&failure))))
}
