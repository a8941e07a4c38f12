//! Keeps an item that makes its worker stop gracefully from blocking the other items.
//!
//! Such a stop looks like an operator's, which must fail no item. Items that are interrupted repeatedly are therefore
//! postponed: they run after the others, and in ever smaller groups. An item fails only if the same worker keeps
//! stopping right after the item's start.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{Cause, ItemEnd};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::engine::protocol::failure;
use crate::engine::ranges::{Ranges, single};

/// The limit on the items whose interruptions are counted.
const ITEMS_MAX: usize = 10_000;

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
pub(super) struct Interruptions {
    items: BTreeMap<u64, History>,
    postponed: Ranges,
}

impl Interruptions {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Forgets an item that has its result. The groups grow again, because the stops may have been an operator's.
    pub(super) fn finish(&mut self, index: u64) {
        if self.items.remove(&index).is_some() && self.postponed.contains(index) {
            self.postponed.remove(single(index));
            self.items.values_mut().for_each(|it| it.group_size = it.group_size.saturating_mul(2));
        }
    }

    pub(super) fn without(mut self, done: &Ranges) -> Self {
        let finished: Vec<_> = self.items.keys().copied().filter(|index| done.contains(*index)).collect();
        finished.into_iter().for_each(|index| self.finish(index));
        self
    }

    /// Counts a stop of `worker` for the `items` that it ran, which are given with their start times. Returns the item that
    /// is blamed for the stop, if any, with its failure.
    pub(super) fn add_stop(
        &mut self,
        now: Instant,
        worker: &NodeId,
        items: &SortedMap<u64, Instant>,
    ) -> Option<(u64, ItemEnd)> {
        for (&index, &since) in items {
            if self.items.len() >= ITEMS_MAX && !self.items.contains_key(&index) {
                continue;
            }

            let history =
                self.items.entry(index).or_insert(History { count: 0, group_size: 0, early_stops: None });
            history.count = history.count.saturating_add(1);
            history.group_size = items.len().div_ceil(2) as u64;
            if history.count >= POSTPONED_FROM {
                self.postponed.insert(single(index));
            }

            if now - since >= EARLY {
                history.early_stops = None;
                continue;
            }
            let (first, stops) = history.early_stops.get_or_insert_with(|| (worker.clone(), 0));
            *stops += u32::from(first == worker);
            if *stops >= EARLY_STOPS_MAX && items.len() == 1 {
                let message = format!(
                    "worker {first} stopped {stops} times right after the item started; check whether the item stops it"
                );
                return Some((index, failure(Cause::WorkerLost, message)));
            }
        }
        None
    }

    pub(super) fn postponed(&self) -> &Ranges {
        &self.postponed
    }

    /// Returns the ready postponed item with the fewest interruptions, if a worker that holds `held` items may get it.
    pub(super) fn next_postponed(&self, held: u64, is_ready: impl Fn(u64) -> bool) -> Option<u64> {
        let ready = self.postponed.iter().flatten().filter(|index| is_ready(*index));
        let histories = ready.filter_map(|index| self.items.get_key_value(&index));
        let (index, history) = histories.min_by_key(|(_, history)| history.count)?;
        (held < history.group_size).then_some(*index)
    }
}
