//! The requests about sets that a control node answers, and their encoding. The first byte identifies the
//! format, and a released format never changes.

use bytes::Bytes;
use phalanx_base::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::KnownSet;
use crate::health::{OrphanedSet, SetHealth};
use crate::name::SetName;
use crate::policy::Policy;
use crate::shard::Part;
use crate::store::Size;

/// The format of [`SetQuestion`] and [`SetAnswer`].
const FORMAT: u8 = 1;

/// The format of [`SetRequest`] and [`SetReply`].
const REQUEST_FORMAT: u8 = 2;

/// A request to a control node about sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetQuestion {
    /// Lists up to [`SETS_MAX`] sets whose names sort after this one.
    List(Option<SetName>),
    /// Fetches a set's policy and shard configurations.
    Known(SetName),
    /// Creates a set, or changes an existing set's policy if `may_change` is set.
    Create {
        /// The name of the set.
        set: SetName,
        /// The replication policy for the set.
        policy: Policy,
        /// Whether the policy of an existing set may be changed.
        may_change: bool,
    },
    /// Removes a set with all its contents.
    Remove(SetName),
    /// Moves a set's replicas off a worker, or allows the worker again.
    Avoid {
        /// The name of the set.
        set: SetName,
        /// The worker that should no longer hold replicas of the data set, or that may hold them again.
        worker: NodeId,
        /// `true` to avoid the worker, `false` to allow it again.
        avoid: bool,
    },
    /// Fetches the status of a set's replicas.
    Status(SetName),
}

/// The maximum number of sets in one reply.
pub const SETS_MAX: usize = 100;

/// A control node's reply to a [`SetQuestion`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetAnswer {
    /// Sets with their policies, sorted by name.
    List(Vec<(SetName, Policy)>),
    /// The set's metadata; `None` if the set does not exist.
    Known(Option<KnownSet>),
    /// The change was persisted.
    Done,
    /// The request failed because the set does not exist.
    NoSet,
    /// The request was rejected for this reason.
    Refused(String),
    /// The status of each shard's replicas.
    Status(Vec<PartStatus>),
}

/// The status of one shard's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartStatus {
    /// The shard that the replicas belong to.
    pub part: Part,
    /// The status of each replica.
    pub copies: Vec<CopyStatus>,
}

/// The status of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// The worker that holds the replica.
    pub worker: NodeId,
    /// Whether the replica accepts writes.
    pub is_present: bool,
    /// The replica's size; `None` if the worker is unreachable.
    pub size: Option<Size>,
}

impl PartStatus {
    /// Returns the number of replicas that are in sync: they accept writes, and have the same checksum as the
    /// replica with the most entries.
    #[must_use]
    pub fn whole_copies(&self) -> usize {
        let sizes = || self.copies.iter().filter_map(|replica| Some((replica, replica.size?)));
        let fullest =
            sizes().max_by_key(|(_, size)| size.entries).map(|(_, size)| size.sum).unwrap_or_default();
        sizes().filter(|(replica, size)| replica.is_present && size.sum == fullest).count()
    }
}

/// A request about sets that control nodes understand from version 0.1.13 on. Add variants only at the end.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SetRequest {
    /// Reports the health of a set.
    Health(SetName),
    /// Lists the orphaned data sets: those that workers hold but the control nodes have no record of.
    Orphans,
    /// Adopts an orphaned data set, which workers hold but the control nodes have no record of, by recording
    /// it in the metadata.
    Adopt {
        /// The name of the orphaned set.
        set: SetName,
        /// Whether to adopt the data set even if workers or shards are missing, or if some workers hold a
        /// removed data set with the same name.
        force: bool,
    },
    /// Makes the unavailable shards of a data set available again, with the data that is left.
    AcceptLoss(SetName),
}

/// The reply to a [`SetRequest`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SetReply {
    /// The request failed, or has no result.
    Answer(SetAnswer),
    /// The health of the set.
    Health(SetHealth),
    /// The orphaned sets, in the order of their names, and the nodes that did not respond.
    Orphans(Vec<OrphanedSet>, Vec<NodeId>),
    /// The shards that a request to accept data loss has changed.
    Shards(Vec<Part>),
    /// The data set that only the workers knew and that is now recorded in the metadata, as they described
    /// it. `None` if the set did not need to be recorded.
    Adopted(Option<OrphanedSet>),
}

fn encode<T: Serialize>(format: u8, value: &T) -> Bytes {
    let encoded = postcard::serialize_with_flavor(value, vec![format]);
    encoded.expect("names, numbers and bytes always encode").into()
}

/// Decodes a message, or returns `None` if it has another format.
fn decode<T: DeserializeOwned>(format: u8, bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[format])?).ok()
}

impl SetQuestion {
    /// Serializes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(FORMAT, self)
    }

    /// Parses a request; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(FORMAT, bytes)
    }
}

impl SetAnswer {
    /// Serializes the reply.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(FORMAT, self)
    }

    /// Parses a reply; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(FORMAT, bytes)
    }
}

impl SetRequest {
    /// Serializes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(REQUEST_FORMAT, self)
    }

    /// Parses a request; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(REQUEST_FORMAT, bytes)
    }
}

impl SetReply {
    /// Serializes the reply.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(REQUEST_FORMAT, self)
    }

    /// Parses a reply; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(REQUEST_FORMAT, bytes)
    }
}
