//! Errors for local writes and for messages from other nodes.

use phalanx_base::{Boot, NodeId};

use crate::clock::STAMP_AHEAD_MS_MAX;
use crate::wire::{LOGS_MAX, VALUE_BYTES_MAX};
use crate::{Key, Table};

/// The error returned when a metadata write is rejected. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The table is not in [`MetadataConfig::tables`](crate::MetadataConfig::tables).
    #[error("unknown table {table}; declare it with its rule in the configuration of every node")]
    UnknownTable {
        /// The undeclared table.
        table: Table,
    },
    /// The write has no order but the table's rule is [`Rule::Greatest`](crate::Rule::Greatest), or the
    /// reverse.
    #[error("the rule of table {table} {}", if *.needs_order { "requires an order; use set_ordered or remove_ordered" } else { "takes no order; use set or remove" })]
    WrongRule {
        /// The table that was written to.
        table: Table,
        /// `true` if writes to the table must specify an `Order` value, and `false` if they must not.
        needs_order: bool,
    },
    /// The table's rule is [`Rule::Single`](crate::Rule::Single), and the key belongs to another node.
    #[error("cannot write {key}: its name must begin with this node's ID")]
    NotOwnKey {
        /// The key that belongs to another node.
        key: Key,
    },
    /// The value is larger than [`VALUE_BYTES_MAX`].
    #[error(
        "a value of {bytes} bytes exceeds the limit of {VALUE_BYTES_MAX}; store it elsewhere and write \
         a reference to it"
    )]
    ValueTooLarge {
        /// The size of the value in bytes.
        bytes: usize,
    },
    /// This node's log, or the total size of all logs, has reached its limit.
    #[error("this node's metadata log is full; remove unused keys, or raise the limits on every node")]
    Full,
    /// Another node wrote the current value with a timestamp far ahead of this node's clock.
    #[error(
        "another node wrote the current value with a timestamp far ahead of this node's clock; set the \
         clocks correctly, and that node will fix the timestamp"
    )]
    ClockBehind,
    /// The write is stale: the key's current record has a higher `Order`, the rank that decides between
    /// conflicting writes.
    #[error("the write to {key} is stale: the current record has a greater order")]
    Outranked {
        /// The key that was written to.
        key: Key,
    },
}

/// The reason why a message, or one log's delta in it, was rejected. The rest of the message was applied. The
/// link is still usable, so the caller should log the error and continue.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The sender is not in the roster, or not yet. The entire message was rejected.
    #[error("ignoring metadata from {from} until that node is in the roster")]
    Stranger {
        /// The sender of the message.
        from: NodeId,
    },
    /// The node that wrote a received log is not in the roster, or is listed there with a different
    /// generation.
    #[error("ignoring the log of {origin}, relayed by {from}, until that node is in the roster")]
    UnknownOrigin {
        /// The sender of the message.
        from: NodeId,
        /// The node that wrote the log, with its generation.
        origin: Boot,
    },
    /// The sender pushed changes that claim to belong to another node's log.
    #[error("{from} pushed a write as if it were {origin}; {from} is faulty or hostile")]
    NotItsLog {
        /// The sender of the message.
        from: NodeId,
        /// The node and generation whose log the pushed delta claims to belong to.
        origin: Boot,
    },
    /// A log has a [`Rule::Single`](crate::Rule::Single) record whose key belongs to another node.
    #[error(
        "the log of {origin} contains {key}, which belongs to another node; {origin} or the node that \
         relayed it is faulty or hostile"
    )]
    NotItsKey {
        /// The node that wrote the log, with its generation.
        origin: Boot,
        /// The key that belongs to another node.
        key: Key,
    },
    /// A log has a record whose timestamp is more than [`STAMP_AHEAD_MS_MAX`] in the future.
    #[error(
        "the log of {origin} is {ahead_ms} ms ahead of this node's wall clock, and the limit is \
         {STAMP_AHEAD_MS_MAX} ms; set the clocks correctly, and the node that was wrong will fix its \
         timestamps"
    )]
    FutureStamp {
        /// The node that wrote the log, with its generation.
        origin: Boot,
        /// How far the timestamp is in the future, in milliseconds.
        ahead_ms: u64,
    },
    /// A log would exceed this node's [`Limits`](crate::Limits).
    #[error(
        "the log of {origin} exceeds this node's limits; use the same limits on all nodes, and remove \
         unused keys"
    )]
    TooLarge {
        /// The node that wrote the log, with its generation.
        origin: Boot,
    },
    /// This node already holds [`LOGS_MAX`] logs.
    #[error(
        "cannot add the log of {origin} beyond the limit of {LOGS_MAX} logs: there are too many nodes, \
         or some keep restarting"
    )]
    TooManyLogs {
        /// The node that wrote the log, with its generation.
        origin: Boot,
    },
}
