//! Errors from subscribing and publishing.

use phalanx_base::NodeId;
use phalanx_topics::{Filter, PublishError, TopicError, TopicName};

use super::topic::TopicValueError;

/// An error subscribing to topics.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicSubscribeError {
    /// The topic filter is invalid.
    #[error("invalid topic filter {given:?}: {error}")]
    #[non_exhaustive]
    Filter {
        /// The text that was given as the filter.
        given: String,
        /// The reason why the filter is invalid.
        error: TopicError,
    },
    /// The node is stopping.
    #[error("this node is stopping; subscribe on another node")]
    Stopped,
    /// No access rule allows this worker to read any of the topics.
    #[error("no rule allows this worker to read {filter}; add one with `phalanx topic rules allow --worker`")]
    #[non_exhaustive]
    Denied {
        /// The filter that was denied.
        filter: Filter,
    },
    /// The worker timed out waiting for a control node.
    #[error("this worker is not connected to a control node; subscribe again once it is")]
    NoHost,
    /// The worker's control node is too old to serve topics to workers, or was built without services.
    #[error(
        "this worker's control node {host} serves no topics to workers, because it is too old or was built without services"
    )]
    #[non_exhaustive]
    NotSupported {
        /// The name of the control node.
        host: NodeId,
    },
    /// The subscription was refused, for example because a limit was reached.
    #[error("{reason}")]
    #[non_exhaustive]
    Refused {
        /// A human-readable explanation.
        reason: String,
    },
}

/// The reason why a message was not published, or may not have been.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicPublishError {
    /// The topic name is invalid or contains wildcards.
    #[error("cannot publish on {given:?}: {error}")]
    #[non_exhaustive]
    Name {
        /// The text that was given as the topic name.
        given: String,
        /// The reason why the name is invalid.
        error: TopicError,
    },
    /// The topic name does not match the filter of the [`Topic`](crate::Topic) that defines the message's
    /// type.
    #[error("the topic {topic} does not match {filter}, the filter for this message type")]
    #[non_exhaustive]
    Elsewhere {
        /// The topic on which the message was to be published.
        topic: TopicName,
        /// The filter of the typed topic.
        filter: String,
    },
    /// The value cannot be serialized in the topic's format.
    #[error(transparent)]
    Value(#[from] TopicValueError),
    /// The message exceeds the size limit.
    #[error(
        "the message has {bytes} bytes, but the limit is {}; store the content elsewhere and publish \
         its location",
        phalanx_topics::MESSAGE_BYTES_MAX
    )]
    #[non_exhaustive]
    TooLarge {
        /// The size of the message in bytes.
        bytes: usize,
    },
    /// The queue for a control node with subscribers is full. The message was not published.
    #[error("the queue for control node {node}, which has subscribers, is full; retry in a moment")]
    #[non_exhaustive]
    Full {
        /// The control node whose queue is full.
        node: NodeId,
    },
    /// The message could not be retained, and was not published. The topic's previous retained message was
    /// removed, because it is out of date.
    #[error("the message cannot be retained and was not published: {reason}")]
    #[non_exhaustive]
    NotRetained {
        /// A human-readable explanation.
        reason: String,
    },
    /// The control node refused the message. It was not published.
    #[error("{reason}")]
    #[non_exhaustive]
    Refused {
        /// A human-readable explanation.
        reason: String,
    },
    /// A control node that needs the message did not respond. Some subscribers may have the message, and
    /// others may still receive it. A retained message may not be replicated.
    #[error(
        "a control node with subscribers did not confirm the message; publish it again if duplicates \
         are acceptable"
    )]
    Unconfirmed,
    /// The node is stopping.
    #[error("this node is stopping; publish on another node")]
    Stopped,
    /// No access rule allows this worker to publish on the topic. The message was not published.
    #[error(
        "no rule allows this worker to publish on {topic}; add one with `phalanx topic rules allow --worker`"
    )]
    #[non_exhaustive]
    Denied {
        /// The topic that was denied.
        topic: TopicName,
    },
    /// The worker timed out waiting for a control node, or its link is too slow. The message was not
    /// published.
    #[error("this worker could not send the message to a control node; try again later")]
    NotSent,
    /// The worker's control node is too old to serve topics to workers, or was built without services. The message was not
    /// published.
    #[error(
        "this worker's control node {host} serves no topics to workers, because it is too old or was built without services"
    )]
    #[non_exhaustive]
    NotSupported {
        /// The name of the control node.
        host: NodeId,
    },
}

impl From<PublishError> for TopicPublishError {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::TooLarge { bytes } => Self::TooLarge { bytes },
            PublishError::Full { node } => Self::Full { node },
            PublishError::NotRetained(error) => Self::NotRetained { reason: error.to_string() },
            error => Self::Refused { reason: error.to_string() },
        }
    }
}
