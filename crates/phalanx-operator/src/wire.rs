//! The encoding of messages: one byte for the protocol version, followed by the postcard encoding.
//!
//! The version byte distinguishes an unsupported message from a corrupt one. A new version only adds
//! messages, and a node replies to each request in the request's version.

use bytes::Bytes;
use phalanx_base::fields::{self, FieldError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::limits::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::message::{ReplyV2, RequestV2};
use crate::{Reply, Request};

/// The protocol version of [`Request`] and [`Reply`]. The messages of later versions are private to this
/// crate.
pub const VERSION: u8 = 1;

/// The protocol version of [`RequestV2`] and [`ReplyV2`].
const VERSION_2: u8 = 2;

/// An error from encoding or decoding a protocol message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The message has no bytes.
    #[error("the message is empty")]
    Empty,
    /// The message exceeds the size limit, so it was not decoded or sent.
    #[error("the message has {bytes} bytes, and the limit is {max}")]
    TooLong {
        /// The size of the message in bytes.
        bytes: usize,
        /// The size limit in bytes.
        max: usize,
    },
    /// The message is of another protocol version.
    #[error(
        "the peer uses version {theirs} of the operator protocol, and this end uses version {VERSION}: \
         upgrade the older one"
    )]
    Version {
        /// The version byte of the message.
        theirs: u8,
    },
    /// The message has the expected version, but cannot be decoded.
    #[error("cannot decode the message")]
    Malformed,
}

impl Request {
    /// Encodes the request, including its version byte.
    ///
    /// # Errors
    /// Returns [`WireError::TooLong`] if the request exceeds the size limit.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        encode(VERSION, self, REQUEST_BYTES_MAX)
    }

    /// Decodes a version 1 request.
    ///
    /// # Errors
    /// Returns a [`WireError`] if the bytes are empty, too long, of another version, or malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        decode(VERSION, bytes, REQUEST_BYTES_MAX)
    }
}

impl Reply {
    /// Encodes the reply, including its version byte.
    ///
    /// # Errors
    /// Returns [`WireError::TooLong`] if the reply exceeds the size limit.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        // Clients of every release receive this reply, so it omits a job's added fields.
        frame(VERSION, fields::encode_view(self), REPLY_BYTES_MAX)
    }

    /// Decodes a version 1 reply.
    ///
    /// # Errors
    /// Returns a [`WireError`] if the bytes are empty, too long, of another version, or malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        decode(VERSION, bytes, REPLY_BYTES_MAX)
    }
}

impl RequestV2 {
    pub(crate) fn encode(&self) -> Result<Bytes, WireError> {
        encode(VERSION_2, self, REQUEST_BYTES_MAX)
    }

    /// Decodes a version 2 request. Returns [`WireError::Version`] if the bytes are a [`Request`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        decode(VERSION_2, bytes, REQUEST_BYTES_MAX)
    }
}

impl ReplyV2 {
    pub(crate) fn encode(&self) -> Result<Bytes, WireError> {
        encode(VERSION_2, self, REPLY_BYTES_MAX)
    }

    /// Decodes a version 2 reply. Returns [`WireError::Version`] if the bytes are a [`Reply`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        decode(VERSION_2, bytes, REPLY_BYTES_MAX)
    }
}

/// Encodes a message with its added fields. A peer of 0.1.13 or earlier refuses a message that has any.
pub(crate) fn encode<M: Serialize>(version: u8, message: &M, bytes_max: usize) -> Result<Bytes, WireError> {
    frame(version, fields::encode(message), bytes_max)
}

/// Puts the version before an encoded message.
pub(crate) fn frame(
    version: u8,
    body: Result<Vec<u8>, FieldError>,
    bytes_max: usize,
) -> Result<Bytes, WireError> {
    let mut bytes = body.map_err(|_| WireError::Malformed)?;
    bytes.insert(0, version);
    check_length(bytes.len(), bytes_max)?;
    Ok(bytes.into())
}

pub(crate) fn decode<M: DeserializeOwned>(
    version: u8,
    bytes: &[u8],
    bytes_max: usize,
) -> Result<M, WireError> {
    fields::decode(body(version, bytes, bytes_max)?).map_err(|_| WireError::Malformed)
}

/// Returns the encoded message that follows the version.
pub(crate) fn body(version: u8, bytes: &[u8], bytes_max: usize) -> Result<&[u8], WireError> {
    check_length(bytes.len(), bytes_max)?;
    match bytes.split_first() {
        None => Err(WireError::Empty),
        Some((&theirs, _)) if theirs != version => Err(WireError::Version { theirs }),
        Some((_, rest)) => Ok(rest),
    }
}

fn check_length(bytes: usize, max: usize) -> Result<(), WireError> {
    if bytes > max { Err(WireError::TooLong { bytes, max }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use phalanx::{Boot, Generation, NodeId};

    use super::*;
    use crate::{EventKind, EventPage, EventsAsked, MissingNode, MissingTask, NodeNotice, ToldEvent};

    /// These encodings must never change. New variants are appended. Version 1 is recorded in
    /// `tests/vectors.txt`.
    #[test]
    fn version_2_encodings_are_stable() {
        let request = RequestV2::Calls { wire: 2 };
        assert_eq!(request.encode().unwrap()[..], [2, 0, 2]);
        assert_eq!(RequestV2::decode(&[2, 0, 2]), Ok(request));
        let node = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(7) };
        let reply = ReplyV2::Calls { node, wire: 2 };
        assert_eq!(reply.encode().unwrap()[..], [2, 0, 1, b'a', 7, 2]);
        assert_eq!(ReplyV2::decode(&[2, 0, 1, b'a', 7, 2]), Ok(reply));
        assert_eq!(RequestV2::Notices.encode().unwrap()[..], [2, 1]);
        let notice = NodeNotice { kind: "a".into(), since_unix_ms: 300, text: "b".into() };
        let notices = ReplyV2::Notices(vec![notice]);
        assert_eq!(notices.encode().unwrap()[..], [2, 1, 1, 1, b'a', 0xac, 2, 1, b'b']);
        let query = EventsAsked { after: 300, within_ms: Some(1), newest: None, wait_ms: 5 };
        assert_eq!(RequestV2::Events(query).encode().unwrap()[..], [2, 2, 0xac, 2, 1, 1, 0, 5]);
        let node = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(7) };
        let events = vec![ToldEvent { number: 300, unix_ms: 5, kind: EventKind::Expelled }];
        let page = ReplyV2::Events(EventPage { node, events, through: 300, more: false });
        assert_eq!(page.encode().unwrap()[..], [2, 2, 1, b'a', 7, 1, 0xac, 2, 5, 6, 0xac, 2, 0]);
        let missing = RequestV2::Missing { worker: None, after: NodeId::new("w").ok() };
        assert_eq!(missing.encode().unwrap()[..], [2, 3, 0, 1, 1, b'w']);
        let mut worker = MissingNode::new(NodeId::new("w").unwrap(), 300, NodeId::new("c").unwrap());
        worker.running = vec![MissingTask::new(None, "k/1".into(), None)];
        let reply = ReplyV2::Missing { workers: vec![worker], more: false };
        let bytes = [2, 3, 1, 1, b'w', 0xac, 2, 0, 1, b'c', 0, 0, 0, 0, 1, 0, 3, b'k', b'/', b'1', 0, 0];
        assert_eq!(reply.encode().unwrap()[..], bytes);
        // Each version rejects the other's messages, which is how a client detects an older node.
        assert_eq!(Request::decode(&[2, 0, 2]), Err(WireError::Version { theirs: 2 }));
        assert_eq!(RequestV2::decode(&[1, 9]), Err(WireError::Version { theirs: 1 }));
    }

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("version-2": RequestV2, ReplyV2);
    }
}
