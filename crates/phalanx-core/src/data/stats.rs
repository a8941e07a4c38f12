//! The latest statistics of the sets that this control node coordinates, for metrics and warnings.

use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;
use phalanx_data::{SetName, Tally};

use crate::log;

/// The statistics that the repair driver updates and the metrics read.
#[derive(Default)]
pub(crate) struct SharedRepairStats(Mutex<RepairStats>);

/// A snapshot of the statistics of the sets that this node coordinates.
#[derive(Debug, Clone, Default)]
pub(crate) struct RepairStats {
    /// The replication statistics of each data set, as of the last poll of the workers.
    pub(crate) sets: SortedMap<SetName, Tally>,
    /// The number of entries that repair has copied between replicas since the node started.
    pub(crate) repaired: u64,
}

impl SharedRepairStats {
    fn lock(&self) -> MutexGuard<'_, RepairStats> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn read(&self) -> RepairStats {
        self.lock().clone()
    }

    /// Records that `entries` entries were copied between replicas.
    pub(super) fn add_repaired(&self, entries: u64) {
        self.lock().repaired += entries;
    }

    /// Replaces the statistics of all sets. Logs a warning when a set starts to have unavailable shards or to
    /// lack capacity for its replicas.
    pub(super) fn update(&self, sets: SortedMap<SetName, Tally>) {
        let mut stats = self.lock();
        for (set, tally) in &sets {
            let was_available = stats.sets.get(set).is_none_or(|before| before.shards_unavailable == 0);
            if tally.shards_unavailable > 0 && was_available {
                let shards = tally.shards_unavailable;
                log::warn!(%set, shards, "shards are unavailable: too many of their replicas are unreachable or filling");
            }
            let shards_without_capacity = tally.parts_without_room;
            let had_capacity = |before: &Tally| before.parts_without_room == 0;
            // A set that is seen for the first time may have no replicas yet.
            if shards_without_capacity > 0 && stats.sets.get(set).is_some_and(had_capacity) {
                log::warn!(
                    %set,
                    shards_without_capacity,
                    "no worker has capacity for all replicas of some shards; add a worker that stores \
                     data, or raise bytes-max on one"
                );
            }
        }
        stats.sets = sets;
    }
}
