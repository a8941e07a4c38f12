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
//!
//! [`Control::topics`]: crate::Control::topics
//! [`Worker::topics`]: crate::Worker::topics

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
