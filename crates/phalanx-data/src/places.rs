//! On which workers the copies of a part are.

use std::collections::BTreeSet;

use phalanx_base::NodeId;
use serde::{Deserialize, Serialize};

use crate::stamp::Stamp;

/// Orders the places that one part has had. Greater ones replace smaller ones, wherever these meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct PlacesNumber {
    /// Above each that the keeper has seen.
    pub count: u64,
    /// For two keepers that act at one time.
    pub lot: u64,
}

/// The workers that have copies of a part.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Places {
    /// Which places these are.
    pub number: PlacesNumber,
    /// The workers that take each write.
    pub present: BTreeSet<NodeId>,
    /// Workers that take no write any more, and may still have something to give.
    pub former: BTreeSet<NodeId>,
}

impl Places {
    /// Everybody who may have something, those first that take writes.
    pub fn readers(&self) -> impl Iterator<Item = &NodeId> {
        self.present.iter().chain(&self.former)
    }

    /// The places after these.
    #[must_use]
    pub fn next(&self, lot: u64, present: BTreeSet<NodeId>, former: &BTreeSet<NodeId>) -> Self {
        let former = former.difference(&present).cloned().collect();
        Self { number: PlacesNumber { count: self.number.count.saturating_add(1), lot }, present, former }
    }
}

/// Whether a replica can be trusted to have every write that it acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReplicaState {
    /// The replica is new, its disk was emptied, or its index was rebuilt. It takes writes, but does not count for a read quorum.
    Filling,
    /// The replica was filled, but has not been compared with the others since its worker started. Its disk may have been rolled back.
    Restarted,
    /// The replica was filled, and has been compared with the others since its worker started.
    InSync,
}

/// What each order to a copy brings: so the newest places reach every worker that is asked for anything, also where the metadata
/// is late.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Orders {
    /// Where the copies are.
    pub places: Places,
    /// Up to here everything is dead: the set was removed then.
    pub floor: Stamp,
    /// How long entries are kept after their stamp, in milliseconds; `None`: until they are removed.
    pub keep_ms: Option<u64>,
}

impl Orders {
    /// Takes what is newer in others. Says whether anything was.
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
