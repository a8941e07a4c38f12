//! Client requests that publish and subscribe to topics.

use phalanx_topics::{Filter, TopicName};

use crate::message::{ReplyV2, RequestV2};
use crate::topics::{Publication, ToldMessage, TopicReply, TopicRequest};
use crate::{AskError, Client};

/// A stream of the messages published on subscribed topics. Dropping it closes the connection.
pub struct MessageStream {
    client: Client,
}

phalanx_base::opaque_debug!(MessageStream);

impl MessageStream {
    /// Waits for the next message, with no timeout. Returns `None` once the node has closed the connection.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the stream fails. No more messages follow.
    pub async fn next(&mut self) -> Result<Option<ToldMessage>, AskError> {
        match self.client.next_reply_v2().await {
            Ok(ReplyV2::Topics(TopicReply::Message(message))) => Ok(Some(message)),
            Ok(_) => Err(AskError::Unexpected),
            Err(AskError::Closed) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Client {
    /// Publishes a message on a topic. Returns once it has reached the control nodes of all subscribers.
    ///
    /// A node older than 0.1.4 rejects this and every other topic request with
    /// [`NotUnderstood`](crate::FailureKind::NotUnderstood), and closes the connection.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn publish_on_topic(&mut self, publication: Publication) -> Result<(), AskError> {
        unpack!(self.request_topics(TopicRequest::Publish(publication)).await?, TopicReply::Done => ())
    }

    /// Subscribes to the topics that match any of the filters. The stream has their retained messages, and
    /// every message that is published anywhere after this returns. A message that matches several filters is
    /// delivered once.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn messages(mut self, filters: Vec<Filter>) -> Result<MessageStream, AskError> {
        let reply = self.request_topics(TopicRequest::Subscribe(filters)).await?;
        unpack!(reply, TopicReply::Done => MessageStream { client: self })
    }

    /// Returns one page of the retained messages that match `filter`, sorted by topic and starting after the
    /// topic `after`. An empty page marks the end.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn retained(
        &mut self,
        filter: Filter,
        after: Option<TopicName>,
    ) -> Result<Vec<ToldMessage>, AskError> {
        let reply = self.request_topics(TopicRequest::Retained { filter, after }).await?;
        unpack!(reply, TopicReply::Retained(messages) => messages)
    }

    async fn request_topics(&mut self, request: TopicRequest) -> Result<TopicReply, AskError> {
        unpack!(self.request_v2(&RequestV2::Topics(request)).await?, ReplyV2::Topics(reply) => reply)
    }
}
