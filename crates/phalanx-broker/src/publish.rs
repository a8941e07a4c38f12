//! The builder for publishing one message.

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use phalanx_topics::{MESSAGE_BYTES_MAX, Message, Properties, Qos, TopicName};
use tokio::time::Instant;

use super::error::TopicPublishError;
use super::inbox::Stopped;
use super::route::Route;
use super::topic::Topic;

/// The maximum expiry time of a message. It prevents the deadline from overflowing the clock.
const EXPIRY_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// A message to publish, created by [`Topics::publish`](crate::Topics::publish). Await it to send the
/// message.
#[must_use = "nothing is published until it is awaited"]
pub struct PublishMessage {
    route: Route,
    message: Result<Message, TopicPublishError>,
    expires_after: Option<Duration>,
}

phalanx_base::opaque_debug!(PublishMessage);

impl PublishMessage {
    pub(super) fn new<T>(route: Route, name: &str, topic: &Topic<T>, value: &T) -> Self {
        let message = message(name, topic, value);
        Self { route, message, expires_after: None }
    }

    fn with(mut self, change: impl FnOnce(&mut Message)) -> Self {
        if let Ok(message) = &mut self.message {
            change(message);
        }
        self
    }

    /// Retains the message, so that later subscribers on any control node also receive it, until another
    /// retained message replaces it or an empty one clears it. Unless the QoS is
    /// [`AtMostOnce`](Qos::AtMostOnce), publishing completes once every live control node has stored it.
    pub fn retain(self) -> Self {
        self.with(|message| message.retain = true)
    }

    /// Sets the time after which the message expires. Subscribers that have not received it by then never do.
    pub fn expires_after(mut self, time: Duration) -> Self {
        self.expires_after = Some(time.min(EXPIRY_MAX));
        self
    }

    /// Sets the delivery guarantee. The default is [`Qos::AtLeastOnce`]. With [`Qos::AtMostOnce`], the
    /// publisher does not wait for other nodes and does not learn whether the message was lost.
    pub fn qos(self, qos: Qos) -> Self {
        self.with(|message| message.qos = qos)
    }

    /// Attaches MQTT 5 properties to the message.
    pub fn properties(self, properties: Properties) -> Self {
        self.with(|message| message.properties = Some(properties.into()))
    }
}

fn message<T>(name: &str, topic: &Topic<T>, value: &T) -> Result<Message, TopicPublishError> {
    let name =
        TopicName::new(name).map_err(|error| TopicPublishError::Name { given: name.to_owned(), error })?;
    // An invalid filter matches no topic.
    if !topic.filter().parse().is_ok_and(|filter: phalanx_topics::Filter| filter.matches(&name)) {
        return Err(TopicPublishError::Elsewhere { topic: name, filter: topic.filter().to_owned() });
    }
    let mut message = Message::new(name, topic.encode(value)?);
    message.qos = Qos::AtLeastOnce;
    Ok(message)
}

impl IntoFuture for PublishMessage {
    type Output = Result<(), TopicPublishError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Self { route, message, expires_after } = self;
            let mut message = message?;
            message.expires_at = expires_after.map(|time| (Instant::now() + time).into_std());
            let bytes = message.size();
            if bytes > MESSAGE_BYTES_MAX {
                return Err(TopicPublishError::TooLarge { bytes });
            }
            route.publish(message).await
        })
    }
}

impl From<Stopped> for TopicPublishError {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}
