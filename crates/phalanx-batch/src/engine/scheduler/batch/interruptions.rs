//! Keeps an item that makes its worker stop gracefully from blocking the other items.
//!
//! Such a stop looks like an operator's, which must fail no item. Items that are interrupted repeatedly are therefore
//! postponed: they run after the others, and in ever smaller groups. An item fails only if the same worker keeps
//! stopping right after the item's start.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::Cause;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Batch, Now, Post, RETRIES_MAX};
use crate::engine::protocol::failure;
use crate::engine::ranges::{Ranges, single};
use crate::model::ItemResult;

/// The number of interruptions from which an item is postponed.
const POSTPONED_FROM: u32 = 3;

/// A stop within this time after an item's start is an early one.
const EARLY: Duration = Duration::from_secs(10);

/// The number of consecutive early stops at which an item fails, if it ran alone.
const EARLY_STOPS_MAX: u32 = 6;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct History {
    count: u32,
    /// A worker gets the postponed item only while it holds fewer items than this.
    group_size: u64,
    /// The early stops of one worker. Those of others do not count, because a rolling restart can follow an item.
    early_stops: Option<(NodeId, u32)>,
}

/// The unfinished items that graceful stops have interrupted. Stored in the checkpoint.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(in crate::engine::scheduler) struct Interruptions {
    items: BTreeMap<u64, History>,
    postponed: Ranges,
}

impl Interruptions {
    pub(in crate::engine::scheduler) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Forgets an item that has its result. The groups grow again, because the stops may have been an operator's.
    pub(in crate::engine::scheduler) fn finish(&mut self, index: u64) {
        if self.items.remove(&index).is_some() && self.postponed.contains(index) {
            self.postponed.remove(single(index));
            self.items.values_mut().for_each(|it| it.group_size = it.group_size.saturating_mul(2));
        }
    }

    pub(in crate::engine::scheduler) fn without(mut self, done: &Ranges) -> Self {
        let finished: Vec<_> = self.items.keys().copied().filter(|index| done.contains(*index)).collect();
        finished.into_iter().for_each(|index| self.finish(index));
        self
    }
}

impl Batch {
    /// Records that a worker's stop has interrupted `items`, which have run since the given times.
    pub(super) fn note_interruption(
        &mut self,
        now: Now,
        worker: &NodeId,
        mut items: SortedMap<u64, Instant>,
    ) {
        items.retain(|index, _| !self.journal.live.done.contains(*index));
        for (&index, &since) in &items {
            let Interruptions { items: known, postponed } = &mut self.journal.interruptions;
            if known.len() >= RETRIES_MAX && !known.contains_key(&index) {
                continue;
            }
            self.journal.needs_checkpoint = true;
            let history =
                known.entry(index).or_insert(History { count: 0, group_size: 0, early_stops: None });
            history.count = history.count.saturating_add(1);
            history.group_size = items.len().div_ceil(2) as u64;
            postponed.extend((history.count >= POSTPONED_FROM).then(|| single(index)));
            if now.at - since >= EARLY {
                history.early_stops = None;
                continue;
            }
            let (first, stops) = history.early_stops.get_or_insert_with(|| (worker.clone(), 0));
            *stops += u32::from(first == worker);
            if *stops >= EARLY_STOPS_MAX && items.len() == 1 {
                let message = format!(
                    "worker {first} stopped {stops} times right after the item started; check whether the item stops it"
                );
                self.pool.take(single(index), &mut Ranges::default());
                self.journal.push(ItemResult {
                    index,
                    attempt: self.journal.live.retries.get(&index).map_or(0, |retry| retry.attempts) + 1,
                    round: self.journal.live.round,
                    is_final: true,
                    worker: worker.clone(),
                    started_ms: now.unix_ms,
                    duration_us: 0,
                    end: failure(Cause::WorkerLost, message),
                });
            }
        }
    }

    pub(super) fn is_postponed(&self, index: u64) -> bool {
        self.journal.interruptions.postponed.contains(index)
    }

    /// Returns the next fresh items that are not postponed.
    pub(super) fn next_regular(&self) -> Option<Range<u64>> {
        let (next, postponed) = (self.next_fresh()?, &self.journal.interruptions.postponed);
        if postponed.is_empty() {
            return Some(next);
        }
        self.pool.fresh.difference(postponed).within(next.start..u64::MAX).next()
    }

    /// Returns the waiting postponed item with the fewest interruptions, if a worker that holds `held` items may get it.
    pub(super) fn next_postponed(
        &self,
        now: Instant,
        held: u64,
        fits: impl Fn(Instant, u64) -> bool,
    ) -> Option<u64> {
        let Interruptions { items, postponed } = &self.journal.interruptions;
        let is_ready = |index: &u64| match self.pool.due_at.get(index) {
            Some(due) => *due <= now && fits(*due, *index),
            None => self.pool.fresh.contains(*index),
        };
        let waiting = postponed.within(self.floor()..u64::MAX).flatten().filter(is_ready);
        let (index, history) =
            waiting.filter_map(|it| items.get_key_value(&it)).min_by_key(|(_, it)| it.count)?;
        (held < history.group_size).then_some(*index)
    }
}

impl Post {
    /// Returns the held items within `bounds`, each with its start. An item that was never reported has just started.
    pub(super) fn starts(&self, now: Instant, bounds: Range<u64>) -> SortedMap<u64, Instant> {
        let start = |index| (index, self.running_since.get(&index).copied().unwrap_or(now));
        self.held.within(bounds).flatten().map(start).collect()
    }
}
