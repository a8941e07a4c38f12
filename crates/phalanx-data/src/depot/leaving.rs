//! Deletes data from a replica store: expired entries, removed sets, and replicas that have moved to other
//! workers.

use std::sync::atomic::Ordering::SeqCst;

use phalanx_base::NodeId;
use redb::ReadableTable;

use super::former::{FORMER_MS, GONE_MAX};
use super::tables::COPIES;
use super::writing::{Changing, decoded};
use super::{Depot, DepotError, Outcome, refused};
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::places::{Orders, PlacesNumber};
use crate::stamp::Stamp;

/// How much longer tombstones are kept than objects, so that a replica that was offline cannot resurrect a
/// removed object.
const REMOVALS_LONGER_MS: u64 = 24 * 60 * 60 * 1_000;

/// The result of a request to release a replica.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Released {
    /// The replica is completely deleted.
    Gone,
    /// Only one batch of the replica was deleted. Repeat the request.
    More,
    /// The worker keeps the replica, because it knows a different replica set or is still a current member.
    /// Holds the worker's shard configuration.
    Elsewhere(Orders),
}

impl Depot {
    /// Merges a shard configuration into the one stored for a replica, and returns the result.
    ///
    /// # Errors
    /// [`DepotError`] if the index fails; the stored configuration is unchanged.
    pub fn learn(&self, of: &PartOf, orders: &Orders) -> Result<Orders, DepotError> {
        let known = self.read(|transaction| {
            let known = transaction.open_table(COPIES)?.get((of.set.as_str(), of.part.number()))?;
            known.map(|known| decoded::<Orders>(known.value())).transpose()
        })?;
        match known {
            Some(known) if !known.clone().learn(orders) => Ok(known),
            _ => self.make(0, |changing| changing.learn(of, orders)),
        }
    }

    /// Deletes a replica whose entries all other replicas have, as determined under the replica set `number`.
    /// A worker that knows a different replica set keeps the replica, since it may be the last one there.
    ///
    /// # Errors
    /// [`DepotError`] if the index fails; the replica is unchanged.
    pub fn release(&self, of: &PartOf, number: PlacesNumber, me: &NodeId) -> Result<Released, DepotError> {
        self.make(0, |changing| {
            let orders = changing.learn(of, &Orders::default())?;
            let is_elsewhere = orders.places.number != number || orders.places.present.contains(me);
            if is_elsewhere && !phalanx_base::planted!("data-released-at-once") {
                return Ok(Released::Elsewhere(orders));
            }
            self.states().forget(of);
            changing.mark(of, false)?;
            let is_whole = changing.delete_upto(of, Stamp { ms: u64::MAX, lot: u64::MAX }, GONE_MAX)?;
            let is_whole = changing.forget_numbers(of, GONE_MAX)? && is_whole;
            if !is_whole {
                return Ok(Released::More);
            }
            // Keep the shard configuration, so that a writer with an outdated replica set is redirected
            // instead of served.
            changing.end_life(of)?;
            changing.tables.sizes.remove((of.set.as_str(), of.part.number()))?;
            Ok(Released::Gone)
        })
    }

    /// Deletes one batch of obsolete data: former versions older than a day, expired entries, and removed
    /// sets. Returns whether more remains.
    ///
    /// # Errors
    /// [`DepotError`] if the disk fails; no entry was deleted.
    pub fn tidy(&self, now_ms: u64) -> Result<bool, DepotError> {
        self.tidy_at(now_ms, now_ms)
    }

    /// Deletes obsolete data like [`tidy`](Self::tidy), but expires objects by the time `agreed_ms`.
    pub(crate) fn tidy_at(&self, now_ms: u64, agreed_ms: u64) -> Result<bool, DepotError> {
        self.objects.forget_arrivals(now_ms).map_err(|error| refused(&self.folder, error))?;
        let copies = self.copies()?;
        self.make(now_ms, |changing| {
            let mut left = GONE_MAX;
            while left > 0 {
                let is_full = changing.used > changing.bytes_max;
                if !changing.forget_oldest(if is_full {
                    u64::MAX
                } else {
                    now_ms.saturating_sub(FORMER_MS)
                })? {
                    break;
                }
                left -= 1;
            }
            let mut is_more = left == 0;
            for (of, orders) in &copies {
                is_more |= !changing.delete_upto(of, orders.floor, GONE_MAX)?;
                if let Some(keep_ms) = orders.keep_ms {
                    is_more |= !changing.expire(of, agreed_ms.saturating_sub(keep_ms))?;
                }
                is_more |= !changing.forget_numbers(of, GONE_MAX)?;
            }
            Ok(is_more)
        })
    }

    /// Frees space for `bytes` more bytes, deleting former versions first. Returns whether they fit.
    pub(super) fn free(&self, bytes: u64) -> Result<bool, DepotError> {
        self.wait_for_index()?;
        while self.usage.used.load(SeqCst).saturating_add(bytes) > self.limit(0) {
            // Space inside the index is of no use to a file, so the limit is measured again after each round.
            let before = self.usage.used.load(SeqCst);
            let after = self.make(0, |changing| changing.make_room(bytes).map(|_| changing.used))?;
            let has_compacted = self.compact(true);
            if after >= before && !has_compacted && !self.objects.drop_interrupted() {
                return Ok(self.usage.used.load(SeqCst).saturating_add(bytes) <= self.limit(0));
            }
        }
        Ok(true)
    }

    /// Recovers space when no former version is left. Returns whether a refused write may fit now.
    pub(super) fn reclaim(&self) -> bool {
        self.compact(true) || self.objects.drop_interrupted()
    }
}

impl Changing<'_, '_> {
    /// Deletes up to `count_max` entries, and as many former versions, with timestamps up to `upto`. Returns
    /// whether none remain.
    fn delete_upto(&mut self, of: &PartOf, upto: Stamp, count_max: usize) -> Outcome<bool> {
        let found = self.oldest(of, upto, count_max, |_| true)?;
        self.delete(of, &found)?;
        let former = self.former_upto(of, upto, count_max)?;
        for (name, stamp, since_ms) in &former {
            self.forget_version(of, name, *stamp, *since_ms)?;
        }
        Ok(found.len() < count_max && former.len() < count_max)
    }

    /// Deletes one batch of objects written before `before_ms`, and of tombstones that are a day older still.
    /// Returns whether none remain.
    fn expire(&mut self, of: &PartOf, before_ms: u64) -> Outcome<bool> {
        let removals_before_ms = before_ms.saturating_sub(REMOVALS_LONGER_MS);
        let found = self.oldest(of, Stamp { ms: before_ms, lot: 0 }, GONE_MAX, |entry| {
            entry.what != What::Removed || entry.stamp.ms < removals_before_ms
        })?;
        self.delete(of, &found)?;
        Ok(found.len() < GONE_MAX)
    }

    fn delete(&mut self, of: &PartOf, entries: &[(ObjectName, Entry)]) -> Outcome<()> {
        for (name, entry) in entries {
            self.take_out(of, name, entry)?;
            self.drop_content(of, name.as_str(), entry)?;
        }
        Ok(())
    }

    /// Returns the oldest entries with timestamps up to `upto` that satisfy `is_wanted`.
    fn oldest(
        &self,
        of: &PartOf,
        upto: Stamp,
        count_max: usize,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Outcome<Vec<(ObjectName, Entry)>> {
        let (set, part) = (of.set.as_str(), of.part.number());
        let mut found = Vec::new();
        for time in self.tables.times.range((set, part, 0, 0, "")..)? {
            let time = time?;
            let (its_set, its_part, ms, lot, name) = time.0.value();
            let is_later = (ms, lot) > (upto.ms, upto.lot);
            if (its_set, its_part) != (set, part) || is_later || found.len() == count_max {
                break;
            }
            let name = ObjectName::new(name).map_err(|error| redb::Error::Corrupted(error.to_string()))?;
            let entry = self.entry(of, &name)?.filter(&is_wanted);
            found.extend(entry.map(|entry| (name, entry)));
        }
        Ok(found)
    }

    fn former_upto(&self, of: &PartOf, upto: Stamp, count_max: usize) -> Outcome<Vec<(String, Stamp, u64)>> {
        let (set, part) = (of.set.as_str(), of.part.number());
        let mut found = Vec::new();
        if upto == Stamp::ZERO {
            return Ok(found);
        }
        for version in self.tables.former.range((set, part, "", 0, 0)..)? {
            let version = version?;
            let (its_set, its_part, name, ms, lot) = version.0.value();
            if (its_set, its_part) != (set, part) || found.len() == count_max {
                break;
            }
            let stamp = Stamp { ms, lot };
            if stamp <= upto {
                let (since_ms, _) = decoded::<(u64, Entry)>(version.1.value())?;
                found.push((name.to_owned(), stamp, since_ms));
            }
        }
        Ok(found)
    }
}
