//! Compares the map, the set and the sort with those of the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use proptest::prelude::*;

use super::*;

/// Enough keys for about ten chunks.
const KEYS: u16 = 400;

fn keys() -> impl Strategy<Value = Vec<u16>> {
    prop::collection::vec(0..KEYS, 0..usize::from(KEYS))
}

proptest! {
    #[test]
    fn map_changes_like_a_btree(initial in keys(), steps in prop::collection::vec((0..9, 0..KEYS), 0..80)) {
        let mut map: SortedMap<u16, u32> = initial.iter().copied().zip(0..).collect();
        let mut model: BTreeMap<u16, u32> = initial.into_iter().zip(0..).collect();

        for ((operation, key), value) in steps.into_iter().zip(1_000..) {
            let is_near = |other: &u16, _: &mut u32| other.abs_diff(key) < 40;
            match operation {
                0 => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                1 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                2 => prop_assert_eq!(map.pop_first(), model.pop_first()),
                3 => prop_assert_eq!(map.pop_last(), model.pop_last()),
                4 => prop_assert_eq!(map.get_mut(&key), model.get_mut(&key)),
                5 => prop_assert!(map.extract_if(is_near).take(30).eq(model.extract_if(.., is_near).take(30))),
                6 => {
                    map.retain(|other, _| other % 16 != key % 16);
                    model.retain(|other, _| other % 16 != key % 16);
                }
                7 => prop_assert_eq!(
                    map.first_entry().map(|entry| entry.remove()),
                    model.first_entry().map(|entry| entry.remove())
                ),
                _ => {
                    for key in key..key + 20 {
                        prop_assert_eq!(
                            map.entry(key).and_modify(|old| *old += 1).or_insert(key.into()),
                            model.entry(key).and_modify(|old| *old += 1).or_insert(key.into())
                        );
                    }
                }
            }

            prop_assert_eq!(map.len(), model.len());
            prop_assert_eq!(map.first_key_value(), model.first_key_value());
            prop_assert_eq!(map.last_key_value(), model.last_key_value());
        }

        prop_assert_eq!(&map, &SortedMap::from_iter(model.clone()));
        prop_assert_eq!(format!("{map:?}"), format!("{model:?}"));
        prop_assert!(map.iter_mut().rev().eq(model.iter_mut().rev()));
        prop_assert!(map.into_iter().eq(model));
    }

    #[test]
    fn ranges_equal_those_of_a_btree(keys in keys(), low in 0..KEYS, width in 1..KEYS) {
        let set = SortedSet::from_iter(keys.clone());
        let model = BTreeSet::from_iter(keys);

        for start in [Included(low), Excluded(low), Unbounded] {
            for end in [Included(low + width), Excluded(low + width), Unbounded] {
                prop_assert!(set.range((start, end)).eq(model.range((start, end))));
                prop_assert!(set.range((start, end)).rev().eq(model.range((start, end)).rev()));
            }
        }
        prop_assert_eq!(set.range(low + width..low).next(), None);
    }

    #[test]
    fn sort_is_stable(mut values in keys()) {
        let mut expected = values.clone();
        expected.sort_by_key(|value| value % 10);

        let mut cached = values.clone();
        cached.shared_sort_by_cached_key(|value| value % 10);
        prop_assert_eq!(&cached, &expected);

        values.shared_sort_by_key(|value| value % 10);
        prop_assert_eq!(values, expected);
    }
}

#[test]
fn large_set_with_long_chunks_stays_sorted() {
    const PRIME: u64 = 100_003;
    let mut set: SortedSet<u64> = (0..PRIME).map(|number| number * 7_919 % PRIME).collect();

    assert!(std::iter::from_fn(|| set.pop_first()).eq(0..PRIME));
}
