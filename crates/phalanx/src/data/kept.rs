//! The latest statistics of the sets that this control node coordinates, for metrics and warnings.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx_data::{SetName, Tally};

/// The statistics that the repair driver updates and the metrics read.
#[derive(Default)]
pub(crate) struct KeptSets(Mutex<Kept>);

/// A snapshot of the statistics of the sets that this node coordinates.
#[derive(Debug, Clone, Default)]
pub(crate) struct Kept {
    /// The counts for each set at the last poll.
    pub(crate) sets: BTreeMap<SetName, Tally>,
    /// The number of entries copied between replicas since the node started.
    pub(crate) repaired: u64,
}

impl KeptSets {
    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn read(&self) -> Kept {
        self.lock().clone()
    }

    /// Records that `entries` entries were copied between replicas.
    pub(super) fn handle_given(&self, entries: u64) {
        self.lock().repaired += entries;
    }

    /// Replaces the statistics of all sets. Logs a warning when a set starts to have unavailable shards or to
    /// lack capacity for its replicas.
    pub(super) fn handle_seen(&self, sets: BTreeMap<SetName, Tally>) {
        let mut kept = self.lock();
        for (set, tally) in &sets {
            let was_available = kept.sets.get(set).is_none_or(|before| before.shards_unavailable == 0);
            if tally.shards_unavailable > 0 && was_available {
                let shards = tally.shards_unavailable;
                tracing::warn!(%set, shards, "shards are unavailable: too many of their replicas are unreachable or filling");
            }
            let parts = tally.parts_without_room;
            let has_room = |before: &Tally| before.parts_without_room == 0;
            // A set that is seen for the first time may have no replicas yet.
            if parts > 0 && kept.sets.get(set).is_some_and(has_room) {
                tracing::warn!(
                    %set,
                    parts,
                    "no worker has capacity for all replicas of some shards; add a worker that stores \
                     data, or raise bytes-max on one"
                );
            }
        }
        kept.sets = sets;
    }
}
