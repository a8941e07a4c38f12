#![doc = include_str!("../README.md")]
//!
//! # Modules
//!
//! `service` is the task that owns the state machines for topics and MQTT clients. It starts on the first
//! message to its `inbox`, which may be a request from another control node (`peer_handler`). An application
//! holds a `subscriber`, whose `queue` the service fills. A `route` leads to the service, through `remote` on
//! a worker. MQTT clients connect through `mqtt`. `node` plugs all of this into a control node.

mod batch;
mod error;
mod inbox;
mod input;
mod log_throttle;
mod metrics;
mod mqtt;
mod node;
mod peer_client;
mod peer_handler;
mod publish;
mod queue;
mod readers;
mod remote;
mod retained_store;
mod route;
mod service;
mod subscriber;
#[cfg(test)]
mod tests;
mod topic;

use bytes::Bytes;
use phalanx_topics::{Filter, TopicError, TopicName};
use tokio::sync::oneshot;

pub use error::{TopicPublishError, TopicSubscribeError};
use inbox::{Inbox, Stopped};
use input::Input;
pub use input::TopicsStatus;
pub use mqtt::{
    Mqtt, MqttAccount, MqttAccountError, MqttCertificate, MqttError, RuleChangeError, TrustedProxy,
    TrustedProxyError, WebOrigin, WebOriginError,
};
pub use publish::PublishMessage;
pub use remote::WorkerTopics;
use route::Route;
use service::ServiceContext;
pub use subscriber::{TopicMessage, TopicSubscriber};
pub use topic::{Topic, TopicValueError};

/// The interface for the `phalanx` crate. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::node::start;
    pub use crate::remote::Remote;
}

/// The maximum number of filters in a status report.
const FILTERS_MAX: usize = 10_000;

/// A handle for publishing and subscribing to a cluster's topics. See
/// `Control::topics`. Cheap to clone.
///
/// A message published on any control node reaches the subscribers on all of them. No background work starts
/// until the first use.
///
/// # Examples
///
/// ```
/// # use phalanx_broker::{Topic, Topics};
/// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
///
/// # async fn example(topics: Topics) -> Result<(), Box<dyn std::error::Error>> {
/// let mut readings = topics.subscribe(&HEAT).await?;
/// topics.publish("plant/7/heat", &HEAT, &21.5).await?;
///
/// while let Some(message) = readings.next().await {
///     println!("{}: {} °C", message.topic(), message.value()?);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Topics(Inbox);

phalanx_base::opaque_debug!(Topics);

impl Topics {
    /// Persists the retained messages before the node stops.
    pub(crate) async fn store(&self) {
        let (stored, is_stored) = oneshot::channel();
        if self.0.is_in_use() && self.0.send(Input::Store(stored)).await.is_ok() {
            // A stopped service has nothing to persist.
            let _ = is_stored.await;
        }
    }

    /// Persists any remaining changes and stops the service. Later calls fail with `Stopped`.
    pub(crate) async fn end(&self) {
        let (ended, is_ended) = oneshot::channel();
        if self.0.is_in_use() && self.0.send(Input::End(ended)).await.is_ok() {
            let _ = is_ended.await;
        }
    }

    /// Subscribes to the topics that match `topic`'s filter, including their retained messages. Returns once
    /// all live control nodes know of the subscription, or after two seconds. Messages published anywhere
    /// after that are delivered. Dropping the future cancels the subscription.
    ///
    /// ```no_run
    /// # use phalanx_broker::{Topic, Topics};
    /// # async fn example(topics: Topics) -> Result<(), Box<dyn std::error::Error>> {
    /// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
    ///
    /// let mut heat = topics.subscribe(&HEAT).await?;
    /// while let Some(message) = heat.next().await {
    ///     println!("{}: {} °C", message.topic(), message.value()?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Messages from one publisher on one topic arrive in order and without duplicates, with one exception: a
    /// message that is retained just as the subscription starts may arrive first [as
    /// retained](TopicMessage::is_retained) and then as published. A subscriber that reads too slowly loses
    /// the oldest messages and learns [how many](TopicMessage::missed). Other subscribers are not affected.
    ///
    /// # Errors
    /// Returns [`TopicSubscribeError`] if the filter is invalid or the node is stopping.
    pub async fn subscribe<T>(&self, topic: &Topic<T>) -> Result<TopicSubscriber<T>, TopicSubscribeError> {
        Route::Local(self.0.clone()).subscribe(topic).await
    }

    /// Publishes `value` on the topic `name`, which must match `topic`'s filter. Awaiting the result sends
    /// the message, and completes once all live control nodes with subscribers have it.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use phalanx_broker::{Topic, Topics};
    /// # async fn example(topics: Topics) -> Result<(), Box<dyn std::error::Error>> {
    /// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
    ///
    /// topics.publish("plant/7/heat", &HEAT, &21.5).await?;
    ///
    /// // Anyone who subscribes within the next hour also receives this message.
    /// let hour = Duration::from_secs(3_600);
    /// topics.publish("plant/7/heat", &HEAT, &21.0).retain().expires_after(hour).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If the future is dropped, the message may or may not have been published.
    ///
    /// # Errors
    /// The [`TopicPublishError`] variant indicates whether subscribers may have received the message.
    pub fn publish<T>(&self, name: &str, topic: &Topic<T>, value: &T) -> PublishMessage {
        PublishMessage::new(Route::Local(self.0.clone()), name, topic, value)
    }

    /// Returns one page of this node's retained messages that match the filter `topics`, sorted by topic and
    /// starting after `after`. An empty page marks the end.
    ///
    /// # Errors
    /// Returns [`TopicSubscribeError`] if the filter is invalid or the node is stopping.
    pub async fn retained(
        &self,
        topics: &str,
        after: Option<&TopicName>,
    ) -> Result<Vec<TopicMessage<Bytes>>, TopicSubscribeError> {
        let (filter, after) = (filter(topics)?, after.cloned());
        let (reply, page) = oneshot::channel();
        self.0.send(Input::Retained { filter, after, reply }).await?;
        let decode = Topic::bytes("#").decoder();
        let messages = page.await.map_err(|_| Stopped)?.into_iter();
        Ok(messages.map(|message| TopicMessage { message, is_retained: true, missed: 0, decode }).collect())
    }

    /// Returns topic statistics for this node and its peers. All values are zero if the node does not use
    /// topics or is stopping.
    pub async fn status(&self) -> TopicsStatus {
        self.status_with(FILTERS_MAX).await
    }

    /// Like [`status`](Self::status), but lists at most `filters_max` filters.
    pub(crate) async fn status_with(&self, filters_max: usize) -> TopicsStatus {
        let (reply, status) = oneshot::channel();
        let request = Input::Status { filters_max, reply };
        if self.0.is_in_use() && self.0.send(request).await.is_ok() {
            return status.await.unwrap_or_default();
        }
        TopicsStatus::default()
    }
}

fn filter(text: &str) -> Result<Filter, TopicSubscribeError> {
    let is_unshared = |filter: &Filter| filter.shared().is_none();
    let filter =
        Filter::new(text).and_then(|filter| is_unshared(&filter).then_some(filter).ok_or(TopicError::Shared));
    filter.map_err(|error| TopicSubscribeError::Filter { given: text.to_owned(), error })
}

impl From<Stopped> for TopicSubscribeError {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}
