//! The stored formats of durable sessions and logged messages. The first byte of a value is its format
//! version, and a released format never changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::Boot;
use phalanx_topics::{Delivery, Filter, Message, Now, Qos, SubscriberId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::access::Identity;
use crate::codec::Will;

/// The prefix of the keys of session records. The client ID follows.
pub(super) const SESSIONS: &str = "mqtt/session/";

/// The prefix of the keys of log chunks. The chunk's number follows, in hexadecimal.
pub(super) const CHUNKS: &str = "mqtt/log/";

const FORMAT_VERSION: u8 = 1;

/// A message's place in the order of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position {
    /// The revision of the transaction that appended the message.
    pub(super) revision: u64,
    /// The number that the publisher's node gave the message.
    pub(super) serial: u64,
}

/// Identifies the connection that took a session over last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) boot: Boot,
    pub(super) epoch: u64,
}

/// A durable session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) owner: Owner,
    pub(super) user: Option<String>,
    pub(super) is_open: bool,
    /// The Session Expiry Interval in seconds.
    pub(super) expiry: u32,
    pub(super) connected_unix_ms: u64,
    /// When the connection ended, or `None` while it lasts.
    pub(super) offline_unix_ms: Option<u64>,
    /// How long before its write `offline_unix_ms` was.
    pub(super) backdated_ms: u64,
    pub(super) will: Option<StoredWill>,
    pub(super) subscriptions: BTreeMap<Filter, StoredSubscription>,
    /// The last message that was sent. The session's queue consists of the later ones that match.
    pub(super) cursor: Position,
    /// The unacknowledged messages to the client with their packet IDs, in the order of sending.
    pub(super) in_flight: Vec<(u16, InFlight)>,
    pub(super) last_packet_id: u16,
    /// For each subscription whose retained messages are partly sent, the filter that is being searched and
    /// the place in it.
    pub(super) retained_places: BTreeMap<Filter, (Filter, (String, bool))>,
    /// The packet IDs of the client's unreleased QoS 2 messages. The flag is set once the message no longer
    /// depends on the owner to reach the subscribers that are not durable.
    pub(super) received: BTreeMap<u16, bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredSubscription {
    pub(super) qos: Qos,
    pub(super) id: Option<u32>,
    pub(super) no_local: bool,
    pub(super) retain_as_published: bool,
    /// Whether the subscription's retained messages have yet to be sent.
    pub(super) wants_retained: bool,
    /// The first revision whose messages match. Zero stands for the revision of the record itself.
    pub(super) since: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredWill {
    message: Bytes,
    pub(super) delay: u32,
    expiry: Option<u32>,
}

/// An unacknowledged packet to the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum InFlight {
    /// A PUBREL.
    Release,
    Publish {
        source: Source,
        qos: Qos,
        ids: Vec<u32>,
        retain: bool,
    },
}

/// The place where a message in flight is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Source {
    Log(Position),
    /// In the record, because the message did not come from the log. A retained message is one example.
    Inline(Bytes),
}

/// The messages that one transaction appended to the log.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredChunk {
    /// The revision of that transaction, if the chunk has been compacted since.
    pub(super) origin: Option<u64>,
    pub(super) messages: Vec<StoredMessage>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredMessage {
    pub(super) serial: u64,
    /// The publisher's client ID if it has a durable session, for the No Local option.
    pub(super) from: Option<String>,
    pub(super) expires_unix_ms: Option<u64>,
    /// For a will, the hash of the client ID and the Unix time in milliseconds at which it connected.
    pub(super) will_of: Option<(u64, u64)>,
    pub(super) message: Bytes,
}

impl StoredMessage {
    pub(super) fn new(now: Now, serial: u64, from: Option<&str>, message: &Message) -> Self {
        let left = message.expires_at.map(|at| at.saturating_duration_since(now.at).as_millis());
        let expires_unix_ms = left.map(|ms| now.unix_ms.saturating_add(ms.try_into().unwrap_or(u64::MAX)));
        Self {
            serial,
            from: from.map(str::to_owned),
            expires_unix_ms,
            will_of: None,
            message: message.to_bytes(now),
        }
    }
}

impl StoredSubscription {
    /// Returns whether the log, rather than the exchange, carries the subscription's QoS 1 and 2 messages.
    pub(super) fn is_logged(&self, filter: &Filter) -> bool {
        self.qos > Qos::AtMostOnce && filter.shared().is_none()
    }

    /// Returns whether the subscription takes a matching message.
    pub(super) fn takes(&self, position: Position, is_own: bool) -> bool {
        self.since <= position.revision && !(self.no_local && is_own)
    }
}

impl StoredWill {
    pub(super) fn new(now: Now, will: &Will) -> Self {
        Self { message: will.message().to_bytes(now), delay: will.delay, expiry: will.expiry }
    }

    pub(super) fn to_will(&self, now: Now) -> Option<Will> {
        let Message { topic, payload, qos, retain, properties, .. } =
            Message::from_bytes(now, &self.message)?;
        Some(Will { topic, payload, qos, retain, delay: self.delay, expiry: self.expiry, properties })
    }
}

impl Record {
    /// Returns a session without subscriptions, which ends with its connection.
    pub(super) fn new(owner: Owner, cursor: Position) -> Self {
        Self {
            owner,
            user: None,
            is_open: false,
            expiry: 0,
            connected_unix_ms: 0,
            offline_unix_ms: None,
            backdated_ms: 0,
            will: None,
            subscriptions: BTreeMap::new(),
            cursor,
            in_flight: Vec::new(),
            last_packet_id: 0,
            retained_places: BTreeMap::new(),
            received: BTreeMap::new(),
        }
    }

    pub(super) fn identity(&self) -> Identity {
        Identity { user: self.user.clone(), is_open: self.is_open }
    }

    /// Returns when the session expires, if its client is offline.
    pub(super) fn ends_unix_ms(&self) -> Option<u64> {
        Some(self.offline_unix_ms?.saturating_add(u64::from(self.expiry) * 1_000))
    }

    /// Returns when the will is due, if there is one and the client is offline.
    pub(super) fn will_unix_ms(&self) -> Option<u64> {
        let delay = self.will.as_ref()?.delay.min(self.expiry);
        Some(self.offline_unix_ms?.saturating_add(u64::from(delay) * 1_000))
    }

    /// Returns the positions of the logged messages that are in flight.
    pub(super) fn pinned(&self) -> impl Iterator<Item = Position> {
        self.in_flight.iter().filter_map(|(_, packet)| match packet {
            InFlight::Publish { source: Source::Log(position), .. } => Some(*position),
            _ => None,
        })
    }

    /// Returns the delivery of a logged message to this session, unless no QoS 1 or 2 subscription takes it.
    pub(super) fn delivery(
        &self,
        to: SubscriberId,
        position: Position,
        message: &Arc<Message>,
        is_own: bool,
    ) -> Option<Delivery> {
        let (mut qos, mut ids, mut retain) = (Qos::AtMostOnce, Vec::new(), false);
        for (filter, options) in &self.subscriptions {
            if options.takes(position, is_own) && filter.matches(&message.topic) && filter.shared().is_none()
            {
                qos = qos.max(options.qos.min(message.qos));
                ids.extend(options.id);
                retain |= options.retain_as_published && message.retain;
            }
        }
        (qos > Qos::AtMostOnce).then(|| Delivery { to, message: message.clone(), qos, ids, retain })
    }
}

pub(super) fn chunk_key(number: u64) -> String {
    format!("{CHUNKS}{number:016x}")
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    postcard::serialize_with_flavor(value, vec![FORMAT_VERSION])
        .expect("integers, bytes and strings always serialize")
        .into()
}

/// Decodes the output of [`encode`]. Returns `None` if it is malformed or in a newer format.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT_VERSION])?).ok()
}
