//! Deletes data from a replica store: expired entries, removed sets, and replicas that have moved to other
//! workers.

use std::sync::atomic::Ordering::SeqCst;

use phalanx_base::NodeId;
use redb::ReadableTable;

use super::tables::REPLICAS;
use super::write::{DELETE_BATCH_MAX, FORMER_RETENTION_MS};
use super::write::{IndexUpdate, decoded};
use super::{DbResult, ReplicaStore, ReplicaStoreError, io_error};
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::replica_set::{Orders, PlacesNumber};
use crate::shard::PartOf;
use crate::timestamp::Stamp;

/// How much longer tombstones are kept than objects, so that a replica that was offline cannot resurrect a
/// removed object.
const TOMBSTONE_GRACE_MS: u64 = 24 * 60 * 60 * 1_000;

/// The result of a request to release a replica.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Released {
    /// The replica is completely deleted.
    Gone,
    /// The replica is deleted in batches, and more of it remains. Repeat the request.
    More,
    /// The worker did not delete the replica, because it knows a different replica set for the shard or is
    /// still a member of that set. The value is the shard configuration that the worker has.
    Elsewhere(Orders),
}

impl ReplicaStore {
    /// Merges a shard configuration into the one stored for a replica, and returns the result.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the index fails; the stored configuration is unchanged.
    pub fn learn(&self, shard_id: &PartOf, shard_config: &Orders) -> Result<Orders, ReplicaStoreError> {
        let known = self.read(|transaction| {
            let known = transaction
                .open_table(REPLICAS)?
                .get_owned((shard_id.set.as_str(), shard_id.part.number()))?;
            known.map(|known| decoded::<Orders>(known.value())).transpose()
        })?;
        match known {
            Some(known) if !known.clone().learn(shard_config) => Ok(known),
            _ => self.transact(0, |update| update.merge_config(shard_id, shard_config)),
        }
    }

    /// Deletes a replica that is redundant because all other replicas have its entries. `number` is the
    /// version of the replica set on which that decision was based.
    ///
    /// If this worker knows a different version, it keeps the replica, because in that replica set the
    /// replica may be the last one.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the index fails; the replica is unchanged.
    pub fn release(
        &self,
        shard_id: &PartOf,
        number: PlacesNumber,
        me: &NodeId,
    ) -> Result<Released, ReplicaStoreError> {
        self.transact(0, |update| {
            let shard_config = update.merge_config(shard_id, &Orders::default())?;
            let is_elsewhere =
                shard_config.places.number != number || shard_config.places.present.contains(me);
            if is_elsewhere && !phalanx_base::planted!("data-released-at-once") {
                return Ok(Released::Elsewhere(shard_config));
            }
            self.states().forget(shard_id);
            update.mark(shard_id, false)?;
            let is_complete =
                update.delete_upto(shard_id, Stamp { ms: u64::MAX, lot: u64::MAX }, DELETE_BATCH_MAX)?;
            let is_complete = update.trim_sequence(shard_id, DELETE_BATCH_MAX)? && is_complete;
            if !is_complete {
                return Ok(Released::More);
            }
            // Keep the shard configuration, so that a writer with an outdated replica set is redirected
            // instead of served.
            update.end_incarnation(shard_id)?;
            update.tables.sizes.remove((shard_id.set.as_str(), shard_id.part.number()))?;
            Ok(Released::Gone)
        })
    }

    /// Deletes one batch of obsolete data: former versions older than a day, expired entries, and removed
    /// sets. Returns whether more remains.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the disk fails; no entry was deleted.
    pub fn tidy(&self, now_ms: u64) -> Result<bool, ReplicaStoreError> {
        self.clean_up_at(now_ms, now_ms)
    }

    /// Deletes obsolete data like [`tidy`](Self::tidy), but uses `agreed_ms` instead of `now_ms` as the
    /// current time when deciding which objects have expired.
    pub(crate) fn clean_up_at(&self, now_ms: u64, agreed_ms: u64) -> Result<bool, ReplicaStoreError> {
        self.objects.expire_uploads(now_ms).map_err(|error| io_error(&self.directory, error))?;
        let replicas = self.copies()?;
        self.transact(now_ms, |update| {
            let mut left = DELETE_BATCH_MAX;
            while left > 0 {
                let is_full = update.used > update.bytes_max;
                if !update.evict_oldest(if is_full {
                    u64::MAX
                } else {
                    now_ms.saturating_sub(FORMER_RETENTION_MS)
                })? {
                    break;
                }
                left -= 1;
            }
            let mut is_more = left == 0;
            for (shard_id, shard_config) in &replicas {
                is_more |= !update.delete_upto(shard_id, shard_config.floor, DELETE_BATCH_MAX)?;
                if let Some(keep_ms) = shard_config.keep_ms {
                    is_more |= !update.expire(shard_id, agreed_ms.saturating_sub(keep_ms))?;
                }
                is_more |= !update.trim_sequence(shard_id, DELETE_BATCH_MAX)?;
            }
            Ok(is_more)
        })
    }

    /// Frees space for `bytes` more bytes, deleting former versions first. Returns whether they fit.
    pub(super) fn free_space(&self, bytes: u64) -> Result<bool, ReplicaStoreError> {
        self.wait_for_index()?;
        while self.usage.used.load(SeqCst).saturating_add(bytes) > self.limit(0) {
            // Space freed inside the index is not available for object files, so measure the limit again
            // after each round.
            let before = self.usage.used.load(SeqCst);
            let after = self.transact(0, |update| update.make_space(bytes).map(|_| update.used))?;
            let has_compacted = self.compact(true);
            if after >= before && !has_compacted && !self.objects.drop_interrupted() {
                return Ok(self.usage.used.load(SeqCst).saturating_add(bytes) <= self.limit(0));
            }
        }
        Ok(true)
    }

    /// Frees space by compacting the index or deleting interrupted uploads. Call this when there are no
    /// former object versions left to delete. Returns whether a write that was refused for lack of space may
    /// fit now.
    pub(super) fn reclaim(&self) -> bool {
        self.compact(true) || self.objects.drop_interrupted()
    }
}

impl IndexUpdate<'_, '_> {
    /// Deletes entries and former versions with timestamps up to `upto`, at most `count_max` of each. Returns
    /// whether all such entries and versions are gone.
    fn delete_upto(&mut self, shard_id: &PartOf, upto: Stamp, count_max: usize) -> DbResult<bool> {
        let found = self.oldest(shard_id, upto, count_max, |_| true)?;
        self.delete(shard_id, &found)?;
        let former = self.former_upto(shard_id, upto, count_max)?;
        for (name, timestamp, since_ms) in &former {
            self.delete_version(shard_id, name, *timestamp, *since_ms)?;
        }
        Ok(found.len() < count_max && former.len() < count_max)
    }

    /// Deletes one batch of expired entries. An object has expired if it was written before `before_ms`. A
    /// tombstone is kept for one day longer. Returns whether no expired entries remain.
    fn expire(&mut self, shard_id: &PartOf, before_ms: u64) -> DbResult<bool> {
        let tombstones_before_ms = before_ms.saturating_sub(TOMBSTONE_GRACE_MS);
        let found = self.oldest(shard_id, Stamp { ms: before_ms, lot: 0 }, DELETE_BATCH_MAX, |entry| {
            entry.what != What::Removed || entry.stamp.ms < tombstones_before_ms
        })?;
        self.delete(shard_id, &found)?;
        Ok(found.len() < DELETE_BATCH_MAX)
    }

    fn delete(&mut self, shard_id: &PartOf, entries: &[(ObjectName, Entry)]) -> DbResult<()> {
        for (name, entry) in entries {
            self.remove_entry(shard_id, name, entry)?;
            self.drop_content(shard_id, name.as_str(), entry)?;
        }
        Ok(())
    }

    /// Returns the oldest entries with timestamps up to `upto` that satisfy `is_wanted`.
    fn oldest(
        &self,
        shard_id: &PartOf,
        upto: Stamp,
        count_max: usize,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> DbResult<Vec<(ObjectName, Entry)>> {
        let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
        let mut found = Vec::new();
        for time in self.tables.times.range((set, shard, 0, 0, "")..)? {
            let time = time?;
            let (row_set, row_shard, ms, tiebreak, name) = time.0.value();
            let is_later = (ms, tiebreak) > (upto.ms, upto.lot);
            if (row_set, row_shard) != (set, shard) || is_later || found.len() == count_max {
                break;
            }
            let name = ObjectName::new(name).map_err(|error| redb::Error::Corrupted(error.to_string()))?;
            let entry = self.entry(shard_id, &name)?.filter(&is_wanted);
            found.extend(entry.map(|entry| (name, entry)));
        }
        Ok(found)
    }

    fn former_upto(
        &self,
        shard_id: &PartOf,
        upto: Stamp,
        count_max: usize,
    ) -> DbResult<Vec<(String, Stamp, u64)>> {
        let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
        let mut found = Vec::new();
        if upto == Stamp::ZERO {
            return Ok(found);
        }
        for version in self.tables.former.range((set, shard, "", 0, 0)..)? {
            let version = version?;
            let (row_set, row_shard, name, ms, tiebreak) = version.0.value();
            if (row_set, row_shard) != (set, shard) || found.len() == count_max {
                break;
            }
            let timestamp = Stamp { ms, lot: tiebreak };
            if timestamp <= upto {
                let (since_ms, _) = decoded::<(u64, Entry)>(version.1.value())?;
                found.push((name.to_owned(), timestamp, since_ms));
            }
        }
        Ok(found)
    }
}
