//! The configuration of tables, their conflict rules and size limits.

use std::collections::BTreeMap;

use crate::Table;

/// The conflict resolution rule of a table: which record wins when several logs have one for the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Each key has a single writer: the node whose ID is at the start of the key's name
    /// ([`Key::belongs_to`](crate::Key::belongs_to)). No other node can write the key. If that node has
    /// restarted, the record from its newest generation wins. A record is dropped when its writer's log is
    /// dropped.
    Single,
    /// Any control node can write any key, and the last writer wins by [timestamp](crate::Stamp). A record
    /// remains after the node that wrote it is gone, because another control node takes the record over.
    LastWriter,
    /// The record with the greatest [`Order`](crate::Order) wins, and the later timestamp breaks ties. A
    /// record is dropped when the log of the node that wrote it is dropped.
    Greatest,
}

/// Size limits for metadata. They must be the same on all nodes, because a node rejects any log that exceeds
/// its limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of records in one log, including tombstones. The default of 262,144 lets one
    /// control node hold the locations of all workers of a large cluster.
    pub log_records_max: usize,
    /// The maximum size of one log in bytes. The default holds a thousand of the largest values, or a full
    /// log of the smallest.
    pub log_bytes_max: usize,
    /// The maximum total size of all logs in bytes.
    pub total_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { log_records_max: 262_144, log_bytes_max: 64 << 20, total_bytes_max: 512 << 20 }
    }
}

/// The metadata configuration, which must be the same on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataConfig {
    /// The tables and their conflict rules. Records of undeclared tables, such as those of a newer version,
    /// are stored and replicated but cannot be read.
    pub tables: BTreeMap<Table, Rule>,
    /// The size limits for logs.
    pub limits: Limits,
}
