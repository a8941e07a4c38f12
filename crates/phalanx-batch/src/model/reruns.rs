//! The successes that a retry has reopened, because their files were lost.
//!
//! Pages of results never change. Readers instead present such a success as a failed attempt.

use std::collections::BTreeSet;
use std::ops::Range;

use phalanx_base::extensions::Extension;
use phalanx_jobs::items::{Cause, ItemFailure};
use serde::{Deserialize, Serialize};

use crate::model::ItemResult;

/// The rounds that have reopened successes, each with the sorted indexes of its items.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reruns(Vec<(u32, Vec<Range<u64>>)>);

impl Extension for Reruns {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = true;
}

impl Reruns {
    pub(crate) fn push(&mut self, round: u32, indexes: &BTreeSet<u64>) {
        let mut ranges = Vec::<Range<u64>>::new();
        for &index in indexes {
            match ranges.last_mut() {
                Some(last) if last.end == index => last.end += 1,
                _ => ranges.push(index..index + 1),
            }
        }
        self.0.push((round, ranges));
    }

    pub(crate) fn has_begun(&self, round: u32) -> bool {
        self.0.iter().any(|(own, _)| *own == round)
    }

    /// Returns the items that were reopened after the round `before`, up to and including the round `last`.
    pub(crate) fn between(&self, before: u32, last: u32) -> impl Iterator<Item = Range<u64>> {
        let selected = self.0.iter().filter(move |(round, _)| before < *round && *round <= last);
        selected.flat_map(|(_, ranges)| ranges.iter().cloned())
    }

    pub(crate) fn count_since(&self, round: u32) -> u64 {
        self.between(round, u32::MAX).map(|range| range.end - range.start).sum()
    }

    /// Returns the rounds that have reopened an item.
    pub(crate) fn rounds_of(&self, index: u64) -> impl Iterator<Item = u32> {
        self.0.iter().filter_map(move |(round, ranges)| {
            let range = ranges.get(ranges.partition_point(|range| range.end <= index))?;
            range.contains(&index).then_some(*round)
        })
    }

    /// Returns whether a round later than `round` has reopened an item.
    pub(crate) fn is_reopened_after(&self, index: u64, round: u32) -> bool {
        self.rounds_of(index).any(|own| own > round)
    }

    /// Returns whether the item of `result` had succeeded before.
    pub(crate) fn is_repetition(&self, result: &ItemResult) -> bool {
        self.rounds_of(result.index).any(|round| round <= result.round)
    }

    /// Turns a success that was reopened into a failed attempt without any files.
    pub(crate) fn revoke(&self, result: &mut ItemResult) {
        if result.end.failure.is_none() && self.is_reopened_after(result.index, result.round) {
            result.end =
                ItemFailure::new(Cause::Storage, "the attempt succeeded, but its files were lost").into();
            result.is_final = false;
        }
    }
}
