//! Records, their timestamps, and the comparison that resolves conflicts between them.

use std::cmp::Ordering;

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use serde::{Deserialize, Serialize};

use crate::Key;
use crate::config::Rule;

/// The timestamp of a write: a hybrid logical clock reading (Kulkarni et al., 2014) and the writing node. A
/// record that is copied to another log keeps its timestamp, so readers see no change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// Milliseconds since the Unix epoch by the writer's clock, or later if the writer had seen a later
    /// timestamp.
    pub unix_ms: u64,
    /// A logical counter that orders writes within the same millisecond.
    pub counter: u32,
    /// The node that originally wrote the record.
    pub writer: NodeId,
}

/// The value that decides which record wins in a [`Rule::Greatest`] table. The two numbers are compared
/// lexicographically. In the record of a worker's location, they are the worker's generation and the fencing
/// token of its current owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Order(pub u64, pub u64);

/// The content of a record. If two conflicting records are otherwise equal, the one whose content sorts
/// higher wins, so that every node picks the same one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Content {
    /// The key's value.
    Value(Bytes),
    /// A tombstone: the key was removed. It wins over older records in any log.
    Removed,
    /// This log has withdrawn its record for the key, because a record in another log won long ago. A vacant
    /// record never wins a conflict.
    Vacant,
}

/// One log's record for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) timestamp: Stamp,
    pub(crate) order: Order,
    pub(crate) content: Content,
}

/// The approximate memory use of a record beyond its names and value, including the log's indexes.
const RECORD_OVERHEAD_BYTES: usize = 128;

impl Record {
    /// Returns the record's approximate memory use, which exceeds its size on the wire.
    pub(crate) fn bytes(&self, key: &Key) -> usize {
        let value = if let Content::Value(value) = &self.content { value.len() } else { 0 };
        RECORD_OVERHEAD_BYTES + key.bytes() + self.timestamp.writer.as_str().len() + value
    }

    pub(crate) fn is_vacant(&self) -> bool {
        self.content == Content::Vacant
    }

    /// Returns whether the record holds no value, because it is a tombstone or is vacant (withdrawn). Such a
    /// record is discarded once the log's watermark passes its version.
    pub(crate) fn is_dead(&self) -> bool {
        !matches!(self.content, Content::Value(_))
    }

    /// Compares two records of the same key by the table's `rule`. The greater one wins, and copies of the
    /// same record are equal.
    pub(crate) fn compare(&self, log: &Boot, other: &Self, others_log: &Boot, rule: Rule) -> Ordering {
        let first = match rule {
            Rule::Single => log.generation.cmp(&others_log.generation),
            Rule::LastWriter => Ordering::Equal,
            Rule::Greatest => self.order.cmp(&other.order),
        };
        first
            .then_with(|| self.timestamp.cmp(&other.timestamp))
            .then_with(|| self.content.cmp(&other.content))
    }
}
