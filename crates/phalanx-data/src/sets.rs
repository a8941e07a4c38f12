//! What is asked of a control node about sets, as bytes. A released form never changes: the first byte says which one it is.

use bytes::Bytes;
use phalanx_base::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::KnownSet;
use crate::depot::Size;
use crate::health::{OrphanedSet, SetHealth};
use crate::name::SetName;
use crate::part::Part;
use crate::policy::Policy;

/// The format of [`SetQuestion`] and [`SetAnswer`].
const FORM: u8 = 1;

/// The format of [`SetRequest`] and [`SetReply`].
const REQUEST_FORM: u8 = 2;

/// A question about sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetQuestion {
    /// Which sets are there? Those after this name, [`SETS_MAX`] at most.
    List(Option<SetName>),
    /// What is known of a set?
    Known(SetName),
    /// Make a set, or change its policy where that is allowed.
    Create {
        /// Its name.
        set: SetName,
        /// What is asked for.
        policy: Policy,
        /// Whether one that is there may be changed.
        may_change: bool,
    },
    /// Remove a set with all that is in it.
    Remove(SetName),
    /// Keep a set on a worker no longer, or allow it again.
    Avoid {
        /// The set.
        set: SetName,
        /// The worker.
        worker: NodeId,
        /// Whether it is to be avoided.
        avoid: bool,
    },
    /// How are the copies of a set?
    Status(SetName),
}

/// How many sets one answer has.
pub const SETS_MAX: usize = 100;

/// The answer of a control node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetAnswer {
    /// Sets in the order of their names.
    List(Vec<(SetName, Policy)>),
    /// What is known; `None` where there is no such set.
    Known(Option<KnownSet>),
    /// It is written down.
    Done,
    /// It is not: there is no such set.
    NoSet,
    /// It is not, for this reason.
    Refused(String),
    /// How the copies are.
    Status(Vec<PartStatus>),
}

/// How one part of a set is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartStatus {
    /// Which part.
    pub part: Part,
    /// Its copies.
    pub copies: Vec<CopyStatus>,
}

/// How one copy is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// Its worker.
    pub worker: NodeId,
    /// Whether it takes writes.
    pub is_present: bool,
    /// What it comes to; `None` where the worker does not answer.
    pub size: Option<Size>,
}

impl PartStatus {
    /// How many copies take writes and have all that any copy has.
    #[must_use]
    pub fn whole_copies(&self) -> usize {
        let sizes = || self.copies.iter().filter_map(|copy| Some((copy, copy.size?)));
        let fullest =
            sizes().max_by_key(|(_, size)| size.entries).map(|(_, size)| size.sum).unwrap_or_default();
        sizes().filter(|(copy, size)| copy.is_present && size.sum == fullest).count()
    }
}

/// A request about sets that control nodes understand from version 0.1.13 on. Add variants only at the end.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SetRequest {
    /// Reports the health of a set.
    Health(SetName),
    /// Lists the sets that only workers know.
    Orphans,
    /// Records an orphaned set in the metadata.
    Adopt {
        /// The set.
        set: SetName,
        /// Whether to adopt the set although workers or shards are missing, or workers hold a removed set of its name.
        force: bool,
    },
    /// Makes the unavailable shards of a set available with the data that is left.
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
    /// The orphaned sets, in the order of their names.
    Orphans(Vec<OrphanedSet>),
    /// The shards that were changed.
    Shards(Vec<Part>),
    /// The set as the workers described it; `None` if it needed no adoption.
    Adopted(Option<OrphanedSet>),
}

fn encode<T: Serialize>(form: u8, value: &T) -> Bytes {
    let encoded = postcard::to_extend(value, vec![form]);
    encoded.expect("names, numbers and bytes always encode").into()
}

/// Returns `None` for a message of another format.
fn decode<T: DeserializeOwned>(form: u8, bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[form])?).ok()
}

impl SetQuestion {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(FORM, self)
    }

    /// A question from its bytes; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(FORM, bytes)
    }
}

impl SetAnswer {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(FORM, self)
    }

    /// An answer from its bytes; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(FORM, bytes)
    }
}

impl SetRequest {
    /// Serializes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(REQUEST_FORM, self)
    }

    /// Parses a request; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(REQUEST_FORM, bytes)
    }
}

impl SetReply {
    /// Serializes the reply.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(REQUEST_FORM, self)
    }

    /// Parses a reply; `None` for one of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(REQUEST_FORM, bytes)
    }
}
