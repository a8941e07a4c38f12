//! The operations on a worker's images.

use phalanx::NodeId;
use phalanx::OperatorRole::Run;
use phalanx_drivers::docker::{ImageInfo, images, pull};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{created, with_query_timeout};
use crate::api::{ApiOperation, Context, Method, Spec, Text};
use crate::forms::ApiError;

/// List the Docker images on a worker that its configuration allows.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListImages {
    /// The name of the worker.
    pub node: Text<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ImageView {
    pub image: String,
    pub id: String,
    pub bytes: u64,
    pub created: String,
}

impl From<ImageInfo> for ImageView {
    fn from(image: ImageInfo) -> Self {
        Self { image: image.reference, id: image.id, bytes: image.bytes, created: created(image.created_s) }
    }
}

impl ApiOperation for ListImages {
    const SPEC: Spec = Spec::new("list_images", Method::Get, "docker/images", Run).in_caller();
    type Response = Vec<ImageView>;

    async fn run(self, cx: &Context) -> Result<Vec<ImageView>, ApiError> {
        let worker = with_query_timeout(cx.calls().await?.worker(&self.node.0));
        Ok(images(&worker).await?.into_iter().map(Into::into).collect())
    }
}

/// Pull a Docker image from its registry onto a worker.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PullImage {
    /// The name of the worker.
    pub node: Text<NodeId>,
    /// The image reference, such as busybox:1.
    pub image: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PulledImage {
    pub image: String,
    pub id: String,
}

impl ApiOperation for PullImage {
    const SPEC: Spec = Spec::post("pull_image", "docker/image/pull", Run).in_caller();
    type Response = PulledImage;

    async fn run(self, cx: &Context) -> Result<PulledImage, ApiError> {
        let id = pull(&cx.calls().await?.worker(&self.node.0), &self.image).await?;
        Ok(PulledImage { image: self.image, id })
    }
}
