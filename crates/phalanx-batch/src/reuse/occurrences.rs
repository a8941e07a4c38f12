//! Distinguishes the equal items of a batch, so that each replicate keeps its own cached result.

use std::ops::Range;

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::Repetitions;
use serde::Serialize;

use crate::model::Items;

/// The number of distinct items at which counting stops, to bound the scheduler's memory.
const DISTINCT_MAX: usize = 2_000_000;

/// The part of a key that distinguishes an item from the equal ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Occurrence {
    /// This many equal items precede the item.
    Repeated(u64),
    /// The item with this index was not compared with the others.
    Uncounted(u64),
}

/// A counter that visits all items of a batch in order, including those that already have a result.
#[derive(Default)]
pub(crate) struct Occurrences {
    repetitions: Repetitions,
    /// The index of the first item that has not been counted.
    next: u64,
    /// The repeated items that may still be looked up.
    repeated: SortedMap<u64, u64>,
}

impl Occurrences {
    /// Returns the index of the next item to count, unless those below `end` need no more counting.
    pub(crate) fn next_below(&self, end: u64) -> Option<u64> {
        (self.next < end && self.repetitions.distinct() < DISTINCT_MAX).then_some(self.next)
    }

    /// Treats the items below `index` as distinct without reading them.
    pub(crate) fn skip_to(&mut self, index: u64) {
        self.next = self.next.max(index);
    }

    /// Counts the items of the page that starts at `first`, up to the end of the items that are `wanted` next.
    pub(crate) fn count(&mut self, first: u64, page: &Items, wanted: &Range<u64>) {
        self.repeated.retain(|index, _| *index >= wanted.start);
        while let Some(index) = self.next_below(wanted.end)
            && let Some(item) = page.get(index - first)
        {
            let earlier = self.repetitions.count(&item);
            if earlier > 0 && wanted.contains(&index) {
                self.repeated.insert(index, earlier);
            }
            self.next += 1;
        }
    }

    /// Returns `None` for the first of some equal items.
    pub(super) fn get(&self, index: u64) -> Option<Occurrence> {
        if index >= self.next {
            return Some(Occurrence::Uncounted(index));
        }
        self.repeated.get(&index).copied().map(Occurrence::Repeated)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::items::Item;

    use super::*;

    #[test]
    fn new_scheduler_counts_the_items_that_it_does_not_look_up() {
        let page = Items::List(["a", "b", "a", "c", "a"].map(|it| Item::new(vec![it.into()], None)).into());
        let mut occurrences = Occurrences::default();

        // A lookup that has ended early is repeated for its remaining items.
        for wanted in [3..5, 4..5] {
            occurrences.count(0, &page, &wanted);
            assert_eq!([3, 4].map(|index| occurrences.get(index)), [None, Some(Occurrence::Repeated(2))]);
        }
        assert_eq!(occurrences.get(5), Some(Occurrence::Uncounted(5)));
    }

    #[test]
    fn encoding_in_cache_keys_is_stable() {
        let occurrences = [Occurrence::Repeated(2), Occurrence::Uncounted(3)];
        assert_eq!(postcard::to_vec(&occurrences).unwrap(), [0, 2, 1, 3]);
    }
}
