//! Messages, subscription options and deliveries.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::topic::TopicName;

/// The maximum size of a message in bytes, including its topic and properties. A message must fit in one call
/// between nodes.
pub const MESSAGE_BYTES_MAX: usize = (1 << 20) - (4 << 10);

/// The MQTT quality of service (QoS): the delivery guarantee of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum Qos {
    /// QoS 0: the message is delivered once or not at all.
    #[default]
    AtMostOnce,
    /// QoS 1: the message is delivered at least once, and the publisher gets an acknowledgement.
    AtLeastOnce,
    /// QoS 2: the message is delivered exactly once.
    ExactlyOnce,
}

/// The MQTT 5 properties of a message. The cluster forwards them unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Properties {
    /// The Payload Format Indicator: whether the payload is UTF-8 text.
    pub is_text: Option<bool>,
    /// The Content Type of the payload, for example `application/json`.
    pub content_type: Option<String>,
    /// The Response Topic, to which the receiver should publish its response.
    pub response_topic: Option<TopicName>,
    /// The Correlation Data, which a response echoes to identify its request.
    pub correlation: Option<Bytes>,
    /// The User Properties, as name-value pairs.
    pub user: Vec<(String, String)>,
}

impl Properties {
    #[doc(hidden)]
    #[must_use]
    pub fn size(&self) -> usize {
        let user =
            self.user.iter().map(|(name, value)| size_of::<(String, String)>() + name.len() + value.len());
        self.content_type.as_ref().map_or(0, String::len)
            + self.response_topic.as_ref().map_or(0, |topic| topic.as_str().len())
            + self.correlation.as_ref().map_or(0, Bytes::len)
            + user.sum::<usize>()
    }
}

/// A published application message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The topic that the message was published to.
    pub topic: TopicName,
    /// The application data.
    pub payload: Bytes,
    /// The QoS that the message was published with.
    pub qos: Qos,
    /// Whether the message is stored as the topic's retained message, for future subscribers.
    pub retain: bool,
    /// When the message expires, if it has an expiry interval.
    pub expires_at: Option<Instant>,
    /// The MQTT 5 properties, if the publisher set any.
    pub properties: Option<Arc<Properties>>,
}

impl Message {
    /// Creates a QoS 0 message that is not retained.
    pub fn new(topic: TopicName, payload: impl Into<Bytes>) -> Self {
        let (qos, payload) = (Qos::AtMostOnce, payload.into());
        Self { topic, payload, qos, retain: false, expires_at: None, properties: None }
    }

    /// Returns the size that counts towards [`MESSAGE_BYTES_MAX`]: the topic, the payload and the properties.
    #[must_use]
    pub fn size(&self) -> usize {
        let properties = self.properties.as_deref().map_or(0, Properties::size);
        self.topic.as_str().len() + self.payload.len() + properties
    }

    /// Returns the approximate memory usage of the message in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.size() + size_of::<Self>() + self.properties.as_ref().map_or(0, |_| size_of::<Properties>())
    }

    /// Returns a hash of the topic and the payload. It is comparable only within one process.
    #[doc(hidden)]
    #[must_use]
    pub fn content_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.topic.as_str(), &self.payload).hash(&mut hasher);
        hasher.finish()
    }
}

/// Identifies a subscriber on this node. The user of the exchange assigns the IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriberId(pub u64);

impl SubscriberId {
    /// The reserved subscriber ID that receives the ordering marks sent with
    /// [`Exchange::mark`](crate::Exchange::mark). No real subscriber has this ID.
    pub const MARKS: Self = Self(u64::MAX - 1);
}

/// The options of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Subscription {
    /// The maximum QoS at which messages are delivered.
    pub qos: Qos,
    /// The Subscription Identifier, which is included in each matching delivery.
    pub id: Option<u32>,
    /// The No Local option: whether the subscriber's own messages are withheld from it.
    pub no_local: bool,
    /// The Retain As Published option: whether forwarded messages keep their retain flag.
    pub retain_as_published: bool,
}

/// A message for one subscriber. A subscriber gets a single delivery even if several of its filters match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The subscriber that receives the message.
    pub to: SubscriberId,
    /// The message to deliver.
    pub message: Arc<Message>,
    /// The QoS of the delivery: the message's QoS, capped by the highest QoS among the matching
    /// subscriptions.
    pub qos: Qos,
    /// The Subscription Identifiers of the matching subscriptions.
    pub ids: Vec<u32>,
    /// Whether to set the retain flag on the delivered message.
    pub retain: bool,
}
