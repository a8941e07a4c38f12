//! Grants a step's items to the workers that have their input files in their caches.

use std::ops::Range;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::items::{Content, Item};
use tokio::time::Instant;

use super::{Batch, Post};
use crate::engine::protocol::Cached;
use crate::engine::ranges::single;

/// The number of items among which a worker's files are searched. No item is overtaken more often.
const LOOKAHEAD: u64 = 256;

/// The size up to which workers do not report cached files.
const SMALL_BYTES: u64 = 1 << 20;

/// All idle workers learn of a new item at once. The first to ask waits at most this long for the others' reports.
const REPORT_WAIT: Duration = Duration::from_millis(50);

/// The number of workers above which none waits, because each report would compare all pairs of them.
const WAITING_WORKERS_MAX: usize = 64;

impl Batch {
    /// Returns the items that a worker gets in place of `offer`, or `None` if it leaves them to others for now.
    pub(super) fn localize(
        &mut self,
        now: Instant,
        worker: &NodeId,
        offer: Range<u64>,
    ) -> Option<Range<u64>> {
        if !self.header.spec.is_fed() || !self.pool.fresh.contains(offer.start) {
            return Some(offer);
        }
        let Some(file) = self.large_input(offer.start) else { return Some(offer) };
        let (post, end) = (self.posts.get(worker)?, (offer.start + LOOKAHEAD).min(self.journal.limit));
        let mut next = self
            .pool
            .fresh
            .within(offer.start..end.max(offer.start))
            .flatten()
            .filter(|it| *it == offer.start || !self.is_postponed(*it));
        if let Some(index) = next.find(|index| self.large_input(*index).is_some_and(|it| post.cached.has(it)))
        {
            return Some(single(index));
        }
        drop(next);
        if post.has_earlier_work
            && self.posts.values().any(|other| other.is_usable() && other.cached.has(file))
        {
            self.posts.get_mut(worker)?.yields_until = Some(now + REPORT_WAIT);
            return None;
        }
        let may_take = |(name, other): (&NodeId, &Post)| {
            let is_asked = other.has_demand && !other.has_seen_demand;
            name != worker && other.is_usable() && (is_asked || (other.wanted > 0 && other.cached.has(file)))
        };
        let waits = self.posts.len() <= WAITING_WORKERS_MAX
            && self.posts.iter().any(may_take)
            && now < *self.deferred.entry(worker.clone()).or_insert(now + REPORT_WAIT);
        (!waits).then(|| single(offer.start))
    }

    fn large_input(&self, index: u64) -> Option<u32> {
        let item = Item { values: Vec::new(), file: self.pages.file(index).cloned() };
        match self.header.spec.layout().contents(&item).iter().max_by_key(|file| file.size())? {
            Content::Stored { len, hash } if *len > SMALL_BYTES => Some(Cached::key(hash)),
            _ => None,
        }
    }
}
