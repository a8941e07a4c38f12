//! The items of a batch that wait for a worker.
//!
//! An item without a result is either in the [`Pool`] or [`Held`] by exactly one worker. Only the pool moves items between
//! the two.

use std::ops::{Deref, Range};
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use tokio::time::Instant;

use super::journal::Tally;
use crate::engine::ranges::{Ranges, single};

const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Returns the delay after a number of consecutive failures.
pub(super) fn backoff(failures: u32) -> Duration {
    failures
        .checked_sub(1)
        .map_or(Duration::ZERO, |more| (BACKOFF_MIN * (1 << more.min(10))).min(BACKOFF_MAX))
}

/// The items for which one worker is responsible.
#[derive(Default)]
pub(super) struct Held(Ranges);

impl Deref for Held {
    type Target = Ranges;

    fn deref(&self) -> &Ranges {
        &self.0
    }
}

#[derive(Default)]
pub(super) struct Pool {
    /// The items without a recorded attempt, unless they are known to be delayed.
    fresh: Ranges,
    /// The other items, by the end of their backoff or delay, and by their index.
    retries: SortedSet<(Instant, u64)>,
    due_at: SortedMap<u64, Instant>,
    /// The items among them that are delayed, and have not failed.
    delayed: Ranges,
    /// The end of the retry delay of each item that is about to return after a failure.
    delays: SortedMap<u64, Instant>,
    /// The number of items that workers hold.
    held: u64,
}

impl Pool {
    /// Returns the number of waiting items.
    pub(super) fn len(&self) -> u64 {
        self.fresh.len() + self.retries.len() as u64
    }

    pub(super) fn held_count(&self) -> u64 {
        self.held
    }

    pub(super) fn fresh(&self) -> &Ranges {
        &self.fresh
    }

    /// Returns the items that await a retry, each after the end of its backoff, in the order of those times.
    pub(super) fn retries(&self) -> impl Iterator<Item = (Instant, u64)> {
        self.retries.iter().copied()
    }

    pub(super) fn due_at(&self, index: u64) -> Option<Instant> {
        self.due_at.get(&index).copied()
    }

    /// Returns the numbers of delayed items and of retries that are not due yet.
    pub(super) fn not_due(&self, now: Instant) -> (u64, u64) {
        let mut delayed = self.delayed.len();
        let mut retries = self.retries.len() as u64 - delayed;
        for (_, index) in self.retries().take_while(|(due, _)| *due <= now) {
            *if self.delayed.contains(index) { &mut delayed } else { &mut retries } -= 1;
        }
        (delayed, retries)
    }

    /// Keeps a fresh item from running before `until`. From now on, it counts as a retry. Returns whether it was fresh.
    pub(super) fn delay_fresh(&mut self, index: u64, until: Instant) -> bool {
        if !self.fresh.contains(index) {
            return false;
        }

        self.fresh.remove(single(index));
        self.retries.insert((until, index));
        self.due_at.insert(index, until);
        self.delayed.insert(single(index));
        true
    }

    /// Returns those of `items` that wait, and have no recorded attempt.
    pub(super) fn untried(&self, items: &Ranges) -> Ranges {
        let mut untried = items.intersection(&self.fresh);
        untried.extend(items.intersection(&self.delayed).iter());
        untried
    }

    /// Keeps a failed item from running before `until`. Call this before the item returns to the pool.
    pub(super) fn delay(&mut self, index: u64, until: Instant) {
        self.delays.insert(index, until);
    }

    /// Adds the items that are new to this scheduler, unless they have a result.
    pub(super) fn add(&mut self, now: Instant, items: Range<u64>, tally: &Tally) {
        self.insert(now, &Ranges::from_iter([items]), tally);
    }

    /// Moves those of `items` that are in the pool to a worker.
    pub(super) fn assign(&mut self, items: Range<u64>, held: &mut Held) {
        self.held -= held.len();
        self.extract(items, &mut held.0);
        self.held += held.len();
    }

    /// Takes all items but `kept` from a worker. Those without a result return to the pool.
    pub(super) fn take_back(&mut self, now: Instant, held: &mut Held, kept: &Ranges, tally: &Tally) {
        let returned = held.difference(kept);
        held.0 = held.intersection(kept);
        self.held -= returned.len();
        self.insert(now, &returned, tally);
    }

    /// Removes a waiting item that gets its result without a worker.
    pub(super) fn remove(&mut self, index: u64) {
        self.extract(single(index), &mut Ranges::default());
    }

    fn insert(&mut self, now: Instant, items: &Ranges, tally: &Tally) {
        for range in items.difference(&tally.done).iter() {
            self.fresh.insert(range.clone());

            for (index, retry) in tally.retries.range(range) {
                let due = now + backoff(retry.attempts.saturating_sub(retry.losses));
                let due = self.delays.remove(index).map_or(due, |end| end.max(due));
                self.fresh.remove(single(*index));
                self.retries.insert((due, *index));
                self.due_at.insert(*index, due);
            }
        }
    }

    fn extract(&mut self, items: Range<u64>, into: &mut Ranges) {
        into.extend(self.fresh.within(items.clone()));
        self.fresh.remove(items.clone());

        while let Some((&index, &due)) = self.due_at.range(items.clone()).next() {
            self.due_at.remove(&index);
            self.retries.remove(&(due, index));
            self.delayed.remove(single(index));
            into.insert(single(index));
        }
    }
}
