//! The log of one origin (a control node in one generation): a version number for each write, and the latest
//! record of each key.
//!
//! All replicas at the same version of a log hold the same records. Tombstones are discarded up to the
//! *watermark*, which the origin raises. A replica that is behind the watermark may have missed a tombstone,
//! so it resyncs the whole log. It keeps its old records until the resync is complete, so that none is
//! missing in the meantime.

use std::collections::BTreeMap;

use phalanx_base::Boot;
use phalanx_base::sorted::{SortedMap, SortedSet};

use crate::Key;
use crate::config::Limits;
use crate::record::Record;
use crate::wire::{Delta, WireRecord};

/// One node's replica of an origin's log.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The version up to which the log has been received without gaps.
    known: u64,
    /// During a resync, the lowest `head` version of the deltas received so far. Every one of those deltas
    /// therefore accounts for all deletions up to this version. Outside a resync, this value is at most
    /// `known`.
    base: u64,
    /// The latest version at which this replica had caught up with its sender. `known` promises less: a delta
    /// omits a record whose replacement lies beyond the delta's end.
    complete: u64,
    watermark: u64,
    records: BTreeMap<Key, (u64, Record)>,
    by_version: SortedMap<u64, Key>,
    /// The versions of the records that hold no value: tombstones, and vacant records. A vacant record
    /// replaces one that lost a conflict long ago.
    dead: SortedSet<u64>,
    /// During a resync, the version numbers of the old records that the peer's deltas did not contain. Those
    /// records are deleted when the resync completes.
    stale: SortedSet<u64>,
    bytes: usize,
}

/// The reason why a delta was not applied. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeltaError {
    /// The delta contains no new versions.
    Old,
    /// The delta cannot be applied, because the log lacks versions that precede it.
    Gap,
    /// The log would exceed its limits.
    TooLarge,
}

impl Log {
    pub(crate) fn known(&self) -> u64 {
        self.known
    }

    /// Returns the log version up to which this replica has applied all deletions.
    pub(crate) fn base(&self) -> u64 {
        self.base.max(self.known)
    }

    pub(crate) fn complete(&self) -> u64 {
        self.complete
    }

    pub(crate) fn watermark(&self) -> u64 {
        self.watermark
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns whether a resync is in progress. The log cannot be relayed until it is complete.
    pub(crate) fn is_resyncing(&self) -> bool {
        self.known < self.base
    }

    pub(crate) fn record(&self, key: &Key) -> Option<&Record> {
        self.records.get(key).map(|(_, record)| record)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.records.iter().map(|(key, (_, record))| (key, record))
    }

    /// Returns whether a record fits within the log's limits and `bytes_free`, the space left for all logs.
    pub(crate) fn has_capacity(
        &self,
        key: &Key,
        record: &Record,
        bytes_free: usize,
        limits: &Limits,
    ) -> bool {
        let (records, bytes) = self.growth(std::iter::once((key, record)));
        self.len() + records <= limits.log_records_max
            && self.bytes + bytes <= limits.log_bytes_max
            && bytes <= bytes_free
    }

    /// Appends a record to the local node's log, with the next version.
    pub(crate) fn append(&mut self, key: Key, record: Record) {
        self.known += 1;
        self.put(self.known, key, record);
    }

    /// Raises the watermark of this node's own log, which is the version up to which tombstones are
    /// discarded. Returns the keys of the discarded tombstones. The change takes a new version number, so
    /// that it is replicated.
    pub(crate) fn raise_watermark(&mut self, watermark: u64) -> Vec<Key> {
        self.known += 1;
        self.watermark = watermark;
        self.discard_dead()
    }

    /// Raises the version of this node's own log above `claimed`, a version that a peer claims to have. Also
    /// raises the log's watermark (the version up to which tombstones are discarded), which makes all peers
    /// resync the log.
    pub(crate) fn restart_above(&mut self, claimed: u64) {
        self.known = self.known.max(claimed) + 1;
        self.watermark = self.known;
    }

    /// Returns the tombstones and vacant records in version order.
    pub(crate) fn dead(&self) -> impl Iterator<Item = (u64, &Key, &Record)> {
        self.dead.iter().filter_map(|version| {
            let key = self.by_version.get(version)?;
            Some((*version, key, self.record(key)?))
        })
    }

    /// Builds a delta with the log's records whose versions are in `from + 1..=to`. Adds records only while
    /// they fit into `budget` bytes, and subtracts the bytes used from `budget`. Returns `None` if nothing
    /// fits or the range is empty.
    pub(crate) fn delta(&self, origin: &Boot, from: u64, to: u64, budget: &mut usize) -> Option<Delta> {
        if from >= to || *budget < Delta::bytes_empty() {
            return None;
        }
        let (mut left, mut reached) = (*budget - Delta::bytes_empty(), to);
        let mut records = Vec::new();
        for (version, key) in self.by_version.range(from + 1..=to) {
            let Some(record) = self.record(key) else { continue };
            let bytes = WireRecord::bytes_max(key, record);
            if bytes > left {
                // The delta covers all versions before the record that does not fit.
                reached = version - 1;
                break;
            }
            left -= bytes;
            records.push(WireRecord::new(*version, key, record, origin));
        }
        if reached <= from {
            return None;
        }
        *budget = left;
        let (head, watermark) = (self.known, self.watermark);
        Some(Delta { origin: origin.clone(), from, to: reached, head, watermark, records })
    }

    /// Applies a delta of another node's log atomically. Returns the keys that changed.
    pub(crate) fn apply(
        &mut self,
        delta: &Delta,
        bytes_free: usize,
        limits: &Limits,
    ) -> Result<Vec<Key>, DeltaError> {
        let starts_resync = delta.watermark > self.base();
        if starts_resync && delta.from > 0 || delta.from > self.known {
            return Err(DeltaError::Gap);
        }
        if !starts_resync && delta.to <= self.known {
            return Err(DeltaError::Old);
        }
        let start = if starts_resync { 0 } else { self.known };
        let new = delta.records.iter().filter(|wire| wire.version > start);
        let new: Vec<(u64, Key, Record)> =
            new.map(|wire| (wire.version, wire.key.clone(), wire.record(&delta.origin))).collect();
        // During a resync, the new records may coexist with the old ones.
        let times = if starts_resync || self.is_resyncing() { 2 } else { 1 };
        let (records, bytes) = self.growth(new.iter().map(|(_, key, record)| (key, record)));
        if self.len() + records > limits.log_records_max.saturating_mul(times)
            || self.bytes + bytes > limits.log_bytes_max.saturating_mul(times)
            || bytes > bytes_free
        {
            return Err(DeltaError::TooLarge);
        }
        if starts_resync {
            (self.known, self.base) = (0, delta.head);
            self.stale.clear();
        }
        Ok(self.advance(delta, new))
    }

    fn advance(&mut self, delta: &Delta, new: Vec<(u64, Key, Record)>) -> Vec<Key> {
        if self.is_resyncing() {
            self.base = self.base.min(delta.head);
            let covered = self.by_version.range(self.known + 1..=delta.to).map(|(version, _)| *version);
            self.stale.extend(covered);
        }
        let mut changed = Vec::with_capacity(new.len());
        for (version, key, record) in new {
            self.stale.remove(&version);
            changed.push(key.clone());
            changed.extend(self.put(version, key, record));
        }
        self.known = delta.to;
        if delta.to == delta.head {
            self.complete = delta.to;
        }
        self.watermark = self.watermark.max(delta.watermark);
        if !self.is_resyncing() {
            for version in std::mem::take(&mut self.stale) {
                changed.extend(self.delete(version));
            }
            changed.extend(self.discard_dead());
        }
        changed
    }

    fn discard_dead(&mut self) -> Vec<Key> {
        let versions: Vec<u64> = self.dead.range(..=self.watermark).copied().collect();
        versions.into_iter().filter_map(|version| self.delete(version)).collect()
    }

    /// Returns how many records and bytes the log would gain if `new` were appended. Records in `new` that
    /// share a key are counted separately.
    fn growth<'a>(&self, new: impl Iterator<Item = (&'a Key, &'a Record)>) -> (usize, usize) {
        new.fold((0, 0), |(records, bytes), (key, record)| {
            let old = self.record(key);
            let more = record.bytes(key).saturating_sub(old.map_or(0, |old| old.bytes(key)));
            (records + usize::from(old.is_none()), bytes + more)
        })
    }

    /// Inserts a record, replacing any older record with the same key. If a record with a different key
    /// already has this version, removes that record and returns its key. Only a faulty node that relays the
    /// log can cause such a collision.
    fn put(&mut self, version: u64, key: Key, record: Record) -> Option<Key> {
        if let Some((old_version, _)) = self.records.get(&key) {
            self.delete(*old_version);
        }
        let displaced = self.delete(version);
        self.bytes += record.bytes(&key);
        if record.is_dead() {
            self.dead.insert(version);
        }
        self.by_version.insert(version, key.clone());
        self.records.insert(key, (version, record));
        displaced
    }

    fn delete(&mut self, version: u64) -> Option<Key> {
        let key = self.by_version.remove(&version)?;
        self.dead.remove(&version);
        self.stale.remove(&version);
        if let Some((_, record)) = self.records.remove(&key) {
            self.bytes -= record.bytes(&key);
        }
        Some(key)
    }
}

#[cfg(test)]
mod tests;
