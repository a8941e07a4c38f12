//! The wire format of metadata messages: digests and log deltas.
//!
//! A delta contains all surviving records in a range of versions of one log, so any version that it lacks was
//! overwritten or discarded. Duplicated, late and lost deltas do no harm, because the next range starts where
//! the last applied one ended.

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use serde::{Deserialize, Serialize};

use crate::Key;
use crate::record::{Content, Order, Record, Stamp};

/// The maximum size of a metadata message in bytes. A message of this size fits three values of the maximum
/// size, and crosses a slow link in a second or two.
pub const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a value in bytes. Larger data belongs on the bulk lane.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of metadata logs that a node holds. It allows for 128 control nodes, each with its
/// current log and a few logs from earlier runs whose records are still being taken over.
pub const LOGS_MAX: usize = 512;
/// The maximum log version. No log reaches it, and adding to it cannot overflow.
pub(crate) const VERSION_MAX: u64 = 1 << 60;
/// The wire version, which is the first byte of every message.
const WIRE_VERSION: u8 = 1;
/// The maximum encoded size of a record's integers and length prefixes.
const RECORD_WIRE_OVERHEAD_BYTES: usize = 72;
/// The maximum encoded size of a delta without its records.
const DELTA_OVERHEAD_BYTES: usize = NodeId::LENGTH_MAX + 64;
/// The space for deltas in one message.
pub(crate) const PAYLOAD_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 64;

const _: () = assert!(
    DELTA_OVERHEAD_BYTES
        + RECORD_WIRE_OVERHEAD_BYTES
        + crate::Table::BYTES_MAX
        + Key::NAME_BYTES_MAX
        + NodeId::LENGTH_MAX
        + VALUE_BYTES_MAX
        < PAYLOAD_BYTES_MAX,
    "any record must fit into a message"
);
const _: () = assert!(
    2 * LOGS_MAX * (NodeId::LENGTH_MAX + 32) < PAYLOAD_BYTES_MAX,
    "a digest of all logs must fit into a message"
);

/// A metadata message between two control nodes. [`Message::encode`] and [`Message::decode`] convert it to
/// and from bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message(pub(crate) Body);

/// The content of a message. Add new variants only at the end, to keep the wire format compatible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Body {
    /// A summary of the log versions that the sender has. The receiver responds with the versions that the
    /// sender lacks.
    Digest(Digest),
    /// The response to a peer's digest (its summary of what it has). It holds the log changes that the peer
    /// lacks.
    Answer {
        deltas: Vec<Delta>,
        /// Whether more deltas remain, which the peer gets by pulling again.
        more: bool,
    },
    /// The sender's own recent writes to its metadata log, which it sends without being asked.
    Push(Delta),
}

/// A summary of a node's state: its version vector and tombstone coverage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) positions: Vec<Position>,
    /// The logs that the sender has recently rejected, and does not want to receive.
    pub(crate) declined: Vec<Boot>,
    pub(crate) coverage: Coverage,
    /// Whether the receiver should also pull the versions that it lacks.
    pub(crate) push_pull: bool,
}

/// A node's position in one log: an entry of its version vector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The node that wrote the log, with its generation.
    pub origin: Boot,
    /// The log version up to which the node has every record that has not since been overwritten or removed.
    pub known: u64,
    /// During a resync, the deltas received so far are accurate up to the version `known + ahead`. Outside a
    /// resync, this is 0.
    pub ahead: u64,
}

/// The period for which a node is known to have received every tombstone (deletion marker).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub(crate) since_unix_ms: u64,
    pub(crate) until_unix_ms: u64,
}

/// A delta of one log: all surviving records with versions in `from + 1..=to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delta {
    pub(crate) origin: Boot,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The latest version of the log that the sender has. Each record in the delta is the newest one for its
    /// key as of this version.
    pub(crate) head: u64,
    /// The version up to which tombstones may have been discarded.
    pub(crate) watermark: u64,
    /// The records, in version order.
    pub(crate) records: Vec<WireRecord>,
}

/// The wire form of one record of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireRecord {
    pub(crate) version: u64,
    pub(crate) key: Key,
    unix_ms: u64,
    counter: u32,
    /// The node that wrote the record, or `None` in the usual case that it is the node that the log belongs
    /// to.
    writer: Option<NodeId>,
    order: Option<Order>,
    content: Content,
}

/// The error returned when bytes are not a valid [`Message`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message is larger than [`MESSAGE_BYTES_MAX`].
    #[error("a metadata message of {bytes} bytes exceeds the limit of {MESSAGE_BYTES_MAX}")]
    TooLarge {
        /// The size of the message in bytes.
        bytes: usize,
    },
    /// The message is empty, or has an unknown wire version.
    #[error("a metadata message has an unknown wire version; upgrade the older of the two nodes")]
    Version,
    /// The message cannot be decoded, or is inconsistent.
    #[error("a metadata message is malformed")]
    Malformed,
}

impl Message {
    /// Encodes the message into at most [`MESSAGE_BYTES_MAX`] bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes = postcard::serialize_with_flavor(self, vec![WIRE_VERSION]);
        bytes.expect("postcard can encode every field of a message").into()
    }

    /// Decodes and validates a message. It allocates at most a small multiple of the input size.
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the bytes are too long, have an unknown wire version or are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(DecodeError::TooLarge { bytes: bytes.len() });
        }
        let Some((&WIRE_VERSION, body)) = bytes.split_first() else {
            return Err(DecodeError::Version);
        };
        match postcard::take_from_bytes::<Self>(body) {
            Ok((message, [])) if message.is_valid() => Ok(message),
            _ => Err(DecodeError::Malformed),
        }
    }

    fn is_valid(&self) -> bool {
        match &self.0 {
            Body::Digest(digest) => digest.is_valid(),
            Body::Answer { deltas, .. } => deltas.len() <= LOGS_MAX && deltas.iter().all(Delta::is_valid),
            Body::Push(delta) => delta.is_valid(),
        }
    }
}

impl Digest {
    fn is_valid(&self) -> bool {
        let sane = |position: &Position| position.known <= VERSION_MAX && position.ahead <= VERSION_MAX;
        self.positions.len() <= LOGS_MAX
            && self.declined.len() <= LOGS_MAX
            && self.positions.iter().all(sane)
            && self.positions.is_sorted_by(|a, b| a.origin < b.origin)
    }
}

impl Delta {
    fn is_valid(&self) -> bool {
        let inside = |record: &WireRecord| {
            self.from < record.version && record.version <= self.to && record.is_valid()
        };
        self.from < self.to
            && self.to <= self.head
            && self.head <= VERSION_MAX
            && self.watermark <= self.head
            && self.records.iter().all(inside)
            && self.records.is_sorted_by(|a, b| a.version < b.version)
    }

    /// Returns the maximum encoded size of a delta without its records.
    pub(crate) const fn bytes_empty() -> usize {
        DELTA_OVERHEAD_BYTES
    }
}

impl WireRecord {
    pub(crate) fn new(version: u64, key: &Key, record: &Record, origin: &Boot) -> Self {
        let Record { timestamp, order, content } = record;
        Self {
            version,
            key: key.clone(),
            unix_ms: timestamp.unix_ms,
            counter: timestamp.counter,
            writer: (timestamp.writer != origin.node).then(|| timestamp.writer.clone()),
            order: (*order != Order::default()).then_some(*order),
            content: content.clone(),
        }
    }

    pub(crate) fn record(&self, origin: &Boot) -> Record {
        let writer = self.writer.as_ref().unwrap_or(&origin.node).clone();
        let timestamp = Stamp { unix_ms: self.unix_ms, counter: self.counter, writer };
        Record { timestamp, order: self.order.unwrap_or_default(), content: self.content.clone() }
    }

    /// Returns the maximum encoded size of a record.
    pub(crate) fn bytes_max(key: &Key, record: &Record) -> usize {
        let value = if let Content::Value(value) = &record.content { value.len() } else { 0 };
        RECORD_WIRE_OVERHEAD_BYTES + key.bytes() + record.timestamp.writer.as_str().len() + value
    }

    fn is_valid(&self) -> bool {
        !matches!(&self.content, Content::Value(value) if value.len() > VALUE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests;
