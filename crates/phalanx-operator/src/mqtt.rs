//! The version 2 protocol messages for MQTT clients and their access rules.

use std::fmt;
use std::net::SocketAddr;

use phalanx_mqtt::{Action, ClientInfo, Rule, Version, Who};
use phalanx_topics::TopicError;
use serde::{Deserialize, Serialize};

/// A request about MQTT clients. The variant order is the wire format: only append variants, and never change
/// an existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MqttRequest {
    /// List this node's MQTT clients.
    Clients {
        /// If set, only the client with this ID is listed.
        only: Option<String>,
        /// The pagination cursor: only clients whose IDs sort after this one are listed.
        after: Option<String>,
    },
    /// Disconnect a client. If it is already disconnected, discard its persistent session.
    Kick(String),
    /// Get the password for a client ID.
    Password(String),
    /// List the topic access rules.
    Rules {
        /// The pagination cursor: only rules that sort after this one are listed.
        after: Option<WireRule>,
    },
    /// Add a topic access rule.
    Allow(WireRule),
    /// Remove a topic access rule.
    Revoke(WireRule),
    /// Get the password for a user name.
    UserPassword(String),
    /// The same as `Clients`, but the reply also shows which sessions are durable. Needs wire version 8.
    Sessions { only: Option<String>, after: Option<String> },
    /// The same as `Sessions`, but lists only the held sessions of that page. Version 0.1.13 refuses it.
    Held { only: Option<String>, after: Option<String> },
}

/// A reply to an [`MqttRequest`]. The variant order is the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MqttReply {
    /// The reply to [`MqttRequest::Allow`]: the rule was added.
    Done,
    /// The reply to [`MqttRequest::Kick`] and [`MqttRequest::Revoke`]: whether the client or rule existed.
    Removed(bool),
    /// One page of the reply to [`MqttRequest::Clients`], sorted by ID. An empty page marks the end.
    Clients(Vec<MqttClient>),
    /// The reply to [`MqttRequest::Password`] and [`MqttRequest::UserPassword`].
    Password(MqttPassword),
    /// One page of the reply to [`MqttRequest::Rules`].
    Rules {
        /// The rules on this page, sorted.
        rules: Vec<WireRule>,
        /// Whether another page follows.
        more: bool,
    },
    /// One page of the reply to [`MqttRequest::Sessions`]: each client, and whether its session is durable.
    Sessions(Vec<(MqttClient, bool)>),
}

/// An MQTT client of a control node. It is either connected, or has a persistent session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MqttClient {
    /// The MQTT client ID.
    pub id: String,
    /// The user name that the client connected with, if any.
    pub user: Option<String>,
    /// The client's current connection, or `None` while it is disconnected.
    pub connection: Option<MqttConnection>,
    /// How long the session is kept after the client disconnects, in seconds.
    pub session_expiry_seconds: u32,
    /// The number of the client's subscriptions.
    pub subscriptions: u64,
    /// The number of messages that are queued for the client.
    pub queued: u64,
    /// The total size of the queued messages, in bytes.
    pub queued_bytes: u64,
    /// The number of messages that were sent to the client and not yet acknowledged.
    pub in_flight: u64,
    /// The number of messages that were dropped because the client's queue was full.
    pub lost: u64,
}

/// The connection of an MQTT client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MqttConnection {
    /// The client's remote address.
    pub address: SocketAddr,
    /// The MQTT protocol version: `3.1.1` or `5`.
    pub version: String,
    /// The time when the client connected, in milliseconds since the Unix epoch by its control node's clock.
    pub since_unix_ms: u64,
}

impl MqttClient {
    /// Creates a disconnected client with no subscriptions or messages.
    #[must_use]
    pub fn new(id: String) -> Self {
        Self {
            id,
            user: None,
            connection: None,
            session_expiry_seconds: 0,
            subscriptions: 0,
            queued: 0,
            queued_bytes: 0,
            in_flight: 0,
            lost: 0,
        }
    }
}

impl MqttConnection {
    /// Creates a connection record from its remote address, MQTT version and start time.
    #[must_use]
    pub fn new(address: SocketAddr, version: String, since_unix_ms: u64) -> Self {
        Self { address, version, since_unix_ms }
    }
}

impl From<ClientInfo> for MqttClient {
    fn from(client: ClientInfo) -> Self {
        let version = |version| match version {
            Version::V311 => "3.1.1".to_owned(),
            Version::V5 => "5".to_owned(),
        };
        let since = client.connected_unix_ms.unwrap_or_default();
        let connection = client
            .connection
            .map(|(address, protocol)| MqttConnection::new(address, version(protocol), since));
        Self {
            id: client.id,
            user: client.user,
            connection,
            session_expiry_seconds: client.session_expiry,
            subscriptions: client.subscriptions as u64,
            queued: client.queued as u64,
            queued_bytes: client.queued_bytes as u64,
            in_flight: client.in_flight as u64,
            lost: client.dropped,
        }
    }
}

/// An MQTT password. Its `Debug` output omits the value, so that it is never logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MqttPassword(pub(crate) String);

impl fmt::Debug for MqttPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MqttPassword")
    }
}

/// The wire format of a topic access rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WireRule {
    who: WireSubject,
    publish: bool,
    subscribe: bool,
    filter: String,
}

/// The clients that a [`WireRule`] applies to. The variant order is the wire format.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum WireSubject {
    Anyone,
    Client(String),
    User(String),
    AnyWorker,
    Worker(String),
}

impl fmt::Display for WireRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            WireSubject::Anyone => f.write_str("every client")?,
            WireSubject::Client(id) => write!(f, "client {id}")?,
            WireSubject::User(name) => write!(f, "user {name}")?,
            WireSubject::AnyWorker => f.write_str("every worker")?,
            WireSubject::Worker(name) => write!(f, "worker {name}")?,
        }
        write!(f, " {}", self.filter)
    }
}

impl WireRule {
    /// Converts an access rule to its wire format. Returns `None` if it is a denial, or if the format cannot
    /// express which clients or workers it applies to.
    pub(crate) fn from_rule(rule: &Rule) -> Option<Self> {
        let who = match rule.who() {
            _ if rule.is_denial() => return None,
            Who::Anyone => WireSubject::Anyone,
            Who::Client(id) => WireSubject::Client(id.clone()),
            Who::User(name) => WireSubject::User(name.clone()),
            Who::AnyWorker => WireSubject::AnyWorker,
            Who::Worker(name) => WireSubject::Worker(name.clone()),
            _ => return None,
        };
        let (publish, subscribe) = (rule.action() != Action::Subscribe, rule.action() != Action::Publish);
        Some(Self { who, publish, subscribe, filter: rule.filter().to_owned() })
    }

    /// Describes a rule for the audit log.
    pub(crate) fn subject(rule: &Rule) -> String {
        let allowing = Rule::new(rule.who().clone(), rule.action(), rule.filter()).ok();
        let text =
            allowing.and_then(|it| Self::from_rule(&it)).map_or(rule.filter().into(), |it| it.to_string());
        if rule.is_denial() { format!("deny {text}") } else { text }
    }

    pub(crate) fn to_rule(&self) -> Result<Rule, TopicError> {
        let who = match &self.who {
            WireSubject::Anyone => Who::Anyone,
            WireSubject::Client(id) => Who::Client(id.clone()),
            WireSubject::User(name) => Who::User(name.clone()),
            WireSubject::AnyWorker => Who::AnyWorker,
            WireSubject::Worker(name) => Who::Worker(name.clone()),
        };
        let action = match (self.publish, self.subscribe) {
            (true, false) => Action::Publish,
            (false, true) => Action::Subscribe,
            _ => Action::Both,
        };
        Rule::new(who, action, &self.filter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{ReplyV2, RequestV2};

    fn rule(who: Who, action: Action) -> WireRule {
        let rule = Rule::new(who, action, "%c").unwrap();
        let encoded = WireRule::from_rule(&rule).unwrap();
        assert_eq!(encoded.to_rule(), Ok(rule));
        encoded
    }

    /// Requests and replies must encode to exactly these bytes, which must never change. Add new variants
    /// only at the end.
    #[test]
    fn request_and_reply_encodings_are_stable() {
        let [any_worker, worker, all, one, user] = [
            rule(Who::AnyWorker, Action::Publish),
            rule(Who::Worker("w".into()), Action::Both),
            rule(Who::Anyone, Action::Both),
            rule(Who::Client("c".into()), Action::Publish),
            rule(Who::User("u".into()), Action::Subscribe),
        ];
        let request = [
            (MqttRequest::Clients { only: None, after: Some("c".into()) }, &[0, 0, 1, 1, b'c'][..]),
            (MqttRequest::Kick("c".into()), &[1, 1, b'c']),
            (MqttRequest::Password("c".into()), &[2, 1, b'c']),
            (MqttRequest::Rules { after: Some(all.clone()) }, &[3, 1, 0, 1, 1, 2, b'%', b'c']),
            (MqttRequest::Allow(one), &[4, 1, 1, b'c', 1, 0, 2, b'%', b'c']),
            (MqttRequest::Revoke(user), &[5, 2, 1, b'u', 0, 1, 2, b'%', b'c']),
            (MqttRequest::UserPassword("u".into()), &[6, 1, b'u']),
            (MqttRequest::Allow(any_worker), &[4, 3, 1, 0, 2, b'%', b'c']),
            (MqttRequest::Allow(worker), &[4, 4, 1, b'w', 1, 1, 2, b'%', b'c']),
        ];
        for (request, bytes) in request {
            let bytes = [&[2, 5], bytes].concat();
            assert_eq!(RequestV2::decode(&bytes), Ok(RequestV2::Mqtt(request.clone())));
            assert_eq!(RequestV2::Mqtt(request).encode().unwrap()[..], bytes);
        }
        let mut client = MqttClient::new("c".into());
        client.connection = Some(MqttConnection::new("1.2.3.4:5".parse().unwrap(), "5".into(), 300));
        client.lost = 300;
        let reply = [
            (MqttReply::Done, &[0][..]),
            (MqttReply::Removed(true), &[1, 1]),
            (
                MqttReply::Clients(vec![client]),
                &[2, 1, 1, b'c', 0, 1, 0, 1, 2, 3, 4, 5, 1, b'5', 0xac, 2, 0, 0, 0, 0, 0, 0xac, 2],
            ),
            (MqttReply::Password(MqttPassword("p".into())), &[3, 1, b'p']),
            (MqttReply::Rules { rules: vec![all], more: false }, &[4, 1, 0, 1, 1, 2, b'%', b'c', 0]),
        ];
        for (reply, bytes) in reply {
            let bytes = [&[2, 5], bytes].concat();
            assert_eq!(ReplyV2::decode(&bytes), Ok(ReplyV2::Mqtt(reply.clone())));
            assert_eq!(ReplyV2::Mqtt(reply).encode().unwrap()[..], bytes);
        }
    }
}
