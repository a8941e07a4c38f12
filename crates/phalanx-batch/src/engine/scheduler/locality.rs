//! Grants a step's items to the workers that have their input files in their caches.

use std::ops::Range;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{Content, Item};
use tokio::time::Instant;

use super::journal::Journal;
use super::pages::Pages;
use super::pool::Pool;
use super::workers::{Worker, WorkerState, Workers};
use crate::engine::protocol::Cached;
use crate::engine::ranges::single;
use crate::model::Spec;

/// The number of items among which a worker's files are searched. No item is overtaken more often.
const LOOKAHEAD: u64 = 256;

/// The size up to which workers do not report cached files.
const SMALL_BYTES: u64 = 1 << 20;

/// All idle workers learn of a new item at once. The first to ask waits at most this long for the others' reports.
const REPORT_WAIT: Duration = Duration::from_millis(50);

/// The number of workers above which none waits, because each report would compare all pairs of them.
const WAITING_WORKERS_MAX: usize = 64;

/// The waiting items of a batch, among which a worker's files are searched.
pub(super) struct WaitingItems<'a> {
    pub(super) spec: &'a Spec,
    pub(super) pool: &'a Pool,
    pub(super) pages: &'a Pages,
    pub(super) journal: &'a Journal,
}

impl WaitingItems<'_> {
    fn large_input(&self, index: u64) -> Option<u32> {
        let item = Item::new(Vec::new(), self.pages.file(index).cloned());
        match self.spec.layout().contents(&item).iter().max_by_key(|file| file.size())? {
            content @ Content::Stored { len, hash } if *len > SMALL_BYTES && !content.is_external() => {
                Some(Cached::key(hash))
            }
            _ => None,
        }
    }

    /// Returns the first item from `first` on whose input is among the `cached` files.
    fn find_cached(&self, first: u64, cached: &Cached) -> Option<u64> {
        let end = (first + LOOKAHEAD).min(self.journal.limit).max(first);
        let is_regular =
            |index: &u64| *index == first || !self.journal.interruptions.postponed().contains(*index);
        let mut candidates = self.pool.fresh().within(first..end).flatten().filter(is_regular);
        candidates.find(|index| self.large_input(*index).is_some_and(|file| cached.has(file)))
    }
}

#[derive(Default)]
pub(super) struct Locality {
    /// Until when each requesting worker leaves items to others that may have their inputs.
    deferred: SortedMap<NodeId, Instant>,
}

impl Locality {
    pub(super) fn deferred(&self) -> impl Iterator<Item = &NodeId> {
        self.deferred.keys()
    }

    pub(super) fn forget_served(&mut self, workers: &Workers) {
        self.deferred.retain(|name, _| workers.is_in(name, WorkerState::Requesting));
    }

    /// Returns the items that a worker gets in place of `offer`, or `None` if it leaves them to others for now.
    pub(super) fn choose(
        &mut self,
        now: Instant,
        name: &NodeId,
        offer: Range<u64>,
        items: &WaitingItems<'_>,
        workers: &mut Workers,
    ) -> Option<Range<u64>> {
        if !items.spec.is_fed() || !items.pool.fresh().contains(offer.start) {
            return Some(offer);
        }
        let Some(file) = items.large_input(offer.start) else { return Some(offer) };

        let reported = &workers.get(name)?.reported;
        if let Some(index) = items.find_cached(offer.start, &reported.cached) {
            return Some(single(index));
        }

        // The worker's slot is better spent on an earlier step, whose outputs it then has in its cache.
        let has_file = |other: &Worker| other.reported.cached.has(file);
        if reported.has_earlier_work && workers.all().any(|other| other.is_usable() && has_file(other)) {
            workers.get_mut(name)?.yields_until = Some(now + REPORT_WAIT);
            return None;
        }

        let may_take = |(other_name, other): (&NodeId, &Worker)| {
            let will_report = other.has_demand && !other.reported.has_seen_demand;
            other_name != name && other.is_usable() && (will_report || (other.wanted > 0 && has_file(other)))
        };
        let waits = workers.len() <= WAITING_WORKERS_MAX
            && workers.iter().any(may_take)
            && now < *self.deferred.entry(name.clone()).or_insert(now + REPORT_WAIT);
        (!waits).then(|| single(offer.start))
    }
}
