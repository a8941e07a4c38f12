//! Errors for malformed packets and protocol violations.

use bytes::{Bytes, BytesMut};

use super::{Reason, Version, reply};

/// A parse error: an MQTT reason code and a description.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) reason: Reason,
    pub(super) what: &'static str,
}

pub(super) type Parsed<T> = Result<T, Fault>;

/// Returns a Malformed Packet error, for bytes that cannot be parsed.
pub(super) fn malformed<T>(what: &'static str) -> Parsed<T> {
    Err(Fault { reason: Reason::MALFORMED, what })
}

/// Returns a Protocol Error, for a packet that parses but that the specification forbids.
pub(super) fn forbidden<T>(what: &'static str) -> Parsed<T> {
    Err(Fault { reason: Reason::PROTOCOL_ERROR, what })
}

/// A client sent a malformed packet or violated the protocol. Its connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the client violated the MQTT protocol: {what} (reason code {:#04x})", .reason.0)]
pub struct Malformed {
    /// The MQTT reason code for the error.
    pub reason: Reason,
    /// A description of the error, which is also sent as the Reason String.
    pub what: &'static str,
    pub(super) version: Option<Version>,
    pub(super) is_accepted: bool,
    pub(super) allows_reason_string: bool,
}

impl Malformed {
    /// Returns the CONNACK or DISCONNECT to send before closing the connection. The result is empty if the
    /// client's protocol version is unknown or cannot express the error.
    #[must_use]
    pub fn last_words(&self) -> Bytes {
        let mut out = BytesMut::new();
        let text = self.allows_reason_string.then_some(self.what);
        match (self.version, self.is_accepted) {
            (Some(version), true) => reply::disconnect(&mut out, version, self.reason, text),
            (Some(version), false) => reply::refusal(&mut out, version, self.reason, text),
            (None, _) => {}
        }
        out.freeze()
    }
}
