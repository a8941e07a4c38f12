//! A set of numbers, stored as ranges because it has few gaps.

use std::collections::BTreeMap;

use crate::protocol::Run;

/// A set of numbers as disjoint, non-adjacent runs. Maps the first number of each run to its last.
#[derive(Debug, Default)]
pub(super) struct Numbers(BTreeMap<u64, u64>);

impl Numbers {
    /// Adds the inclusive range `first..=last`. Returns how many of its numbers were already in the set.
    pub(super) fn add(&mut self, (first, last): Run) -> u64 {
        let duplicates = self.common((first, last));
        let mut merged = (first, last);
        while let Some((&start, &end)) = self.0.range(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            self.0.remove(&start);
            merged = (merged.0.min(start), merged.1.max(end));
        }
        self.0.insert(merged.0, merged.1);
        duplicates
    }

    /// Returns the largest number in the set.
    pub(super) fn last(&self) -> Option<u64> {
        self.0.last_key_value().map(|(_, last)| *last)
    }

    /// Returns the size of the set.
    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Returns how many numbers of the run are in the set.
    fn common(&self, (first, last): Run) -> u64 {
        let runs = self.0.range(..=last).rev().take_while(|(_, end)| **end >= first);
        runs.map(|(start, end)| *end.min(&last) - *start.max(&first) + 1).sum()
    }

    /// Returns how many of the numbers from `first` to `last`, inclusive, are in this set but not in `other`.
    pub(super) fn lacking(&self, other: &Self, (first, last): Run) -> u64 {
        let runs = self.0.iter().map(|(start, end)| (*start.max(&first), *end.min(&last)));
        runs.filter(|(start, end)| start <= end).map(|run| run.1 - run.0 + 1 - other.common(run)).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn runs_behave_like_a_plain_set() {
        // Add a few runs in different orders, and compare with a `BTreeSet`.
        let runs: [Run; 6] = [(1, 3), (5, 5), (4, 4), (2, 6), (9, 12), (8, 10)];
        for turn in 0..runs.len() {
            let (mut numbers, mut plain) = (Numbers::default(), BTreeSet::new());
            for (first, last) in (0..runs.len()).map(|at| runs[(at * 5 + turn) % runs.len()]) {
                let duplicates = (first..=last).filter(|number| !plain.insert(*number)).count();
                assert_eq!(numbers.add((first, last)), duplicates as u64);
                assert_eq!(numbers.count(), plain.len() as u64);
                assert_eq!(numbers.last(), plain.last().copied());
                let mut all = Numbers::default();
                all.add((1, 20));
                let lacking = (2..=11).filter(|number| !plain.contains(number)).count();
                assert_eq!(all.lacking(&numbers, (2, 11)), lacking as u64);
            }
            assert_eq!(numbers.0.len(), 2, "adjacent runs are merged");
        }
    }
}
