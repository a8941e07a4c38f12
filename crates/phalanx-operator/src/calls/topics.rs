//! Queries for the topic subscriptions and counters of any control node.

use phalanx::NodeId;

use super::Calls;
use crate::message::{ReplyV2, RequestV2};
use crate::topics::{TopicReply, TopicRequest};
use crate::{Failure, NodeTopics};

impl Calls {
    /// Returns a control node's subscriptions and topic counters.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`NotUnderstood`](crate::FailureKind::NotUnderstood) if that node
    /// is older than 0.1.4.
    pub async fn topics_of(&self, node: &NodeId) -> Result<NodeTopics, Failure> {
        let mut topics = NodeTopics::default();
        loop {
            let after = topics.filters.last_key_value().map(|(filter, _)| filter.clone());
            let TopicReply::Status { filters, more, figures } =
                self.request_topics(node, TopicRequest::Status { after }).await?
            else {
                return Err(super::unexpected());
            };
            let has_next_page = more && !filters.is_empty();
            topics.filters.extend(filters);
            if !has_next_page {
                return Ok(NodeTopics { figures, ..topics });
            }
        }
    }

    async fn request_topics(&self, node: &NodeId, request: TopicRequest) -> Result<TopicReply, Failure> {
        match self.request_node(node, &RequestV2::Topics(request), 0).await? {
            ReplyV2::Topics(reply) => Ok(reply),
            _ => Err(super::unexpected()),
        }
    }
}
