//! Counters for rare events, keyed by label.

use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;

/// A set of counters keyed by label.
#[derive(Debug, Default)]
pub(crate) struct Tally(Mutex<SortedMap<&'static str, u64>>);

impl Tally {
    /// Creates counters for `labels` at zero, so that the first increment shows up as a change.
    pub(crate) fn new(labels: &[&'static str]) -> Self {
        Self(Mutex::new(labels.iter().map(|label| (*label, 0)).collect()))
    }

    fn counts(&self) -> MutexGuard<'_, SortedMap<&'static str, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn increment(&self, label: &'static str) {
        *self.counts().entry(label).or_default() += 1;
    }

    pub(crate) fn read(&self) -> SortedMap<&'static str, u64> {
        self.counts().clone()
    }
}
