//! Handles other control nodes' requests about topics and MQTT clients. They arrive as calls of built-in job
//! classes, and are passed to the service.

use std::future::pending;

use bytes::Bytes;
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use tokio::sync::oneshot;

use super::inbox::Inbox;
use super::input::Input;
use super::mqtt;
use super::peer_client::{ClientClass, ShareClass, TopicClass};

/// The job handler for other control nodes' requests about topics.
#[derive(Clone)]
pub(crate) struct PeerHandler(pub(super) Inbox);

impl JobHandler<TopicClass> for PeerHandler {
    async fn request(&self, cx: RequestContext, request: Bytes) -> Result<Bytes, Nothing> {
        self.forward(cx, |reply| Input::PeerRequest(request, reply)).await
    }
}

impl JobHandler<ClientClass> for PeerHandler {
    async fn request(&self, cx: RequestContext, request: Bytes) -> Result<Bytes, Nothing> {
        self.forward(cx, |reply| mqtt::Input::PeerRequest(request, reply).into()).await
    }
}

impl JobHandler<ShareClass> for PeerHandler {
    async fn request(&self, cx: RequestContext, request: Bytes) -> Result<Bytes, Nothing> {
        self.forward(cx, |reply| Input::ShareRequest(request, reply)).await
    }
}

impl PeerHandler {
    async fn forward(
        &self,
        cx: RequestContext,
        request: impl FnOnce(oneshot::Sender<Option<Bytes>>) -> Input,
    ) -> Result<Bytes, Nothing> {
        let (reply, response) = oneshot::channel();
        if self.0.send(request(reply)).await.is_ok() {
            match response.await {
                Ok(Some(response)) => return Ok(response),
                // The request comes from a later version.
                Ok(None) => return cx.refuse().await,
                Err(_) => {}
            }
        }
        // The node is stopping, so never respond. A refusal would wrongly signal that the node does not
        // support topics.
        pending().await
    }
}
