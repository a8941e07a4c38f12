//! How the sets are that this control node keeps, as it has seen them last.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx_data::{SetName, Tally};

/// The sets that a control node keeps.
#[derive(Default)]
pub(crate) struct KeptSets(Mutex<Kept>);

/// What is known of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Kept {
    /// Each set.
    pub(crate) sets: BTreeMap<SetName, Tally>,
    /// How many entries copies have got from other ones since the start of the node.
    pub(crate) repaired: u64,
}

impl KeptSets {
    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn read(&self) -> Kept {
        self.lock().clone()
    }

    /// One copy has given another one so many entries.
    pub(super) fn handle_given(&self, entries: u64) {
        self.lock().repaired += entries;
    }

    /// Takes what was seen in the place of what was there, and warns once of each set whose copies have no place.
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
            // A set that is new here has no copies yet.
            if parts > 0 && kept.sets.get(set).is_some_and(has_room) {
                tracing::warn!(
                    %set,
                    parts,
                    "no worker has room for all copies of these parts: start another worker with data, or raise its bytes-max"
                );
            }
        }
        kept.sets = sets;
    }
}
