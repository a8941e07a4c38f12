//! The key-value map, as rows of the table `state`.
//!
//! The first byte of a row's key gives its kind:
//!
//! | byte | rest of the key | value |
//! |---|---|---|
//! | `e` | | the [`History`], once there are epochs |
//! | `h` | | the [`Header`], followed by the hash of the map once there are epochs |
//! | `k` | a key of the map | its [`Version`] and value |
//! | `t` | the name of a deleted object | its [`Version`] |
//! | `p` | | the greatest revision of a dropped tombstone |
//! | `s` | a client ID | the client's last proposal |
//! | `i` | a node name, a zero byte and a key | a staged row of that node's import |
//! | `r` | a key | its value in the staged restore |
//!
//! An *object* is the unit of a merge. It consists of a root key, and the keys that continue it with a zero byte.

use std::ops::Bound;

use bytes::Bytes;
use phalanx_base::sorted::SharedSort;
use redb::{ReadTransaction, ReadableTable, Table};
use serde::{Deserialize, Serialize};

use super::restore::Staging;
use super::{Result, STATE, StorageError, Writer, decode};
use crate::command::{Members, Version, encode};
use crate::rules::group::{Group, Position};
use crate::rules::history::History;
use crate::transaction::{StateEntry, weight};

/// The prefix of the application's keys.
pub(crate) const NAMESPACE: &str = "app/";

/// The prefix of claims and locks. They are valid only in the group that granted them, so takeovers, recoveries,
/// merges and restores delete them.
pub(crate) const CLAIMS: &str = "claim/";

/// The prefix of MQTT sessions and their messages. Snapshot files lack them and restores keep them, because an
/// older copy would deliver messages twice.
pub const MQTT: &str = "mqtt/";

/// The prefix of the objects that lost a conflict in a merge. The timestamp of the losing write, a slash and the
/// original key follow.
pub const CONFLICTS: &str = "conflict/";

const HISTORY: &[u8] = b"e";
pub(super) const HEADER: &[u8] = b"h";
const PRUNED: &[u8] = b"p";
pub(crate) const KEY: u8 = b'k';
pub(super) const TOMBSTONE: u8 = b't';
pub(super) const SESSION: u8 = b's';
pub(super) const STAGED: u8 = b'i';
pub(super) const RESTORED: u8 = b'r';

/// The number of tombstones at which the older half is dropped. A merge then infers those deletions from an
/// [`Inventory`](crate::command::Inventory).
const TOMBSTONES_MAX: u64 = 100_000;

/// The number of changed keys above which a change is reported as [`Changes::Everything`].
const CHANGED_KEYS_MAX: usize = 1_024;

/// A table with the rows of the state.
pub(crate) trait Rows: ReadableTable<&'static [u8], &'static [u8]> {}

impl<T: ReadableTable<&'static [u8], &'static [u8]>> Rows for T {}

/// The summary of a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The group from which the state comes, or `None` if the node has no state.
    pub(crate) group: Option<Group>,
    /// The last applied entry, or `None` if the replica follows no log.
    pub(crate) applied: Option<Position>,
    /// The last applied membership, and the position of its entry.
    pub(crate) members: (Option<Position>, Members),
    pub(crate) revision: u64,
    /// The total weight of all keys and values.
    pub(crate) bytes: u64,
    pub(crate) conflicts: u64,
    /// The greatest revision and the greatest timestamp of any write.
    pub(super) newest: Version,
    /// The value of `newest` when the group was founded. It includes inherited writes that were not known to be
    /// committed.
    pub(super) inherited: Version,
    pub(super) tombstones: u64,
    pub(super) sessions: u64,
    pub(super) staging: Option<Staging>,
    #[serde(skip)]
    pub(crate) history: History,
    /// The exclusive or of the hashes of all keys with their rows, once there are epochs.
    #[serde(skip)]
    pub(super) digest: u64,
}

/// The keys that a write to the replica has changed.
#[derive(Debug)]
pub(crate) enum Changes {
    Keys(Vec<String>),
    Everything,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Keys(keys) if keys.is_empty())
    }

    /// Returns whether a key that starts with `prefix` may have changed.
    pub(crate) fn affect(&self, prefix: &str) -> bool {
        match self {
            Self::Keys(keys) => keys.iter().any(|key| key.starts_with(prefix)),
            Self::Everything => true,
        }
    }

    fn add(&mut self, key: &str) {
        match self {
            Self::Keys(keys) if keys.len() < CHANGED_KEYS_MAX => keys.push(key.to_owned()),
            _ => *self = Self::Everything,
        }
    }
}

pub(crate) fn row_key(kind: u8, key: impl AsRef<[u8]>) -> Vec<u8> {
    [&[kind], key.as_ref()].concat()
}

/// Returns the root key of the object that `key` belongs to.
pub(super) fn root_of(key: &str) -> &str {
    key.split_once('\0').map_or(key, |(root, _)| root)
}

pub(crate) fn text(key: &[u8]) -> Result<&str> {
    std::str::from_utf8(key).map_err(|_| StorageError::Damaged("a key is not UTF-8".to_owned()))
}

pub(crate) fn header(rows: &impl Rows) -> Result<Header> {
    let Some(row) = rows.get(HEADER)? else { return Ok(Header::default()) };
    let Some(history) = rows.get(HISTORY)? else { return decode(row.value()) };
    let ((mut header, digest), history): ((Header, u64), History) =
        (decode(row.value())?, decode(history.value())?);
    header.group.iter_mut().for_each(|group| group.is_strict = history.is_strict);
    Ok(Header { history, digest, ..header })
}

impl Header {
    /// Adds a key's row to the hash of the map, or removes it.
    fn toggle(&mut self, key: &[u8], row: &[u8]) {
        if self.history.has_epochs() {
            self.digest ^= row_hash(key, row);
        }
    }
}

fn row_hash(key: &[u8], row: &[u8]) -> u64 {
    let hash = blake3::Hasher::new().update(key).update(row).finalize();
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// The hash of the rows that a copy of the map has passed so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct Digest(u64);

impl Digest {
    /// Adds a row of the table. Only the rows of keys count.
    pub(crate) fn add(&mut self, row_key: &[u8], row: &[u8]) {
        if let [KEY, key @ ..] = row_key {
            self.0 ^= row_hash(key, row);
        }
    }

    /// Checks a complete copy against its header. This finds the damage that version 0.1.14 has copied into valid pages.
    pub(crate) fn verify(self, header: &Header) -> Result<()> {
        if !header.history.has_epochs() || self.0 == header.digest {
            return Ok(());
        }
        let reason =
            "its values do not match their hash; replace the node that has it, or restore a snapshot";
        Err(StorageError::Damaged(reason.to_owned()))
    }
}

/// Returns the greatest revision of a dropped tombstone, or 0. Replicas of one group may differ in it.
pub(super) fn pruned_revision(rows: &impl Rows) -> Result<u64> {
    rows.get(PRUNED)?.map_or(Ok(0), |row| decode(row.value()))
}

/// Returns the version and the value of a key.
pub(crate) fn get(rows: &impl Rows, key: &str) -> Result<Option<(Version, Bytes)>> {
    rows.get(row_key(KEY, key).as_slice())?.map(|row| decode(row.value())).transpose()
}

/// Returns the version of the row of the given kind, without copying its value.
pub(super) fn version(rows: &impl Rows, kind: u8, key: &str) -> Result<Option<Version>> {
    rows.get(row_key(kind, key).as_slice())?.map(|row| decode(row.value())).transpose()
}

/// Passes the rows that start with `prefix` to `visit` in order, from `start` until `visit` returns false.
pub(crate) fn scan_from(
    rows: &impl Rows,
    prefix: &[u8],
    start: Bound<&[u8]>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<()> {
    for row in rows.range((start, Bound::Unbounded))? {
        let (key, value) = row?;
        if !key.value().starts_with(prefix) || !visit(key.value(), value.value())? {
            break;
        }
    }
    Ok(())
}

/// Passes all rows that start with `prefix` to `visit` in order.
pub(super) fn scan(
    rows: &impl Rows,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    scan_from(rows, prefix, Bound::Included(prefix), |key, value| visit(key, value).map(|()| true))
}

/// Returns the keys that start with `prefix`, each with the weight of its entry.
pub(super) fn keys(rows: &impl Rows, prefix: &str) -> Result<Vec<(String, u64)>> {
    let mut keys = Vec::new();
    scan(rows, &row_key(KEY, prefix), |key, row| {
        let key = text(&key[1..])?;
        keys.push((key.to_owned(), stored_weight(key, row)?));
        Ok(())
    })?;
    Ok(keys)
}

/// Returns the entry of a key.
pub(crate) fn entry(reader: &ReadTransaction, key: &str) -> Result<Option<StateEntry>> {
    let found = get(&reader.open_table(STATE)?, key)?;
    Ok(found.map(|(version, value)| StateEntry { key: key.to_owned(), value, revision: version.revision }))
}

/// Returns the entries whose keys start with `prefix`, sorted by key.
pub(crate) fn entries(reader: &ReadTransaction, prefix: &str) -> Result<Vec<StateEntry>> {
    let mut entries = Vec::new();
    scan(&reader.open_table(STATE)?, &row_key(KEY, prefix), |key, row| {
        let (version, value): (Version, Bytes) = decode(row)?;
        entries.push(StateEntry { key: text(&key[1..])?.to_owned(), value, revision: version.revision });
        Ok(())
    })?;
    Ok(entries)
}

/// The map within a write transaction.
pub(super) struct Map<'t> {
    pub(super) rows: Table<'t, &'static [u8], &'static [u8]>,
    pub(super) header: Header,
    changes: &'t mut Changes,
}

impl Writer {
    /// Changes the map, and publishes the changes once the transaction has committed.
    pub(super) fn edit<T>(&mut self, edit: impl FnOnce(&mut Map<'_>) -> Result<T>) -> Result<T> {
        let rows = self.transaction.open_table(STATE)?;
        let mut map = Map { header: header(&rows)?, rows, changes: &mut self.changes };
        let before = map.header.history.clone();
        let value = edit(&mut map)?;
        if map.header.tombstones >= TOMBSTONES_MAX {
            map.header.tombstones = map.drop_older_half(TOMBSTONE)?;
        }
        let Map { rows, header, .. } = &mut map;
        if header.history != before {
            rows.insert(HISTORY, encode(&header.history).as_ref())?;
        }
        let row =
            if header.history.has_epochs() { encode(&(&header, header.digest)) } else { encode(header) };
        rows.insert(HEADER, row.as_ref())?;
        self.header = Some(map.header);
        Ok(value)
    }
}

impl Map<'_> {
    /// Returns the version of a write to `key` at the current revision.
    pub(super) fn next_version(&self, key: &str, unix_ms: u64) -> Result<Version> {
        let previous = match version(&self.rows, KEY, key)? {
            None if self.header.tombstones > 0 => version(&self.rows, TOMBSTONE, key)?,
            previous => previous,
        };
        let earliest = previous.map_or(0, |previous| previous.timestamp.saturating_add(1));
        Ok(Version { revision: self.header.revision, timestamp: unix_ms.max(earliest) })
    }

    pub(super) fn put(&mut self, key: &str, version: Version, value: &[u8]) -> Result<()> {
        let row = encode(&(version, Bytes::copy_from_slice(value)));
        let previous = self.rows.insert(row_key(KEY, key).as_slice(), row.as_ref())?;
        self.header.toggle(key.as_bytes(), &row);
        previous.iter().for_each(|row| self.header.toggle(key.as_bytes(), row.value()));
        let previous = previous.map(|row| stored_weight(key, row.value())).transpose()?;
        self.header.bytes = self.header.bytes + weight(key, value) as u64 - previous.unwrap_or(0);
        self.header.newest =
            Version { timestamp: version.timestamp.max(self.header.newest.timestamp), ..version };
        if previous.is_none() {
            self.header.conflicts += u64::from(is_conflict(key));
            if self.header.tombstones > 0 && self.rows.remove(row_key(TOMBSTONE, key).as_slice())?.is_some() {
                self.header.tombstones -= 1;
            }
        }
        self.changes.add(key);
        Ok(())
    }

    /// Removes a key without leaving a tombstone. Returns whether it existed.
    pub(super) fn remove(&mut self, key: &str) -> Result<bool> {
        let Some(row) = self.rows.remove(row_key(KEY, key).as_slice())? else { return Ok(false) };
        self.header.toggle(key.as_bytes(), row.value());
        self.header.bytes -= stored_weight(key, row.value())?;
        self.header.conflicts -= u64::from(is_conflict(key));
        self.changes.add(key);
        Ok(true)
    }

    /// Removes a key, and leaves a tombstone if it is the root of an object.
    pub(super) fn delete(&mut self, key: &str, unix_ms: u64) -> Result<()> {
        let version = self.next_version(key, unix_ms)?;
        if self.remove(key)? && root_of(key) == key && !key.starts_with(CLAIMS) {
            self.bury(key, version)?;
        }
        Ok(())
    }

    /// Writes the tombstone of an object.
    pub(super) fn bury(&mut self, root: &str, version: Version) -> Result<()> {
        let is_new =
            self.rows.insert(row_key(TOMBSTONE, root).as_slice(), encode(&version).as_ref())?.is_none();
        self.header.tombstones += u64::from(is_new);
        Ok(())
    }

    pub(super) fn keys(&self, prefix: &str) -> Result<Vec<(String, u64)>> {
        keys(&self.rows, prefix)
    }

    /// Computes the hash of the map from all of its rows.
    pub(super) fn rehash(&mut self) -> Result<()> {
        self.header.digest = 0;
        scan(&self.rows, &[KEY], |key, row| {
            self.header.toggle(&key[1..], row);
            Ok(())
        })
    }

    /// Deletes all claims and locks.
    pub(super) fn void_claims(&mut self) -> Result<()> {
        self.keys(CLAIMS)?.iter().try_for_each(|(key, _)| self.remove(key).map(drop))
    }

    /// Continues above `revision`, and above the wall clock in microseconds. The clock stands for the revisions
    /// that an unreachable replica may have reached, so that fencing tokens do not go backwards.
    pub(super) fn raise_revision(&mut self, revision: u64, unix_ms: u64) {
        self.header.revision = self.header.revision.max(revision).max(unix_ms.saturating_mul(1_000)) + 1;
    }

    /// Removes the older half of the rows of a kind whose values start with a revision. Returns how many remain.
    pub(super) fn drop_older_half(&mut self, kind: u8) -> Result<u64> {
        let mut rows = Vec::new();
        scan(&self.rows, &[kind], |key, row| {
            rows.push((decode::<u64>(row)?, key.to_vec()));
            Ok(())
        })?;
        rows.shared_sort();
        let (older, newer) = rows.split_at(rows.len() / 2);
        for (_, key) in older {
            self.rows.remove(key.as_slice())?;
        }
        if let (TOMBSTONE, Some((revision, _))) = (kind, older.last()) {
            self.rows.insert(PRUNED, encode(revision).as_ref())?;
        }
        Ok(newer.len() as u64)
    }
}

pub(super) fn stored_weight(key: &str, row: &[u8]) -> Result<u64> {
    let (_, value): (Version, &[u8]) = decode(row)?;
    Ok(weight(key, value) as u64)
}

fn is_conflict(key: &str) -> bool {
    key.starts_with(CONFLICTS) && root_of(key) == key
}
