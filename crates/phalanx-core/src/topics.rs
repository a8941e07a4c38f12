//! Publish/subscribe, also for MQTT clients.
//!
//! [`Control::topics`] returns [`Topics`], and [`Worker::topics`] returns [`WorkerTopics`]. A [`Topic`] pairs a topic
//! name or pattern with the type of its messages.
//!
//! - Publishing: [`PublishMessage`], [`TopicName`], [`Qos`], [`TopicProperties`].
//! - Subscribing: a [`TopicSubscriber`] receives each [`TopicMessage`] that matches a [`TopicFilter`].
//! - MQTT listener: [`Topics::listen_mqtt`] accepts clients with the settings in [`Mqtt`]. [`MqttCertificate`] renews
//!   the TLS certificate, and [`WebOrigin`] identifies a website whose pages may connect.
//! - MQTT fleets: [`MqttAccount`] is a stored user, [`MqttLimits`] are the limits per client, and [`TrustedProxy`]
//!   selects load balancers. Their errors are [`MqttAccountError`] and [`TrustedProxyError`].
//! - MQTT permissions: a [`TopicRule`] grants a [`TopicAction`] to the clients that [`Who`] selects by their
//!   [`Identity`].
//! - Status: [`TopicsStatus`], [`ExchangeStatus`], [`ClientsStatus`], [`ClientInfo`], [`MqttVersion`].
//! - Errors: [`TopicSubscribeError`], [`TopicPublishError`], [`TopicError`], [`TopicValueError`], [`MqttError`],
//!   [`WebOriginError`], [`RuleChangeError`].

use phalanx_broker::internal::Remote;
#[doc(inline)]
pub use phalanx_broker::{
    Mqtt, MqttAccount, MqttAccountError, MqttCertificate, MqttError, PublishMessage, RuleChangeError, Topic,
    TopicMessage, TopicPublishError, TopicSubscribeError, TopicSubscriber, TopicValueError, Topics,
    TopicsStatus, TrustedProxy, TrustedProxyError, WebOrigin, WebOriginError, WorkerTopics,
};
#[doc(inline)]
pub use phalanx_mqtt::{
    Action as TopicAction, ClientInfo, ClientSettings as MqttLimits, ClientsStatus, Identity,
    Rule as TopicRule, Version as MqttVersion, Who,
};
#[doc(inline)]
pub use phalanx_topics::{
    ExchangeStatus, Filter as TopicFilter, Properties as TopicProperties, Qos, TopicError, TopicName,
};

use crate::control::{Control, ControlBuilder};
use crate::worker::{Worker, WorkerBuilder};

impl Control {
    /// Returns a handle for publishing and subscribing to topics, which span all control nodes.
    #[must_use]
    pub fn topics(&self) -> Topics {
        self.node.service::<Topics>().clone()
    }
}

impl ControlBuilder {
    /// Sets the limits for this node's MQTT clients. Use the same limits on all control nodes.
    pub fn mqtt_limits(mut self, mut limits: phalanx_mqtt::ClientSettings) -> Self {
        // MQTT forbids a Receive Maximum or a Maximum Packet Size of 0.
        limits.window = limits.window.max(1);
        limits.packet_bytes_max = limits.packet_bytes_max.max(1);
        self.services.mqtt_limits = limits;
        self
    }
}

impl Worker {
    /// Returns a handle for publishing and subscribing, with the same types as
    /// [`Control::topics`](crate::Control::topics). No background work starts until the first use.
    #[must_use]
    pub fn topics(&self) -> WorkerTopics {
        self.node.service::<Remote>().topics()
    }
}

impl WorkerBuilder {
    /// Returns the same handle as [`Worker::topics`] before the worker starts, for use in job handlers.
    ///
    /// ```no_run
    /// # use phalanx::{AnyError, Topic, Worker, WorkerCredential, job_class, request_fn};
    /// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
    /// job_class! { struct Measure = "measure", version 1 { request: u32 => f32, error: AnyError } }
    ///
    /// # async fn example(credential: WorkerCredential) -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = Worker::builder("plant", credential);
    /// let topics = builder.topics();
    /// let measure = request_fn(async move |machine: u32| {
    ///     let heat = 21.5;
    ///     topics.publish(&format!("plant/{machine}/heat"), &HEAT, &heat).await?;
    ///     Ok(heat)
    /// });
    /// let worker = builder.job::<Measure>(measure).start().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn topics(&self) -> WorkerTopics {
        self.services.topics.topics()
    }
}
