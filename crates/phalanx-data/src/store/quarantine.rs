//! Damaged objects: detection, quarantine, and verification of whole shards.
//!
//! A quarantined object keeps its entry, so lists stay complete. Reads of it fail until a write of the same entry replaces its bytes.

use std::ops::Bound;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use phalanx_base::sorted;
use redb::{ReadTransaction, ReadableTable, ReadableTableMetadata};

use super::read::corrupted;
use super::tables::{CONTENTS, DAMAGED, ENTRIES, optional};
use super::write::{content_id, decoded, encoded};
use super::{DbResult, ReplicaStore, ReplicaStoreError};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::maintenance::{Cursor, Verified};
use crate::name::ObjectName;
use crate::shard::PartOf;

/// The minimum number of bytes that a verification step charges to its budget for each entry. This accounts
/// for the cost of a disk seek.
pub(crate) const ENTRY_COST_BYTES: u64 = 16 << 10;

/// When an object that is larger than this is verified for a task, the result is cached. Verifying such an
/// object may take longer than the request's deadline, and a retry can then use the cached result.
const SLOW_BYTES: u64 = 256 << 20;
const REUSED_FOR_MS: u64 = 10 * 60 * 1_000;

/// Returns the bytes of a small object, or `None` if they are missing or do not match the entry.
pub(super) fn verified_content(
    transaction: &ReadTransaction,
    shard_id: &PartOf,
    name: &str,
    entry: &Entry,
) -> DbResult<Option<Bytes>> {
    let content = transaction.open_table(CONTENTS)?.get_owned(content_id(shard_id, name, entry.stamp))?;
    let content = content.map(|content| Bytes::copy_from_slice(content.value()));
    let is_trusted = phalanx_base::planted!("data-unverified");
    Ok(content.filter(|content| is_trusted || Some(ObjectDigest::of(content)) == entry.digest()))
}

pub(super) fn is_quarantined(
    transaction: &ReadTransaction,
    shard_id: &PartOf,
    name: &ObjectName,
    entry: &Entry,
) -> DbResult<bool> {
    let Some(damaged) = optional(transaction, DAMAGED)? else { return Ok(false) };
    let row = damaged.get((shard_id.set.as_str(), shard_id.part.number(), name.as_str()))?;
    Ok(row.is_some_and(|row| row.value() == encoded(entry)))
}

impl ReplicaStore {
    /// Quarantines an object if this is its current version, and returns the error for the reader.
    pub(super) fn quarantine(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
        reason: &str,
    ) -> ReplicaStoreError {
        if !matches!(self.read(|transaction| is_quarantined(transaction, shard_id, name, entry)), Ok(true)) {
            tracing::warn!(shard = %shard_id, object = %name, reason, "a replica of an object is damaged");
            let recorded = self.transact(0, |update| {
                if update.entry(shard_id, name)? == Some(*entry) {
                    let key = (shard_id.set.as_str(), shard_id.part.number(), name.as_str());
                    update.tables.damaged.insert(key, encoded(entry).as_slice())?;
                }
                Ok(())
            });
            self.damage_found.fetch_add(1, SeqCst);
            if let Err(error) = recorded {
                tracing::warn!(%error, "cannot quarantine the damaged object");
            }
        }
        ReplicaStoreError::ObjectDamaged { name: name.clone() }
    }

    pub(super) fn count_damaged(&self, transaction: &ReadTransaction) -> DbResult<()> {
        let count = optional(transaction, DAMAGED)?.map(|damaged| damaged.len()).transpose()?;
        self.quarantined.store(count.unwrap_or_default(), SeqCst);
        Ok(())
    }

    /// Returns the first `count_max` quarantined objects of a shard, and their total number.
    pub(crate) fn damaged(
        &self,
        shard_id: &PartOf,
        count_max: usize,
    ) -> Result<(Vec<(ObjectName, Entry)>, u64), ReplicaStoreError> {
        self.read(|transaction| {
            let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
            let (mut first, mut count) = (Vec::new(), 0);
            let Some(damaged) = optional(transaction, DAMAGED)? else { return Ok((first, count)) };
            for row in damaged.range((set, shard, "")..(set, shard + 1, ""))? {
                let (key, entry) = row?;
                count += 1;
                if first.len() < count_max {
                    first.push((ObjectName::new(key.value().2).map_err(corrupted)?, decoded(entry.value())?));
                }
            }
            Ok((first, count))
        })
    }

    /// Verifies the current objects of a shard from a cursor on, until about `budget` bytes are read.
    pub(crate) fn verify(
        &self,
        shard_id: &PartOf,
        mut next: Option<Cursor>,
        budget: u64,
    ) -> Result<Verified, ReplicaStoreError> {
        let (mut objects, mut bytes, mut spent, mut found) = (0, 0, 0, 0);
        while spent < budget {
            let within = next.as_ref().and_then(|cursor| cursor.within);
            let Some((name, entry)) = self.entry_at(shard_id, next.take().as_ref())? else { break };
            let from = within.filter(|(timestamp, _)| *timestamp == entry.stamp).map_or(0, |(_, at)| at);
            let reached = match self.verify_object(shard_id, &name, &entry, from, budget - spent) {
                Ok(reached) => reached,
                Err(ReplicaStoreError::ObjectDamaged { .. }) => {
                    found += 1;
                    entry.bytes()
                }
                Err(error) => return Err(error),
            };
            let (read, is_done) = (reached.saturating_sub(from), reached >= entry.bytes());
            objects += u64::from(is_done && entry.what != What::Removed);
            bytes += read;
            spent += read.max(ENTRY_COST_BYTES);
            next = Some(Cursor { name, within: (!is_done).then_some((entry.stamp, reached)) });
        }
        // On a full disk, recording the quarantine may have failed.
        Ok(Verified { next, objects, bytes, damaged: self.damaged(shard_id, 0)?.1.max(found) })
    }

    fn entry_at(
        &self,
        shard_id: &PartOf,
        cursor: Option<&Cursor>,
    ) -> Result<Option<(ObjectName, Entry)>, ReplicaStoreError> {
        let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
        let from = match cursor {
            Some(Cursor { name, within: None }) => Bound::Excluded((set, shard, name.as_str())),
            Some(Cursor { name, .. }) => Bound::Included((set, shard, name.as_str())),
            None => Bound::Included((set, shard, "")),
        };
        self.read(|transaction| {
            let range = (from, Bound::Excluded((set, shard + 1, "")));
            let Some(row) = transaction.open_table(ENTRIES)?.range_owned(range)?.next() else {
                return Ok(None);
            };
            let (key, entry) = row?;
            Ok(Some((ObjectName::new(key.value().2).map_err(corrupted)?, decoded(entry.value())?)))
        })
    }

    /// Verifies an object, starting at the offset `from`, and returns the offset reached. If a quarantined
    /// object turns out to be intact up to its end, it is released from quarantine. That can happen when an
    /// operator has restored its file.
    fn verify_object(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
        from: u64,
        budget: u64,
    ) -> Result<u64, ReplicaStoreError> {
        if entry.is_small() {
            return self.get(shard_id, name).map(|_| entry.bytes());
        }
        let Some(mut object) = self.open_object(shard_id, name, entry)? else { return Ok(entry.bytes()) };
        let mut at = from;
        while at < entry.bytes() && at - from < budget {
            at += self.read_chunk(&mut object, at)?.len() as u64;
        }
        if at >= entry.bytes()
            && self.read(|transaction| is_quarantined(transaction, shard_id, name, entry))?
        {
            self.transact(0, |update| update.end_quarantine(shard_id, name, entry))?;
        }
        Ok(at)
    }

    /// Checks the entire content of a large object for damage before its file is given to a task.
    pub(super) fn verify_for_task(
        &self,
        now_ms: u64,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
    ) -> Result<(), ReplicaStoreError> {
        if entry.bytes() <= SLOW_BYTES {
            return self.verify_object(shard_id, name, entry, 0, u64::MAX).map(drop);
        }
        let id = content_id(shard_id, name.as_str(), entry.stamp);
        let mut recent = self.recently_verified.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, at_ms| now_ms.abs_diff(*at_ms) < REUSED_FOR_MS);
        if let sorted::Entry::Vacant(unverified) = recent.entry(id) {
            self.verify_object(shard_id, name, entry, 0, u64::MAX)?;
            unverified.insert(now_ms);
        }
        Ok(())
    }

    /// For simulators: flips a bit of a small object, or drops its last byte. Returns whether the object exists and has bytes.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the index fails.
    #[doc(hidden)]
    pub fn inject_damage(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        truncate: bool,
    ) -> Result<bool, ReplicaStoreError> {
        self.transact(0, |update| {
            let Some(entry) = update.entry(shard_id, name)? else { return Ok(false) };
            let id = content_id(shard_id, name.as_str(), entry.stamp);
            let content = update.tables.contents.get(id)?.map(|content| content.value().to_vec());
            let mut content = content.unwrap_or_default();
            let Some(last) = content.pop() else { return Ok(false) };
            content.extend((!truncate).then_some(last.wrapping_add(1)));
            update.tables.contents.insert(id, content.as_slice())?;
            Ok(true)
        })
    }
}

impl super::write::IndexUpdate<'_, '_> {
    pub(super) fn is_quarantined(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
    ) -> DbResult<bool> {
        let row = self.tables.damaged.get((shard_id.set.as_str(), shard_id.part.number(), name.as_str()))?;
        Ok(row.is_some_and(|row| row.value() == encoded(entry)))
    }

    fn end_quarantine(&mut self, shard_id: &PartOf, name: &ObjectName, entry: &Entry) -> DbResult<()> {
        if self.is_quarantined(shard_id, name, entry)? {
            self.tables.damaged.remove((shard_id.set.as_str(), shard_id.part.number(), name.as_str()))?;
        }
        Ok(())
    }
}
