//! Replica sets: the workers that hold the replicas of a shard.

use std::collections::BTreeSet;

use phalanx_base::NodeId;
use serde::{Deserialize, Serialize};

use crate::timestamp::Stamp;

/// The version number of a shard's replica set. A replica set with a higher number replaces one with a lower
/// number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct PlacesNumber {
    /// The version counter of a replica set. A new replica set gets a higher value than any that the repair
    /// coordinator has seen.
    pub count: u64,
    /// A random number that breaks the tie if two repair coordinators change a replica set at the same time.
    pub lot: u64,
}

/// A replica set: the workers that hold replicas of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Places {
    /// The version number of this replica set.
    pub number: PlacesNumber,
    /// The current members: the workers that receive every write.
    pub present: BTreeSet<NodeId>,
    /// The former members: workers that no longer accept writes, but may still have data to pass on.
    pub former: BTreeSet<NodeId>,
}

impl Places {
    /// Returns all workers that may hold data of the shard, the current members first.
    pub fn readers(&self) -> impl Iterator<Item = &NodeId> {
        self.present.iter().chain(&self.former)
    }

    /// Returns the successor of this replica set, with the given members and random tiebreaker.
    #[must_use]
    pub fn next(&self, tiebreak: u64, present: BTreeSet<NodeId>, former: &BTreeSet<NodeId>) -> Self {
        let former = former.difference(&present).cloned().collect();
        Self {
            number: PlacesNumber { count: self.number.count.saturating_add(1), lot: tiebreak },
            present,
            former,
        }
    }
}

/// Whether a replica can be trusted to have every write that it acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReplicaState {
    /// The replica is new, its disk was emptied, or its index was rebuilt. It accepts writes, but does not
    /// count for a read quorum.
    Filling,
    /// The replica had received all its data, but has not been compared with the other replicas since its
    /// worker started. Its disk may have been rolled back in the meantime.
    Restarted,
    /// The replica was filled, and has been compared with the others since its worker started.
    InSync,
}

/// A shard's configuration: its replica set, its retention period, and the time at which its data set was
/// last removed (`floor`). Writes and repair requests carry this configuration, so workers learn the newest
/// replica set even if the cluster metadata lags.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Orders {
    /// The shard's replica set.
    pub places: Places,
    /// The time at which the set was last removed. Entries up to this timestamp are discarded.
    pub floor: Stamp,
    /// How long entries are kept after their timestamp, in milliseconds; `None` keeps them until they are
    /// removed.
    pub keep_ms: Option<u64>,
}

impl Orders {
    /// Updates this shard configuration with the parts of `other` that are newer. Returns whether anything
    /// changed.
    pub fn learn(&mut self, other: &Self) -> bool {
        let before = self.clone();
        if other.places.number > self.places.number {
            self.places = other.places.clone();
        }
        if other.places.number >= self.places.number {
            self.keep_ms = other.keep_ms;
        }
        self.floor = self.floor.max(other.floor);
        *self != before
    }
}
