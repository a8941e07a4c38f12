//! A hash map keyed by call ID.
//!
//! Each call is inserted into and looked up in about six tables. An ordered map would take a quarter of a
//! worker's time for a small request, so these tables are unordered. Methods that return several entries sort
//! them by ID, which keeps runs deterministic.

#![expect(
    clippy::disallowed_types,
    reason = "the map is never iterated externally: entries are returned sorted"
)]

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use phalanx_base::sorted::SharedSort;

use crate::wire::CallId;

/// The largest capacity that a map of calls keeps once it is empty. This is enough for a few dozen regular
/// callers. Without the cap, each of the thousands of maps would keep the memory from its largest burst of
/// calls.
const RETAINED_CAPACITY_MAX: usize = 128;

/// A hash map from call IDs to values, with deterministic iteration order.
#[derive(Debug)]
pub(crate) struct CallMap<V>(HashMap<CallId, V, BuildHasherDefault<NumberHasher>>);

impl<V> Default for CallMap<V> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<V> CallMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, id: &CallId) -> bool {
        self.0.contains_key(id)
    }

    pub(crate) fn get(&self, id: &CallId) -> Option<&V> {
        self.0.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: &CallId) -> Option<&mut V> {
        self.0.get_mut(id)
    }

    /// Inserts a value and returns the previous one for `id`, if any.
    pub(crate) fn insert(&mut self, id: CallId, value: V) -> Option<V> {
        self.0.insert(id, value)
    }

    pub(crate) fn remove(&mut self, id: &CallId) -> Option<V> {
        let value = self.0.remove(id);
        if self.0.is_empty() && self.0.capacity() > RETAINED_CAPACITY_MAX {
            self.0 = HashMap::default();
        }
        value
    }

    /// Returns the sorted IDs of the entries whose value satisfies the predicate.
    pub(crate) fn ids_where(&self, mut predicate: impl FnMut(&V) -> bool) -> Vec<CallId> {
        let mut ids: Vec<CallId> =
            self.0.iter().filter(|(_, value)| predicate(value)).map(|(id, _)| id.clone()).collect();
        ids.shared_sort();
        ids
    }

    /// Removes and returns all entries, sorted by ID.
    pub(crate) fn take(&mut self) -> Vec<(CallId, V)> {
        let mut entries: Vec<(CallId, V)> = std::mem::take(&mut self.0).into_iter().collect();
        entries.shared_sort_by(|(a, _), (b, _)| a.cmp(b));
        entries
    }
}

/// A fast hasher for call sequence numbers. Control nodes assign them sequentially and are trusted not to
/// provoke collisions.
#[derive(Default)]
pub(crate) struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // Multiplying by the golden ratio spreads consecutive numbers over the whole range (Knuth, volume 3,
        // section 6.4).
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use phalanx_base::{Boot, Generation, NodeId};
    use proptest::prelude::*;

    use super::*;

    fn id(caller: bool, sequence: u64) -> CallId {
        let node = NodeId::new(if caller { "a" } else { "b" }).unwrap();
        CallId { caller: Boot { node, generation: Generation::from_u64(1) }, sequence }
    }

    proptest! {
        #[test]
        fn behaves_like_an_ordered_map(
            steps in prop::collection::vec((any::<bool>(), 0u64..200, any::<bool>()), 0..400)
        ) {
            let mut map = CallMap::default();
            let mut model = BTreeMap::new();
            for (step, (caller, sequence, enters)) in steps.into_iter().enumerate() {
                let id = id(caller, sequence);
                if enters {
                    prop_assert_eq!(map.insert(id.clone(), step), model.insert(id.clone(), step));
                } else {
                    prop_assert_eq!(map.remove(&id), model.remove(&id));
                }
                prop_assert_eq!((map.len(), map.get(&id)), (model.len(), model.get(&id)));
            }
            let even: Vec<CallId> = model.iter().filter(|(_, step)| *step % 2 == 0).map(|(id, _)| id.clone()).collect();
            prop_assert_eq!(map.ids_where(|step| step % 2 == 0), even);
            prop_assert_eq!(map.take(), model.into_iter().collect::<Vec<_>>());
            prop_assert!(map.is_empty());
        }
    }
}
