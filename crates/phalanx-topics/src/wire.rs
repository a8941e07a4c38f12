//! The wire format of requests and responses between control nodes. The first byte is the format version, and
//! a released format never changes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, Generation};
use serde::{Deserialize, Serialize};

use crate::fingerprint::{Fingerprint, Shape};
use crate::gaps::GapReport;
use crate::message::{Message, Properties, Qos};
use crate::now::Now;
use crate::subscriptions::RouteChecksum;
use crate::topic::TopicName;

/// The format version that this release writes and reads.
const FORMAT_VERSION: u8 = 1;

/// The size from which a payload shares the buffer of the request that carried it. Smaller payloads are
/// copied so that they do not keep the entire request in memory.
const SHARED_BYTES_MIN: usize = 256 << 10;

/// A request to a peer, with the pending route changes, retained-message updates and messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SyncRequest<'a> {
    /// The name and generation of the sending node.
    pub(crate) from: Boot,
    /// The generation of the receiving node that the request is meant for.
    pub(crate) to: Generation,
    /// The epoch that the sender assigned when it added the receiver as a peer. Sequence numbers restart with
    /// each epoch.
    pub(crate) epoch: u64,
    /// The request's sequence number within the epoch. The receiver ignores a request that arrives after a
    /// newer one.
    pub(crate) request: u64,
    /// Changes to the sender's routes, if any.
    pub(crate) routes: Option<RouteUpdate>,
    /// Encoded replication messages for the table of retained messages.
    #[serde(borrow)]
    pub(crate) retained: Vec<&'a [u8]>,
    /// The sequence number of the first entry in `messages`.
    pub(crate) first: u64,
    /// Published messages for the receiver's subscribers.
    #[serde(borrow)]
    pub(crate) messages: Vec<WireMessage<'a>>,
}

/// An update to the receiver's copy of the sender's routes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RouteUpdate {
    /// Whether the receiver must first discard all routes from the sender.
    pub(crate) is_reset: bool,
    /// Whether more updates must follow before the receiver has a complete copy of the sender's routes.
    pub(crate) is_partial: bool,
    /// The fingerprints of the added routes, eight bytes each.
    pub(crate) added: Bytes,
    /// The fingerprints of the removed routes, eight bytes each.
    pub(crate) removed: Bytes,
    /// The shapes of all of the sender's routes. A shape is a topic filter's number of levels and the
    /// positions of its wildcards.
    pub(crate) shapes: Vec<Shape>,
    /// The checksum of all of the sender's routes. The receiver does not verify it if `is_partial` is set.
    pub(crate) checksum: RouteChecksum,
}

/// A published message as it is serialized between nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireMessage<'a> {
    topic: &'a str,
    payload: &'a [u8],
    qos: Qos,
    retain: bool,
    /// The time in milliseconds until the message expires.
    expires_in_ms: Option<u64>,
    properties: Option<Arc<Properties>>,
}

/// The response to a [`SyncRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncResponse {
    /// The generation of the responding node. That node ignores requests that are addressed to another
    /// generation.
    pub(crate) boot: Generation,
    /// Whether the responder recognized the sender and accepted the request. If not, it processed nothing.
    pub(crate) is_known: bool,
    /// Whether the responder's copy of the requester's routes matches the checksum in the request.
    pub(crate) routes_match: bool,
    /// The sequence number of the last message that the responder has delivered to its subscribers.
    pub(crate) acked: u64,
}

impl<'a> WireMessage<'a> {
    pub(crate) fn new(now: Now, message: &'a Message) -> Self {
        let left = message.expires_at.map(|at| at.saturating_duration_since(now.at));
        Self {
            topic: message.topic.as_str(),
            payload: &message.payload,
            qos: message.qos,
            retain: message.retain,
            expires_in_ms: left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
            properties: message.properties.clone(),
        }
    }

    /// Converts to a [`Message`], or returns `None` if the topic is invalid. `body` is the buffer that `self`
    /// borrows from.
    pub(crate) fn message(self, now: Now, body: &Bytes) -> Option<Message> {
        let is_shared = self.payload.len() >= SHARED_BYTES_MIN;
        let payload =
            if is_shared { body.slice_ref(self.payload) } else { Bytes::copy_from_slice(self.payload) };
        let expires_at = match self.expires_in_ms {
            // An expiry time that overflows the clock means that the message never expires.
            Some(left) => now.at.checked_add(Duration::from_millis(left)),
            None => None,
        };
        Some(Message {
            topic: TopicName::new(self.topic).ok()?,
            payload,
            qos: self.qos,
            retain: self.retain,
            expires_at,
            properties: self.properties,
        })
    }
}

impl Message {
    /// Serializes the message for another control node. The expiry is encoded as the time remaining at `now`.
    #[must_use]
    pub fn to_bytes(&self, now: Now) -> Bytes {
        encode(&WireMessage::new(now, self))
    }

    /// Deserializes the output of [`to_bytes`](Self::to_bytes). Returns `None` if it is malformed or in a
    /// newer format.
    #[must_use]
    pub fn from_bytes(now: Now, bytes: &Bytes) -> Option<Self> {
        decode::<WireMessage<'_>>(bytes)?.message(now, bytes)
    }
}

/// Packs fingerprints into eight bytes each. A varint encoding of random numbers would be longer.
pub(crate) fn pack(routes: &[Fingerprint]) -> Bytes {
    routes.iter().flat_map(|route| route.0.to_le_bytes()).collect::<Vec<u8>>().into()
}

pub(crate) fn unpack(bytes: &[u8]) -> Vec<Fingerprint> {
    let (routes, _) = bytes.as_chunks::<8>();
    routes.iter().map(|bytes| Fingerprint(u64::from_le_bytes(*bytes))).collect()
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    let bytes = postcard::serialize_with_flavor(message, vec![FORMAT_VERSION]);
    bytes.expect("integers, bytes and strings always serialize").into()
}

/// Decodes the output of [`encode`]. Returns `None` if it is malformed or in a newer format.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    match bytes.split_first()? {
        (&FORMAT_VERSION, body) => postcard::from_bytes(body).ok(),
        _ => None,
    }
}

/// Decodes a request, and whether its sender asks for a [`GapReport`]. That flag follows the request since 0.1.16,
/// and older releases ignore it.
pub(crate) fn decode_request(bytes: &[u8]) -> Option<(SyncRequest<'_>, bool)> {
    let (request, mut rest) = postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT_VERSION])?).ok()?;
    Some((request, take(&mut rest).unwrap_or(false)))
}

/// The values that follow a [`SyncResponse`]. Older releases neither send nor read them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ResponseTrailer {
    /// The version of the requester's retained messages that the responder has (since 0.1.13).
    pub(crate) replicated: Option<u64>,
    /// The version of the responder's own retained messages (since 0.1.14).
    pub(crate) version: Option<u64>,
    /// The responder's recent topics, if the request has asked for them (since 0.1.16).
    pub(crate) report: Option<GapReport>,
}

pub(crate) fn decode_response(bytes: &[u8]) -> Option<(SyncResponse, ResponseTrailer)> {
    let (response, mut rest) = postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT_VERSION])?).ok()?;
    let replicated = take(&mut rest);
    let version = take(&mut rest);
    let report = take(&mut rest);
    Some((response, ResponseTrailer { replicated, version, report }))
}

/// Decodes the next value of a trailer, and advances `rest` past it.
fn take<'a, T: Deserialize<'a>>(rest: &mut &'a [u8]) -> Option<T> {
    let (value, after) = postcard::take_from_bytes(rest).ok()?;
    *rest = after;
    Some(value)
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;

    use super::*;

    /// A released format never changes. These are the bytes of version 0.1.4.
    #[test]
    fn encoding_matches_the_released_format() {
        let now = crate::samples::now();
        let mut message = Message::new(TopicName::new("a/b").unwrap(), "hi");
        message.qos = Qos::AtLeastOnce;
        message.expires_at = Some(now.at + Duration::from_millis(5));
        let request = SyncRequest {
            from: Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) },
            to: Generation::from_u64(8),
            epoch: 2,
            request: 5,
            routes: Some(RouteUpdate {
                is_reset: true,
                is_partial: false,
                added: pack(&[Fingerprint(1)]),
                removed: Bytes::new(),
                shapes: Vec::new(),
                checksum: RouteChecksum { count: 1, xor: 1 },
            }),
            retained: vec![&[9]],
            first: 3,
            messages: vec![WireMessage::new(now, &message)],
        };
        let bytes = encode(&request);
        let expected = [
            &[1, 1, b'c', 7, 8, 2, 5, 1, 1, 0, 8, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 9, 3, 1, 3][..],
            b"a/b",
            &[2],
            b"hi",
            &[1, 0, 1, 5, 0],
        ];
        assert_eq!(bytes, expected.concat());
        let (read, wants_report) = decode_request(&bytes).unwrap();
        assert!(!wants_report);
        assert!(decode::<SyncRequest<'_>>(&encode(&(&request, true))).is_some());
        assert_eq!(unpack(&read.routes.unwrap().added), [Fingerprint(1)]);
        let [sent] = read.messages.try_into().unwrap();
        assert_eq!(sent.message(now, &bytes), Some(message));
        let response =
            SyncResponse { boot: Generation::from_u64(8), is_known: true, routes_match: true, acked: 3 };
        assert_eq!(encode(&response), [1, 8, 1, 1, 3].as_slice());
        let read =
            |replicated, version| Some((response, ResponseTrailer { replicated, version, report: None }));
        assert_eq!(decode_response(&encode(&response)), read(None, None));
        assert_eq!(decode_response(&encode(&(response, 9_u64))), read(Some(9), None));
        assert_eq!(decode_response(&encode(&(response, 9_u64, 4_u64))), read(Some(9), Some(4)));
        assert_eq!(decode(&encode(&(response, 9_u64))), Some(response));
    }

    #[test]
    fn newer_format_and_malformed_bytes_are_rejected() {
        assert_eq!(decode::<SyncResponse>(&[2, 8, 1, 1, 3]), None);
        assert_eq!(decode::<SyncResponse>(&[1, 8]), None);
        assert_eq!(decode::<SyncResponse>(&[]), None);
    }
}
