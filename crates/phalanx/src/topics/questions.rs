//! Handles other control nodes' requests about topics and MQTT clients. They arrive as calls of built-in job
//! classes, and are passed to the service.

use std::future::pending;

use bytes::Bytes;
use phalanx_jobs::{ClientQuestions, JobHandler, Nothing, RequestContext, ShareQuestions, TopicQuestions};
use tokio::sync::oneshot;

use super::inbox::Inbox;
use super::input::Input;
use super::mqtt;

/// The job handler for other control nodes' requests about topics.
#[derive(Clone)]
pub(crate) struct Questions(pub(super) Inbox);

impl JobHandler<TopicQuestions> for Questions {
    async fn request(&self, cx: RequestContext, question: Bytes) -> Result<Bytes, Nothing> {
        self.answer(cx, |reply| Input::Question(question, reply)).await
    }
}

impl JobHandler<ClientQuestions> for Questions {
    async fn request(&self, cx: RequestContext, question: Bytes) -> Result<Bytes, Nothing> {
        self.answer(cx, |reply| mqtt::Input::Question(question, reply).into()).await
    }
}

impl JobHandler<ShareQuestions> for Questions {
    async fn request(&self, cx: RequestContext, question: Bytes) -> Result<Bytes, Nothing> {
        self.answer(cx, |reply| Input::ShareQuestion(question, reply)).await
    }
}

impl Questions {
    async fn answer(
        &self,
        cx: RequestContext,
        question: impl FnOnce(oneshot::Sender<Option<Bytes>>) -> Input,
    ) -> Result<Bytes, Nothing> {
        let (reply, answer) = oneshot::channel();
        if self.0.tell(question(reply)).await.is_ok() {
            match answer.await {
                Ok(Some(answer)) => return Ok(answer),
                // The request comes from a later version.
                Ok(None) => return cx.refuse().await,
                Err(_) => {}
            }
        }
        // The node is stopping. A refusal would wrongly signal that it does not support topics.
        pending().await
    }
}
