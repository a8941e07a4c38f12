//! Queries for the topic subscriptions and counters of any control node.

use phalanx::NodeId;

use super::Calls;
use crate::message::{LaterReply, LaterRequest};
use crate::topics::{TopicsAsked, TopicsTold};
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
            let TopicsTold::Status { filters, more, figures } =
                self.ask_about_topics(node, TopicsAsked::Status { after }).await?
            else {
                return Err(super::unexpected());
            };
            let goes_on = more && !filters.is_empty();
            topics.filters.extend(filters);
            if !goes_on {
                return Ok(NodeTopics { figures, ..topics });
            }
        }
    }

    async fn ask_about_topics(&self, node: &NodeId, asked: TopicsAsked) -> Result<TopicsTold, Failure> {
        match self.ask_node(node, &LaterRequest::Topics(asked), 0).await? {
            LaterReply::Topics(told) => Ok(told),
            _ => Err(super::unexpected()),
        }
    }
}
