//! The replication policy of a set: how many replicas, where, and for how long.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_placement::{LabelPath, Metric, Selector};
use serde::{Deserialize, Serialize};

use crate::timestamp::Stamp;

/// The replication policy of a set. It is stored in the metadata of all control nodes, so its format is
/// fixed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Policy {
    /// The number of replicas of each shard, from 1 to [`COPIES_MAX`](Self::COPIES_MAX).
    pub copies: u8,
    /// The label over whose values a shard's replicas are spread, such as `zone`.
    pub spread: Option<LabelPath>,
    /// The metric by which workers are ranked for new replicas, the least loaded first.
    pub rank: Metric,
    /// The selector that workers must match to store the set.
    pub selector: Selector,
    /// How long an object is kept after it was written, in milliseconds; `None` keeps it until it is removed.
    pub keep_ms: Option<u64>,
    /// How long a worker may be unreachable before its replicas are rebuilt on other workers, in
    /// milliseconds.
    pub replace_after_ms: u64,
    /// The workers that must no longer store the set.
    pub avoided: BTreeSet<NodeId>,
    /// The time at which the data set was last removed. Entries with a timestamp up to this time are
    /// discarded.
    pub floor: Stamp,
    /// Whether the set was removed and has not been created again.
    pub is_removed: bool,
}

/// The reason why a replication policy is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PolicyError {
    /// The replica count is out of range.
    #[error("invalid replica count {copies}: must be 1 to {}", Policy::COPIES_MAX)]
    Copies {
        /// The requested number of replicas.
        copies: u8,
    },
    /// The encoded policy is too large for the metadata.
    #[error(
        "the set's policy takes {bytes} bytes, but the limit is {}: shorten its selector or avoid fewer \
         workers",
        Policy::BYTES_MAX
    )]
    Length {
        /// The size of the encoded policy in bytes.
        bytes: usize,
    },
}

impl Policy {
    /// The maximum number of replicas of a shard.
    pub const COPIES_MAX: u8 = 7;
    /// The maximum size of an encoded policy in bytes. A set's whole metadata record must fit into 64 KiB.
    pub const BYTES_MAX: usize = 48 << 10;
    /// The default time for which a worker may be unreachable before it is replaced.
    pub const REPLACE_AFTER: Duration = Duration::from_secs(5 * 60);

    /// Creates a policy with this many replicas, on any workers that have a replica store.
    #[must_use]
    pub fn new(replicas: u8) -> Self {
        Self {
            copies: replicas,
            spread: None,
            rank: Metric::Disk,
            selector: Selector::default(),
            keep_ms: None,
            replace_after_ms: u64::try_from(Self::REPLACE_AFTER.as_millis()).unwrap_or(u64::MAX),
            avoided: BTreeSet::new(),
            floor: Stamp::ZERO,
            is_removed: false,
        }
    }

    /// Returns the write quorum: the number of workers that must have a write on disk before it is
    /// acknowledged.
    #[must_use]
    pub fn needed(&self) -> usize {
        usize::from(self.copies.clamp(1, 2))
    }

    /// Validates the policy.
    ///
    /// # Errors
    /// [`PolicyError`] if the replica count is out of range or the policy is too large.
    pub fn check(&self) -> Result<(), PolicyError> {
        if !(1..=Self::COPIES_MAX).contains(&self.copies) {
            return Err(PolicyError::Copies { copies: self.copies });
        }
        match postcard::to_vec(self).map_or(usize::MAX, |bytes| bytes.len()) {
            bytes if bytes > Self::BYTES_MAX => Err(PolicyError::Length { bytes }),
            _ => Ok(()),
        }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self::new(3)
    }
}
