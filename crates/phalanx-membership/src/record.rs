//! The roster record of one control node, as it is merged and stored.
//!
//! A record extends the [`RosterEntry`] that other layers see with the reason why a node is gone: it *left*,
//! was *evicted* after a failure, or was *removed*. An evicted node still counts towards majorities, because
//! it may be alive on the other side of a network partition. A node that left or was removed does not.
//!
//! The records of one node are totally ordered by version, then standing, then encoded bytes. Merging keeps
//! the greatest, so the roster converges for any order of arrival.

use std::cmp::Ordering;

use phalanx_base::{AddressList, Boot, Generation, NodeId, RosterEntry, RosterState};
use serde::{Deserialize, Serialize};

/// The maximum length of a zone name in bytes. The name is part of every roster record.
pub const ZONE_BYTES_MAX: usize = 64;
/// The maximum size of an encoded roster record in bytes: enough for sixteen typical addresses.
pub const RECORD_BYTES_MAX: usize = 2_048;
/// The maximum record version. No correct node reaches it, yet it is low enough that the sum of 256 versions
/// does not overflow.
pub(crate) const RECORD_VERSION_MAX: u64 = 1 << 53;

/// A node's lifecycle state. It is like [`RosterState`], but has a separate variant for each reason why a
/// node is `Gone`. When two states are merged, the variant that is declared later wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Standing {
    Joining,
    Active,
    Draining,
    /// The node was evicted, because a majority saw it down for `gone_after`.
    GivenUp,
    /// The record is a tombstone, because a majority saw the node down for `autoclean_after`. The node can
    /// rejoin by refuting the tombstone.
    Cleaned,
    /// The node left gracefully.
    Left,
    /// An operator removed the node. It can rejoin only after a restart.
    Removed,
}

impl Standing {
    pub(crate) fn state(self) -> RosterState {
        match self {
            Self::Joining => RosterState::Joining,
            Self::Active => RosterState::Active,
            Self::Draining => RosterState::Draining,
            Self::GivenUp | Self::Cleaned | Self::Left | Self::Removed => RosterState::Gone,
        }
    }

    pub(crate) fn is_gone(self) -> bool {
        self.state() == RosterState::Gone
    }

    /// Returns whether a node in this state no longer counts towards majorities. A node that was evicted for
    /// being down still counts, because it may be alive on the other side of a network partition.
    pub(crate) fn is_non_voting(self) -> bool {
        matches!(self, Self::Cleaned | Self::Left | Self::Removed)
    }

    /// Returns whether the record is only a tombstone that keeps the node out of the member list.
    pub(crate) fn is_tombstone(self) -> bool {
        matches!(self, Self::Cleaned | Self::Removed)
    }
}

/// The replicated roster record of one control node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) boot: Boot,
    pub(crate) standing: Standing,
    pub(crate) weight: u16,
    pub(crate) zone: String,
    pub(crate) addresses: AddressList,
    pub(crate) version: u64,
}

/// The error returned when a roster record is invalid. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The bytes do not decode as a roster record.
    #[error("cannot decode the roster record: it is malformed or has another wire version")]
    Malformed,
    /// The encoded record is larger than [`RECORD_BYTES_MAX`].
    #[error(
        "the roster record of {node} is {bytes} bytes long, but the limit is {RECORD_BYTES_MAX}; \
         advertise fewer addresses"
    )]
    TooLarge {
        /// The node that the record describes.
        node: NodeId,
        /// The size of the encoded record in bytes.
        bytes: usize,
    },
    /// The node's weight is out of range.
    #[error("the weight of {node} is {weight}, but must be between 1 and {}", RosterEntry::WEIGHT_MAX)]
    Weight {
        /// The node that the record describes.
        node: NodeId,
        /// The invalid weight.
        weight: u16,
    },
    /// The zone name is longer than [`ZONE_BYTES_MAX`].
    #[error("the zone name of {node} is {bytes} bytes long, but the limit is {ZONE_BYTES_MAX}")]
    Zone {
        /// The node that the record describes.
        node: NodeId,
        /// The length of the zone name in bytes.
        bytes: usize,
    },
    /// The record's version is higher than any correct node can reach.
    #[error("version {version} in the roster record of {node} is out of range")]
    Version {
        /// The node that the record describes.
        node: NodeId,
        /// The invalid record version.
        version: u64,
    },
}

impl Record {
    pub(crate) fn node(&self) -> &NodeId {
        &self.boot.node
    }

    pub(crate) fn generation(&self) -> Generation {
        self.boot.generation
    }

    /// Returns whether this record wins a merge with `known`. This is a total order on the records of one
    /// node.
    pub(crate) fn supersedes(&self, known: &Record) -> bool {
        let order = (self.version, self.standing).cmp(&(known.version, known.standing));
        let order = order
            .then_with(|| if self == known { Ordering::Equal } else { self.encode().cmp(&known.encode()) });
        order == Ordering::Greater
    }

    /// Returns the record's canonical encoding.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("postcard can encode every field of a record")
    }

    /// Decodes and validates a record. Trailing bytes are an error.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let (record, rest) = postcard::take_from_bytes::<Self>(bytes).map_err(|_| RecordError::Malformed)?;
        if !rest.is_empty() {
            return Err(RecordError::Malformed);
        }
        record.check()?;
        Ok(record)
    }

    /// Checks the limits that the field types do not enforce. A record that passes can be merged, stored and
    /// forwarded.
    pub(crate) fn check(&self) -> Result<(), RecordError> {
        let node = || self.node().clone();
        if !(1..=RosterEntry::WEIGHT_MAX).contains(&self.weight) {
            return Err(RecordError::Weight { node: node(), weight: self.weight });
        }
        if self.zone.len() > ZONE_BYTES_MAX {
            return Err(RecordError::Zone { node: node(), bytes: self.zone.len() });
        }
        if self.version > RECORD_VERSION_MAX {
            return Err(RecordError::Version { node: node(), version: self.version });
        }
        let bytes = self.encode().len();
        if bytes > RECORD_BYTES_MAX {
            return Err(RecordError::TooLarge { node: node(), bytes });
        }
        Ok(())
    }

    /// Converts the record to the public [`RosterEntry`].
    pub(crate) fn entry(&self) -> RosterEntry {
        RosterEntry {
            node: self.boot.node.clone(),
            generation: self.boot.generation,
            state: self.standing.state(),
            weight: self.weight,
            zone: self.zone.clone(),
            addresses: self.addresses.clone(),
            version: self.version,
        }
    }
}
