//! The version 2 protocol messages for topics.

use std::collections::BTreeMap;

use bytes::Bytes;
use phalanx::TopicMessage;
use phalanx_topics::{Filter, Qos, TopicName};
use serde::{Deserialize, Serialize};

/// A request about topics. The variant order is the wire format: only append variants, and never change an
/// existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TopicRequest {
    /// Publish a message.
    Publish(Publication),
    /// Stream the retained and new messages that match any of these filters, until the operator sends a
    /// message or disconnects.
    Subscribe(Vec<Filter>),
    /// List this node's subscriptions and topic counters.
    Status {
        /// The pagination cursor: only filters that sort after this one are listed.
        after: Option<Filter>,
    },
    /// List the retained messages that match a filter.
    Retained {
        /// The filter that the topics must match.
        filter: Filter,
        /// The pagination cursor: only topics that sort after this one are listed.
        after: Option<TopicName>,
    },
}

/// A reply to a [`TopicRequest`]. The variant order is the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TopicReply {
    /// The request succeeded. After [`TopicRequest::Subscribe`], every matching message that is published
    /// from now on, at any node, is delivered.
    Done,
    /// One message of the stream that [`TopicRequest::Subscribe`] starts.
    Message(ToldMessage),
    /// One page of the reply to [`TopicRequest::Status`].
    Status {
        /// The filters on this page, sorted, each with its number of subscribers.
        filters: Vec<(Filter, u64)>,
        /// Whether another page follows.
        more: bool,
        /// The node's topic counters, by name.
        figures: BTreeMap<String, u64>,
    },
    /// One page of the reply to [`TopicRequest::Retained`], sorted by topic. An empty page marks the end.
    Retained(Vec<ToldMessage>),
}

/// A message that an operator publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Publication {
    /// The topic to publish on.
    pub topic: TopicName,
    /// The body of the message.
    pub payload: Bytes,
    /// The delivery guarantee.
    pub qos: Qos,
    /// Whether to store the message as the topic's retained message, for later subscribers.
    pub is_retained: bool,
    /// The time after which the message expires, in milliseconds. `None` means never.
    pub expires_after_ms: Option<u64>,
}

impl Publication {
    /// Creates a publication that is delivered at least once, is not retained, and does not expire.
    pub fn new(topic: TopicName, payload: impl Into<Bytes>) -> Self {
        let payload = payload.into();
        Self { topic, payload, qos: Qos::AtLeastOnce, is_retained: false, expires_after_ms: None }
    }
}

/// A topic message that is delivered to an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ToldMessage {
    /// The topic that the message was published on.
    pub topic: TopicName,
    /// The body of the message.
    pub payload: Bytes,
    /// The delivery guarantee of the message.
    pub qos: Qos,
    /// Whether this is the topic's retained message, which was published before the request.
    pub is_retained: bool,
    /// The number of messages that were dropped just before this one because the operator read too slowly.
    pub missed: u64,
}

impl ToldMessage {
    /// Creates a message that is delivered at least once, is not retained, and follows no dropped messages.
    pub fn new(topic: TopicName, payload: impl Into<Bytes>) -> Self {
        Self { topic, payload: payload.into(), qos: Qos::AtLeastOnce, is_retained: false, missed: 0 }
    }
}

impl From<&TopicMessage<Bytes>> for ToldMessage {
    fn from(message: &TopicMessage<Bytes>) -> Self {
        Self {
            topic: message.topic().clone(),
            payload: message.payload().clone(),
            qos: message.qos(),
            is_retained: message.is_retained(),
            missed: message.missed(),
        }
    }
}

/// The subscriptions and topic counters of one control node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeTopics {
    /// The subscribed filters, each with its number of subscribers.
    pub filters: BTreeMap<Filter, u64>,
    /// The node's topic counters by name, such as `published` and `retained`. Future versions may add
    /// counters.
    pub figures: BTreeMap<String, u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{ReplyV2, RequestV2};

    fn filter(text: &str) -> Filter {
        Filter::new(text).unwrap()
    }

    /// Requests and replies must encode to exactly these bytes, which must never change. Add new variants
    /// only at the end.
    #[test]
    fn request_and_reply_encodings_are_stable() {
        let topic = TopicName::new("a").unwrap();
        let mut publication = Publication::new(topic.clone(), "m");
        (publication.is_retained, publication.expires_after_ms) = (true, Some(300));
        let request = [
            (TopicRequest::Publish(publication), &[0, 1, b'a', 1, b'm', 1, 1, 1, 0xac, 2][..]),
            (TopicRequest::Subscribe(vec![filter("#")]), &[1, 1, 1, b'#']),
            (TopicRequest::Status { after: Some(filter("+")) }, &[2, 1, 1, b'+']),
            (TopicRequest::Retained { filter: filter("#"), after: None }, &[3, 1, b'#', 0]),
        ];
        for (request, bytes) in request {
            let bytes = [&[2, 4], bytes].concat();
            assert_eq!(RequestV2::decode(&bytes), Ok(RequestV2::Topics(request.clone())));
            assert_eq!(RequestV2::Topics(request).encode().unwrap()[..], bytes);
        }
        let mut message = ToldMessage::new(topic, "m");
        message.missed = 300;
        let figures = BTreeMap::from([("n".to_owned(), 5)]);
        let reply = [
            (TopicReply::Done, &[0][..]),
            (TopicReply::Message(message.clone()), &[1, 1, b'a', 1, b'm', 1, 0, 0xac, 2]),
            (
                TopicReply::Status { filters: vec![(filter("#"), 2)], more: false, figures },
                &[2, 1, 1, b'#', 2, 0, 1, 1, b'n', 5],
            ),
            (TopicReply::Retained(vec![message]), &[3, 1, 1, b'a', 1, b'm', 1, 0, 0xac, 2]),
        ];
        for (reply, bytes) in reply {
            let bytes = [&[2, 4], bytes].concat();
            assert_eq!(ReplyV2::decode(&bytes), Ok(ReplyV2::Topics(reply.clone())));
            assert_eq!(ReplyV2::Topics(reply).encode().unwrap()[..], bytes);
        }
    }
}
