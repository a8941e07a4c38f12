//! The items of a batch that have no result and that no worker holds, and the cache of their inputs.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::Content;
use tokio::time::Instant;

use super::journal::Tally;
use crate::engine::protocol::size;
use crate::engine::ranges::{Ranges, single};
use crate::model::Items;

const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The number of cached pages of items for each batch.
const PAGES_MAX: usize = 4;

/// Returns the delay after a number of consecutive failures.
pub(super) fn backoff(failures: u32) -> Duration {
    failures
        .checked_sub(1)
        .map_or(Duration::ZERO, |more| (BACKOFF_MIN * (1 << more.min(10))).min(BACKOFF_MAX))
}

#[derive(Default)]
pub(super) struct Pool {
    /// The items without an earlier attempt.
    pub(super) fresh: Ranges,
    /// The other items, by the end of their backoff.
    pub(super) retries: SortedSet<(Instant, u64)>,
    pub(super) due_at: SortedMap<u64, Instant>,
    /// The end of the retry delay of each item that is about to return after a failure.
    pub(super) delays: SortedMap<u64, Instant>,
}

impl Pool {
    pub(super) fn len(&self) -> u64 {
        self.fresh.len() + self.retries.len() as u64
    }

    /// Adds those of `items` that have no result.
    pub(super) fn put(&mut self, now: Instant, items: &Ranges, tally: &Tally) {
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

    /// Moves those of `items` that are in the pool to `held`.
    pub(super) fn take(&mut self, items: Range<u64>, held: &mut Ranges) {
        held.extend(self.fresh.within(items.clone()));
        self.fresh.remove(items.clone());
        while let Some((&index, &due)) = self.due_at.range(items.clone()).next() {
            self.due_at.remove(&index);
            self.retries.remove(&(due, index));
            held.insert(single(index));
        }
    }
}

/// The most recently loaded pages of items, each with the index of its first item.
#[derive(Default)]
pub(super) struct Pages(VecDeque<(u64, Items)>);

impl Pages {
    pub(super) fn insert(&mut self, first: u64, items: Items) {
        self.0.truncate(PAGES_MAX - 1);
        self.0.push_front((first, items));
    }

    /// Returns an item's input file, if it has one and is cached.
    pub(super) fn file(&self, index: u64) -> Option<&Content> {
        self.0.iter().find_map(|(first, page)| match page {
            Items::List(items) => items.get(usize::try_from(index.checked_sub(*first)?).ok()?)?.file.as_ref(),
            Items::Range { .. } => None,
        })
    }

    /// Returns the first items of `indexes`: at least one, and no more than fit into `bytes`. Returns `None`
    /// if the first one is not cached.
    pub(super) fn slice(&self, indexes: &Range<u64>, bytes: usize) -> Option<Items> {
        let (offset, page) = self.0.iter().find_map(|(first, page)| {
            Some((indexes.start.checked_sub(*first).filter(|offset| *offset < page.count())?, page))
        })?;
        let count = (indexes.end - indexes.start).min(page.count() - offset);
        Some(match *page {
            Items::Range { first, step, width, .. } => Items::Range {
                first: first.wrapping_add(step.wrapping_mul(offset as i64)),
                step,
                count,
                width,
            },
            Items::List(ref items) => {
                let mut total = 0;
                let fitting = items[offset as usize..][..count as usize].iter().take_while(|item| {
                    let is_first = total == 0;
                    total += size(item);
                    is_first || total <= bytes
                });
                Items::List(fitting.cloned().collect())
            }
        })
    }
}
