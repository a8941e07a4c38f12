//! An application's subscription, and the messages that it receives.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_topics::{Message, Properties, Qos, SubscriberId, TopicName};

use super::queue::{Next, Queue, QueuedMessage};
use super::route::Route;
use super::topic::{Decode, TopicValueError};

/// A subscription that receives the messages of matching topics. See
/// [`Topics::subscribe`](crate::Topics::subscribe). Dropping it unsubscribes.
pub struct TopicSubscriber<T> {
    pub(super) id: SubscriberId,
    pub(super) queue: Arc<Queue>,
    pub(super) route: Route,
    pub(super) decode: Decode<T>,
}

phalanx_base::opaque_debug!(TopicSubscriber<T>);

impl<T> TopicSubscriber<T> {
    /// Waits for the next message. Returns `None` once the node stops. Cancellation safe.
    pub async fn next(&mut self) -> Option<TopicMessage<T>> {
        loop {
            match poll_fn(|cx| self.queue.poll_next(cx)).await {
                Next::Message(QueuedMessage { message, is_retained }, missed) => {
                    return Some(TopicMessage { message, is_retained, missed, decode: self.decode });
                }
                Next::NeedsRefill => self.route.catch_up(self.id, &self.queue).await.ok()?,
                Next::Closed => return None,
            }
        }
    }
}

impl<T> Drop for TopicSubscriber<T> {
    fn drop(&mut self) {
        self.route.unsubscribe(self.id);
    }
}

/// A message received from a topic.
pub struct TopicMessage<T> {
    pub(super) message: Arc<Message>,
    pub(super) is_retained: bool,
    pub(super) missed: u64,
    pub(super) decode: Decode<T>,
}

phalanx_base::opaque_debug!(TopicMessage<T>);

impl<T> TopicMessage<T> {
    /// Returns the topic on which the message was published.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        &self.message.topic
    }

    /// Decodes the message's payload.
    ///
    /// # Errors
    /// Returns [`TopicValueError`] if the payload is not a valid value of the topic's type.
    pub fn value(&self) -> Result<T, TopicValueError> {
        (self.decode)(&self.message.payload)
    }

    /// Returns the message's raw payload.
    #[must_use]
    pub fn payload(&self) -> &Bytes {
        &self.message.payload
    }

    /// Returns whether this is the topic's retained message from before the subscription started.
    #[must_use]
    pub fn is_retained(&self) -> bool {
        self.is_retained
    }

    /// Returns the number of messages dropped immediately before this one because the subscriber read too
    /// slowly. A subscriber's queue holds up to 16,384 messages or 16 MiB.
    ///
    /// If messages may have been lost in a network partition, their number is unknown, and they count as one.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.missed
    }

    /// Returns the message's delivery guarantee.
    #[must_use]
    pub fn qos(&self) -> Qos {
        self.message.qos
    }

    /// Returns the time until the message expires, if it has an expiry interval.
    #[doc(hidden)]
    #[must_use]
    pub fn expires_in(&self) -> Option<std::time::Duration> {
        Some(self.message.expires_at?.saturating_duration_since(tokio::time::Instant::now().into_std()))
    }

    /// Returns the MQTT 5 properties that the publisher attached, if any.
    #[must_use]
    pub fn properties(&self) -> Option<&Properties> {
        self.message.properties.as_deref()
    }
}
