//! Looks up, lists and pulls images.

use std::time::Duration;

use bollard::Docker as Api;
use bollard::errors::Error;
use bollard::models::{CreateImageInfo, ImageSummary};
use bollard::query_parameters::{CreateImageOptionsBuilder, InspectImageOptions, ListImagesOptions};
use futures_util::StreamExt;
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::TaskContext;
use tokio::time::{MissedTickBehavior, interval};

use super::class::{Docker, ImageInfo, ORPHANS_MAX, Progress, Said};
use super::daemon::{is_not_found, to_docker_error};
use super::error::{DockerError, shortened};
use super::policy::{Permit, Policy};
use super::reference::{Reference, Version};
use super::registry_login::{self, RegistryLogin};
use super::run::Pull;

/// The interval between pull progress events. Chosen for a human reader.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Pulls an image if the pull mode requires it.
pub(super) async fn ensure(
    cx: Option<&TaskContext<Docker>>,
    api: &Api,
    policy: &Policy,
    Permit { image, login, .. }: &Permit,
    when: Pull,
) -> Result<(), DockerError> {
    if when == Pull::Always || (id(api, image).await?.is_none() && when == Pull::IfNotPresent) {
        policy.pull()?;
        return pull(cx, api, image, login.as_ref()).await;
    }
    // A missing image is reported when the container is created.
    Ok(())
}

/// Returns the ID of an image, or `None` if it is not present locally.
pub(super) async fn id(api: &Api, image: &Reference) -> Result<Option<String>, DockerError> {
    match api.inspect_image(&image.to_string(), None::<InspectImageOptions>).await {
        Ok(inspected) => Ok(inspected.id),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(to_docker_error(error)),
    }
}

/// Lists the local images that the policy allows, one entry per reference, sorted by reference.
pub(super) async fn list(api: &Api, policy: &Policy) -> Result<Vec<ImageInfo>, DockerError> {
    let images = api.list_images(None::<ListImagesOptions>).await.map_err(to_docker_error)?;
    let mut listed: Vec<ImageInfo> = images.iter().flat_map(|image| infos(image, policy)).collect();
    listed.shared_sort_by(|one, other| one.reference.cmp(&other.reference));
    listed.truncate(ORPHANS_MAX);
    Ok(listed)
}

fn infos(image: &ImageSummary, policy: &Policy) -> Vec<ImageInfo> {
    let unsigned = |number: i64| u64::try_from(number).unwrap_or_default();
    let names = image.repo_tags.iter().chain(&image.repo_digests);
    let allowed = names.filter_map(|name| policy.image(name).ok()).map(|reference| ImageInfo {
        reference: reference.to_string(),
        id: image.id.clone(),
        bytes: unsigned(image.size),
        created_s: unsigned(image.created),
    });
    allowed.collect()
}

/// Pulls an image and emits progress events if a task pulls it.
pub(super) async fn pull(
    cx: Option<&TaskContext<Docker>>,
    api: &Api,
    image: &Reference,
    login: Option<&RegistryLogin>,
) -> Result<(), DockerError> {
    let version = match &image.version {
        Version::Tag(version) | Version::Digest(version) => version,
    };
    let options = CreateImageOptionsBuilder::new().from_image(&image.name).tag(version).build();
    let api = registry_login::client(api);
    let mut pulling = api.create_image(Some(options), None, login.map(|it| it.credentials(image)));
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut newest = None;
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick(), if newest.is_some() => {
                if let (Some(progress), Some(cx)) = (newest.take(), cx) {
                    cx.emit(Said::Pulling(progress)).await.map_err(|_| DockerError::ShuttingDown)?;
                }
            }
            info = pulling.next() => match info {
                Some(Ok(info)) => newest = Some(progress(info)),
                Some(Err(mut error)) => {
                    login.iter().for_each(|it| it.mask(&mut error));
                    return Err(pull_failed(image, error));
                }
                None => return Ok(()),
            },
        }
    }
}

fn progress(info: CreateImageInfo) -> Progress {
    let bytes = |bytes: Option<i64>| bytes.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or_default();
    let detail = info.progress_detail.unwrap_or_default();
    Progress {
        layer: shortened(&info.id.unwrap_or_default()),
        status: shortened(&info.status.unwrap_or_default()),
        bytes: bytes(detail.current),
        bytes_total: bytes(detail.total),
    }
}

fn pull_failed(image: &Reference, error: Error) -> DockerError {
    let image = image.to_string();
    // The registry does not reveal whether the image exists, so pass the daemon's message to the caller.
    if let Error::DockerResponseServerError { message, .. } = &error
        && message.contains("access denied")
    {
        return DockerError::PullFailed { image, text: shortened(message) };
    }
    if is_not_found(&error) {
        return DockerError::ImageNotFound(image);
    }
    match to_docker_error(error) {
        // The registry is reachable and does not have the image.
        DockerError::Api { text, .. } if text.contains("manifest unknown") => {
            DockerError::ImageNotFound(image)
        }
        DockerError::Api { text, .. } => DockerError::PullFailed { image, text },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Docker daemon returns 404 both for a denied pull and for a missing image. A denied pull must still
    /// give `PullFailed`, not `ImageNotFound`.
    #[test]
    fn denied_pull_is_not_reported_as_missing_image() {
        let image = Reference::parse("team/app:1").unwrap();
        let failed = |message: &str| {
            pull_failed(
                &image,
                Error::DockerResponseServerError { status_code: 404, message: message.to_owned() },
            )
        };
        let denied =
            "pull access denied for team/app, repository does not exist or may require 'docker login'";
        assert!(matches!(failed(denied), DockerError::PullFailed { text, .. } if text == denied));
        assert!(matches!(failed("manifest for team/app:1 not found"), DockerError::ImageNotFound(_)));
    }
}
