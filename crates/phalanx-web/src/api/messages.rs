//! The route that streams the messages of topics.

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::unfold;
use phalanx::OperatorRole;
use phalanx_operator::api::topics::{MessageView, subscribe};
use phalanx_operator::api::{Method, Spec, Text};
use phalanx_operator::forms::ApiError;
use phalanx_topics::Filter;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::request::ApiRequest;
use crate::route::{Endpoint, Media};
use crate::stream::Message;

/// Stream the retained and new messages of the matching topics.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamMessages {
    /// A topic filter, in which + matches one level and a final # matches all remaining levels.
    filter: Vec<Text<Filter>>,
}

impl Endpoint for StreamMessages {
    const SPEC: Spec = Spec::new("stream_messages", Method::Get, "topics/messages", OperatorRole::Run);
    const MEDIA: Media = Media::Events;
    type Response = MessageView;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        let filters = self.filter.into_iter().map(|filter| filter.0).collect();
        let stream = unfold(subscribe(&request.cx, filters).await?, |mut messages| async move {
            let message = messages.next().await?.ok()?;
            Some((Message::new(MessageView::from(&message)), messages))
        });
        request.stream(stream.boxed())
    }
}
