//! All logs of a node, and the winning record of each key.
//!
//! The winner of each key is cached, because it is read often. When a log changes, only the affected keys are
//! merged again, each from only the logs that hold it.
//!
//! Records restored from a snapshot act as an extra log that is not replicated. Readers see them at once, and
//! any later record in a log wins over them.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, planted};

use crate::changes::Changes;
use crate::config::{MetadataConfig, Rule};
use crate::log::{DeltaError, Log};
use crate::record::{Content, Order, Record, Stamp};
use crate::wire::Delta;
use crate::{Key, Table};

/// The current value of a key, with its timestamp and the node whose log holds it. If several nodes wrote the
/// key, this is the value that won the conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The entry's key.
    pub key: &'a Key,
    /// The entry's value.
    pub value: &'a Bytes,
    /// When the value was written, and by which node.
    pub stamp: &'a Stamp,
    /// The value's rank in a [`Rule::Greatest`] table.
    pub order: Order,
    /// The node and generation whose log holds the record. This differs from the record's writer if another
    /// node has taken the record over. For a record that was loaded from disk and is not in any log yet, it
    /// is the local node.
    pub origin: &'a Boot,
}

/// The merged state of one key: the record that wins among the records in all logs, and the logs that have a
/// record for the key.
#[derive(Debug)]
struct Merged {
    winner: Record,
    origin: Boot,
    holders: Vec<Boot>,
    /// Whether the key's winning record was restored from a snapshot, and is newer than any record for that
    /// key in the logs.
    is_restored: bool,
}

#[derive(Debug)]
pub(crate) struct Replica {
    own: Boot,
    config: MetadataConfig,
    logs: SortedMap<Boot, Log>,
    merged: BTreeMap<Key, Merged>,
    restored: SortedMap<Key, Record>,
    /// The number of records restored from a snapshot that are newer than any record for the same key in the
    /// logs.
    unconfirmed: usize,
    bytes: usize,
    pub(crate) changes: Changes,
}

impl Replica {
    pub(crate) fn new(own: Boot, config: MetadataConfig) -> Self {
        let logs = SortedMap::from([(own.clone(), Log::default())]);
        Self {
            own,
            config,
            logs,
            merged: BTreeMap::new(),
            restored: SortedMap::new(),
            unconfirmed: 0,
            bytes: 0,
            changes: Changes::default(),
        }
    }

    pub(crate) fn rule(&self, table: &Table) -> Option<Rule> {
        self.config.tables.get(table).copied()
    }

    pub(crate) fn config(&self) -> &MetadataConfig {
        &self.config
    }

    pub(crate) fn logs(&self) -> &SortedMap<Boot, Log> {
        &self.logs
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn own_log(&self) -> &Log {
        self.logs.get(&self.own).expect("the local log is created at the start and never dropped")
    }

    /// Returns the record of a key that wins over those in all other logs, and the node whose log holds it.
    /// The record can be a tombstone.
    pub(crate) fn winner(&self, key: &Key) -> Option<(&Boot, &Record)> {
        self.merged.get(key).map(|merged| (&merged.origin, &merged.winner))
    }

    /// Returns the origin of each log that holds a record for `key`. An origin is the control node process
    /// that wrote the log.
    pub(crate) fn holders(&self, key: &Key) -> &[Boot] {
        self.merged.get(key).map_or(&[], |merged| &merged.holders)
    }

    pub(crate) fn entry(&self, key: &Key) -> Option<Entry<'_>> {
        self.merged.get_key_value(key).and_then(|(key, merged)| merged.entry(key))
    }

    pub(crate) fn table<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = Entry<'a>> {
        let from = Key::first_of(table);
        let of_table = self.merged.range(from..).take_while(move |(key, _)| key.table() == table);
        of_table.filter_map(|(key, merged)| merged.entry(key))
    }

    /// Returns every winning record, including tombstones.
    pub(crate) fn winners(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.merged.iter().map(|(key, merged)| (key, &merged.winner))
    }

    /// Compares two records of `key` by its table's rule. Returns `None` if the table is not declared.
    pub(crate) fn compare(&self, key: &Key, a: (&Boot, &Record), b: (&Boot, &Record)) -> Option<Ordering> {
        Some(a.1.compare(a.0, b.1, b.0, self.rule(key.table())?))
    }

    pub(crate) fn has_capacity(&self, key: &Key, record: &Record) -> bool {
        self.own_log().has_capacity(key, record, self.bytes_free(), &self.config.limits)
    }

    /// Appends a record to the local log, without checking the limits.
    pub(crate) fn append(&mut self, key: &Key, record: Record) {
        self.with_own(|log| {
            log.append(key.clone(), record);
            vec![key.clone()]
        });
    }

    /// Applies `change` to this node's own log. `change` returns the keys that it modified, and the winning
    /// record of each of those keys is then updated.
    pub(crate) fn with_own(&mut self, change: impl FnOnce(&mut Log) -> Vec<Key>) {
        let own = self.own.clone();
        let log = self.logs.entry(own.clone()).or_default();
        let before = log.bytes();
        let changed = change(log);
        self.bytes = self.bytes - before + log.bytes();
        changed.iter().for_each(|key| self.merge(&own, key));
    }

    /// Applies a delta of another origin's log. Nothing is changed on error.
    pub(crate) fn apply(&mut self, delta: &Delta) -> Result<(), DeltaError> {
        let bytes_free = self.bytes_free();
        let mut unknown = Log::default();
        let known = self.logs.get_mut(&delta.origin);
        let is_new = known.is_none();
        let log = known.unwrap_or(&mut unknown);
        let before = log.bytes();
        let changed = log.apply(delta, bytes_free, &self.config.limits)?;
        self.bytes = self.bytes - before + log.bytes();
        if is_new {
            self.logs.insert(delta.origin.clone(), unknown);
        }
        changed.iter().for_each(|key| self.merge(&delta.origin, key));
        Ok(())
    }

    /// Drops the log that `origin` wrote. For each key in it, determines again which of the remaining records
    /// is current.
    pub(crate) fn drop_log(&mut self, origin: &Boot) {
        let Some(log) = self.logs.remove(origin) else { return };
        self.bytes -= log.bytes();
        log.records().for_each(|(key, _)| self.merge(origin, key));
    }

    /// Replaces the restored records, which are the records that this node loaded from its snapshot after a
    /// restart.
    pub(crate) fn set_restored(&mut self, records: SortedMap<Key, Record>) {
        let own = self.own.clone();
        let former = std::mem::replace(&mut self.restored, records);
        let keys: SortedSet<Key> = former.into_keys().chain(self.restored.keys().cloned()).collect();
        keys.iter().for_each(|key| self.merge(&own, key));
    }

    /// Returns the restored records.
    pub(crate) fn restored(&self) -> &SortedMap<Key, Record> {
        &self.restored
    }

    /// Returns whether `key` has a record restored from a snapshot that is newer than any record for that key
    /// in the logs.
    pub(crate) fn is_unconfirmed(&self, key: &Key) -> bool {
        self.merged.get(key).is_some_and(|merged| merged.is_restored)
    }

    /// Returns whether any record restored from disk is newer than every log's record for the same key. Such
    /// a record has not been replicated yet.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        self.unconfirmed > 0
    }

    fn bytes_free(&self) -> usize {
        self.config.limits.total_bytes_max.saturating_sub(self.bytes)
    }

    /// Recomputes which of the records for `key` takes effect, after the log written by `origin` has changed.
    fn merge(&mut self, origin: &Boot, key: &Key) {
        let Some(rule) = self.rule(key.table()) else { return };
        let record_in = |boot: &Boot| {
            let record = self.logs.get(boot).and_then(|log| log.record(key));
            record.filter(|record| !record.is_vacant())
        };
        let mut holders =
            self.merged.get_mut(key).map(|merged| std::mem::take(&mut merged.holders)).unwrap_or_default();
        holders.retain(|holder| holder != origin);
        if record_in(origin).is_some() {
            // Nearly every key has a single holder, so avoid spare capacity.
            holders.reserve_exact(1);
            holders.push(origin.clone());
        }
        let records = holders.iter().filter_map(|holder| Some((holder, record_in(holder)?)));
        let best = records.max_by(|a, b| a.1.compare(a.0, b.1, b.0, rule).then_with(|| a.0.cmp(b.0)));
        let restored = self.restored.get(key).filter(|_| !planted!("nothing-remembered"));
        let restored = restored.filter(|restored| {
            best.is_none_or(|(holder, best)| restored.compare(&self.own, best, holder, rule).is_gt())
        });
        let is_restored = restored.is_some();
        let best = restored.map(|record| (&self.own, record)).or(best);
        let best = best.map(|(holder, record)| (holder.clone(), record.clone()));
        let before = self.merged.get(key).map(|merged| &merged.winner);
        if before.and_then(visible) != best.as_ref().and_then(|(_, record)| visible(record)) {
            self.changes.push(key);
        }
        let was_restored = self.merged.get(key).is_some_and(|merged| merged.is_restored);
        self.unconfirmed = self.unconfirmed + usize::from(is_restored) - usize::from(was_restored);
        match best {
            Some((origin, winner)) => {
                self.merged.insert(key.clone(), Merged { winner, origin, holders, is_restored });
            }
            None => {
                self.merged.remove(key);
            }
        }
    }
}

impl Merged {
    fn entry<'a>(&'a self, key: &'a Key) -> Option<Entry<'a>> {
        let value = visible(&self.winner)?.0;
        let Record { timestamp, order, .. } = &self.winner;
        Some(Entry { key, value, stamp: timestamp, order: *order, origin: &self.origin })
    }
}

/// Returns the fields of a record that readers see, or `None` for a tombstone or vacant record.
fn visible(record: &Record) -> Option<(&Bytes, &Stamp, Order)> {
    match &record.content {
        Content::Value(value) => Some((value, &record.timestamp, record.order)),
        Content::Removed | Content::Vacant => None,
    }
}
