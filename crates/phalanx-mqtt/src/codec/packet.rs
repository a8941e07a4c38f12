//! The decoded packets that clients send.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_topics::{Filter, Properties, Qos, TopicName};

use super::Reason;

/// The MQTT protocol version of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    /// MQTT 3.1.1, or MQTT 3.1, which has the same packets.
    V311,
    /// MQTT 5.
    V5,
}

/// A control packet received from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Packet {
    /// CONNECT: the first packet of a connection.
    Connect(Box<Connect>),
    /// PUBLISH: an application message.
    Publish(Publish),
    /// PUBACK: the client has received a QoS 1 message.
    PubAck(Ack),
    /// PUBREC: the client has received a QoS 2 message.
    PubRec(Ack),
    /// PUBREL: the client releases the packet ID of a QoS 2 message that it sent.
    PubRel(Ack),
    /// PUBCOMP: the client completes the exchange for a QoS 2 message that it received.
    PubComp(Ack),
    /// SUBSCRIBE: the client subscribes to topic filters.
    Subscribe(Subscribe),
    /// UNSUBSCRIBE: the client removes subscriptions.
    Unsubscribe(Unsubscribe),
    /// PINGREQ: a keep-alive ping.
    PingReq,
    /// DISCONNECT: the client is closing the connection.
    Disconnect(Disconnect),
    /// AUTH: a step of MQTT 5 enhanced authentication.
    Auth(Reason),
}

/// The contents of a CONNECT packet.
#[derive(Clone, PartialEq, Eq)]
pub struct Connect {
    /// The client's protocol version.
    pub version: Version,
    /// The client ID, or an empty string if the server should assign one.
    pub client_id: String,
    /// The Clean Start flag (Clean Session in MQTT 3.1.1): whether to discard any existing session.
    pub clean_start: bool,
    /// The Keep Alive interval in seconds. 0 disables it.
    pub keep_alive: u16,
    /// The Session Expiry Interval in seconds. `u32::MAX` means that the session never expires.
    pub session_expiry: u32,
    /// The Receive Maximum: how many unacknowledged QoS 1 and 2 messages the client accepts.
    pub receive_maximum: u16,
    /// The Maximum Packet Size in bytes that the client accepts, if it set one.
    pub maximum_packet_size: Option<u32>,
    /// The Topic Alias Maximum: how many aliases the server may define for the client.
    pub topic_alias_maximum: u16,
    /// Whether the client requests Response Information, a prefix for its response topics.
    pub wants_response_information: bool,
    /// The Authentication Method, if the client wants enhanced authentication.
    pub authentication_method: Option<String>,
    /// The user name, if the client sent one.
    pub user: Option<String>,
    /// The password, if the client sent one.
    pub password: Option<Bytes>,
    /// The Will Message, which is published if the connection ends unexpectedly.
    pub will: Option<Will>,
}

impl fmt::Debug for Connect {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect")
            .field("version", &self.version)
            .field("client_id", &self.client_id)
            .field("clean_start", &self.clean_start)
            .field("keep_alive", &self.keep_alive)
            .field("session_expiry", &self.session_expiry)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// A Will Message, which the server publishes if a client's connection ends unexpectedly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Will {
    /// The topic to publish the will to.
    pub topic: TopicName,
    /// The payload of the will.
    pub payload: Bytes,
    /// The QoS to publish the will with.
    pub qos: Qos,
    /// Whether the will is published as a retained message.
    pub retain: bool,
    /// The Will Delay Interval: how many seconds the client has to reconnect before the will is published.
    pub delay: u32,
    /// The Message Expiry Interval in seconds, counted from when the will is published.
    pub expiry: Option<u32>,
    /// The MQTT 5 properties to publish the will with.
    pub properties: Option<Arc<Properties>>,
}

/// The contents of a PUBLISH packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publish {
    /// The packet ID, or 0 for QoS 0.
    pub id: u16,
    /// The DUP flag: whether this may be a resend.
    pub dup: bool,
    /// The QoS of the message.
    pub qos: Qos,
    /// The RETAIN flag: whether to store the message as its topic's retained message.
    pub retain: bool,
    /// The topic name, or `None` if `alias` identifies the topic.
    pub topic: Option<TopicName>,
    /// The Topic Alias. With `topic` it defines the alias, and without it refers to an earlier definition.
    pub alias: Option<u16>,
    /// The Message Expiry Interval in seconds.
    pub expiry: Option<u32>,
    /// The MQTT 5 properties that are forwarded to subscribers.
    pub properties: Option<Arc<Properties>>,
    /// The application data.
    pub payload: Bytes,
}

/// The contents of a PUBACK, PUBREC, PUBREL or PUBCOMP packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// The ID of the packet that is acknowledged.
    pub id: u16,
    /// The reason code, which is always success in MQTT 3.1.1.
    pub reason: Reason,
}

/// The contents of a SUBSCRIBE packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribe {
    /// The packet ID, which the SUBACK repeats.
    pub id: u16,
    /// The Subscription Identifier for all filters in the packet.
    pub subscription_id: Option<u32>,
    /// The requested topic filters and their options.
    pub filters: Vec<Wanted>,
}

/// One topic filter of a [`Subscribe`] packet, with its subscription options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// The topic filter, or the reason code to reject it with if it is invalid.
    pub filter: Result<Filter, Reason>,
    /// The maximum QoS at which the client wants to receive messages.
    pub qos: Qos,
    /// The No Local option: whether the client's own messages are withheld from it.
    pub no_local: bool,
    /// The Retain As Published option: whether forwarded messages keep their retain flag.
    pub retain_as_published: bool,
    /// The Retain Handling option: when the client is sent retained messages.
    pub retain_handling: RetainHandling,
}

/// The Retain Handling option, which decides whether a SUBSCRIBE triggers the sending of retained messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RetainHandling {
    /// Send retained messages on every SUBSCRIBE.
    #[default]
    Always,
    /// Send retained messages only if the subscription did not already exist.
    WhenNew,
    /// Do not send retained messages on SUBSCRIBE.
    Never,
}

/// The contents of an UNSUBSCRIBE packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsubscribe {
    /// The packet ID, which the UNSUBACK repeats.
    pub id: u16,
    /// The topic filters to unsubscribe from. An invalid one is replaced by the reason code to reject it
    /// with.
    pub filters: Vec<Result<Filter, Reason>>,
}

/// The contents of a DISCONNECT packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disconnect {
    /// The reason code for disconnecting.
    pub reason: Reason,
    /// The new Session Expiry Interval in seconds, if the client changes it.
    pub session_expiry: Option<u32>,
}
