//! A set of item indexes, stored as disjoint ranges.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ranges {
    /// The end of each range by its start. No two ranges touch.
    ends: BTreeMap<u64, u64>,
    len: u64,
}

impl Ranges {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn contains(&self, index: u64) -> bool {
        self.ends.range(..=index).next_back().is_some_and(|(_, end)| index < *end)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Range<u64>> {
        self.ends.iter().map(|(start, end)| *start..*end)
    }

    /// Returns the parts of the set that lie in `bounds`.
    pub(crate) fn within(&self, bounds: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let from = self.ends.range(..=bounds.start).next_back().map_or(bounds.start, |(start, _)| *start);
        let near = self.ends.range(from..bounds.end.max(from));
        near.map(move |(start, end)| clip(&(*start..*end), &bounds)).filter(|part| !part.is_empty())
    }

    pub(crate) fn insert(&mut self, mut range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        // Most results extend the range before them.
        if let Some((_, end)) = self.ends.range_mut(..=range.end).next_back()
            && *end == range.start
        {
            (*end, self.len) = (range.end, self.len + (range.end - range.start));
            return;
        }
        while let Some((&start, &end)) = self.ends.range(..=range.end).next_back()
            && end >= range.start
        {
            self.ends.remove(&start);
            self.len -= end - start;
            range = range.start.min(start)..range.end.max(end);
        }
        self.len += range.end - range.start;
        self.ends.insert(range.start, range.end);
    }

    pub(crate) fn remove(&mut self, range: Range<u64>) {
        while let Some((&start, &end)) = self.ends.range(..range.end).next_back()
            && end > range.start
            && !range.is_empty()
        {
            self.ends.remove(&start);
            self.len -= end - start;
            self.insert(start..range.start);
            self.insert(range.end..end);
        }
    }

    /// Returns the indexes that `other` has too. The cost depends on the size of `self`, not of `other`.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        self.iter().flat_map(|range| other.within(range)).collect()
    }

    /// Returns the indexes that `other` lacks. The cost depends on the size of `self`, not of `other`.
    pub(crate) fn difference(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        self.iter().flat_map(|range| other.within(range)).for_each(|range| rest.remove(range));
        rest
    }
}

impl Extend<Range<u64>> for Ranges {
    fn extend<T: IntoIterator<Item = Range<u64>>>(&mut self, ranges: T) {
        ranges.into_iter().for_each(|range| self.insert(range));
    }
}

impl FromIterator<Range<u64>> for Ranges {
    fn from_iter<T: IntoIterator<Item = Range<u64>>>(ranges: T) -> Self {
        let mut set = Self::default();
        set.extend(ranges);
        set
    }
}

/// Returns the part of `range` that lies in `bounds`, which may be empty.
pub(crate) fn clip(range: &Range<u64>, bounds: &Range<u64>) -> Range<u64> {
    range.start.max(bounds.start)..range.end.min(bounds.end)
}

/// Returns the range that has only `index`.
pub(crate) fn single(index: u64) -> Range<u64> {
    index..index.saturating_add(1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ranges_behave_like_a_set() {
        let (mut random, mut ranges, mut model) =
            (fastrand::Rng::with_seed(1), Ranges::default(), BTreeSet::new());
        for _ in 0..2_000 {
            let (range, bounds) = (random.u64(..40)..random.u64(..40), random.u64(..40)..random.u64(..40));
            if random.bool() {
                model.extend(range.clone());
                ranges.insert(range);
            } else {
                model.retain(|index| !range.contains(index));
                ranges.remove(range);
            }
            assert_eq!(ranges, model.iter().copied().map(single).collect());
            assert_eq!(ranges.len(), model.len() as u64);
            assert_eq!(ranges.contains(bounds.start), model.contains(&bounds.start));
            assert!(ranges.within(bounds.clone()).flatten().eq(bounds.filter(|index| model.contains(index))));
        }
    }
}
