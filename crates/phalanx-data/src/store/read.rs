//! Reads from a replica store: objects, listings, former versions, and the list of replicas.

use std::fs::File;
use std::ops::Bound;

use bytes::Bytes;
use redb::{ReadTransaction, ReadableTable};
use serde::{Deserialize, Serialize};

use super::quarantine::{is_quarantined, verified_content};
use super::size::Size;
use super::tables::{ENTRIES, FORMER, REPLICAS, SIZES};
use super::write::{content_id, decoded};
use super::{DbResult, ReplicaStore, ReplicaStoreError, io_error};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::name::{ObjectName, SetName};
use crate::replica_set::Orders;
use crate::shard::{Part, PartOf};

/// A version of an object that a read found, with its bytes if it is small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The version's size, hash and timestamp.
    pub entry: Entry,
    /// The object's bytes; `None` for a tombstone, and for a large object, which is read as a transfer.
    pub content: Option<Bytes>,
}

/// One version in the history of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The version's size, hash and timestamp.
    pub entry: Entry,
    /// When the version was superseded, in milliseconds since the Unix epoch by the worker's clock; `None`
    /// for the current version.
    pub former_since_ms: Option<u64>,
}

pub(super) fn corrupted(error: impl std::fmt::Display) -> redb::Error {
    redb::Error::Corrupted(error.to_string())
}

/// Parses the shard from a table key.
pub(super) fn parse_shard((set, shard): (&str, u8)) -> DbResult<PartOf> {
    Ok(PartOf { set: SetName::new(set).map_err(corrupted)?, part: Part::try_from(shard).map_err(corrupted)? })
}

fn versions(transaction: &ReadTransaction, shard_id: &PartOf, name: &ObjectName) -> DbResult<Vec<Version>> {
    let (set, shard, name) = (shard_id.set.as_str(), shard_id.part.number(), name.as_str());
    let mut versions = Vec::new();
    if let Some(entry) = transaction.open_table(ENTRIES)?.get((set, shard, name))? {
        versions.push(Version { entry: decoded(entry.value())?, former_since_ms: None });
    }
    let all = (set, shard, name, 0, 0)..=(set, shard, name, u64::MAX, u64::MAX);
    for version in transaction.open_table(FORMER)?.range(all)?.rev() {
        let (since_ms, entry) = decoded(version?.1.value())?;
        versions.push(Version { entry, former_since_ms: Some(since_ms) });
    }
    Ok(versions)
}

impl ReplicaStore {
    /// Returns the current entry for a name, or `None` if the replica has no entry for it.
    ///
    /// # Errors
    /// [`ReplicaStoreError::ObjectDamaged`] if the object is quarantined or found to be damaged; another [`ReplicaStoreError`] if the index fails.
    pub fn get(&self, shard_id: &PartOf, name: &ObjectName) -> Result<Option<Found>, ReplicaStoreError> {
        self.find(shard_id, name, |transaction| {
            let entry = transaction.open_table(ENTRIES)?.get_owned((
                shard_id.set.as_str(),
                shard_id.part.number(),
                name.as_str(),
            ))?;
            entry.map(|entry| decoded(entry.value())).transpose()
        })
    }

    /// Looks up a version. Verifies the bytes of a small object, but only the file length of a large one.
    fn find(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        select: impl Fn(&ReadTransaction) -> DbResult<Option<Entry>>,
    ) -> Result<Option<Found>, ReplicaStoreError> {
        let found = self.read(|transaction| {
            let Some(entry) = select(transaction)? else { return Ok(None) };
            let (content, is_intact) = match entry.what {
                What::Removed => (None, true),
                _ if entry.is_small() => {
                    let content = verified_content(transaction, shard_id, name.as_str(), &entry)?;
                    (content.clone(), content.is_some())
                }
                _ => (None, !is_quarantined(transaction, shard_id, name, &entry)?),
            };
            Ok(Some((Found { entry, content }, is_intact)))
        })?;
        let Some((found, is_intact)) = found else { return Ok(None) };
        if !is_intact {
            return Err(self.quarantine(shard_id, name, &found.entry, "its bytes have the wrong hash"));
        }
        if !found.entry.is_small() {
            self.open_object(shard_id, name, &found.entry)?;
        }
        Ok(Some(found))
    }

    /// Returns all stored versions of an object, the newest first.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub fn history(&self, shard_id: &PartOf, name: &ObjectName) -> Result<Vec<Version>, ReplicaStoreError> {
        self.read(|transaction| versions(transaction, shard_id, name))
    }

    /// Returns the version of an object that has this digest.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub fn version(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        digest: ObjectDigest,
    ) -> Result<Option<Found>, ReplicaStoreError> {
        self.find(shard_id, name, |transaction| {
            let mut entries = versions(transaction, shard_id, name)?.into_iter().map(|version| version.entry);
            Ok(entries.find(|entry| entry.digest() == Some(digest)))
        })
    }

    /// Opens the raw file of a large object's version. Its bytes are not verified: compare their hash with
    /// the entry's.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the file is missing or cannot be opened.
    pub fn file(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
    ) -> Result<File, ReplicaStoreError> {
        let path = self.objects.path(content_id(shard_id, name.as_str(), entry.stamp));
        File::open(&path).map_err(|error| io_error(&path, error))
    }

    /// Lists up to `count_max` objects of a replica whose names start with `prefix` and sort after `after`,
    /// in name order.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub fn list(
        &self,
        shard_id: &PartOf,
        prefix: &str,
        after: Option<&ObjectName>,
        count_max: usize,
    ) -> Result<Vec<(ObjectName, Entry)>, ReplicaStoreError> {
        self.read(|transaction| {
            let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
            let from = match after {
                Some(after) if after.as_str() >= prefix => Bound::Excluded((set, shard, after.as_str())),
                _ => Bound::Included((set, shard, prefix)),
            };
            let mut listed = Vec::new();
            for entry in transaction.open_table(ENTRIES)?.range((from, Bound::Unbounded))? {
                let (key, value) = entry?;
                let (row_set, row_shard, name) = key.value();
                if (row_set, row_shard) != (set, shard)
                    || !name.starts_with(prefix)
                    || listed.len() == count_max
                {
                    break;
                }
                let entry: Entry = decoded(value.value())?;
                if matches!(entry.what, What::Object { .. }) {
                    listed.push((ObjectName::new(name).map_err(corrupted)?, entry));
                }
            }
            Ok(listed)
        })
    }

    /// Returns every replica in the store, with its shard configuration.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub fn copies(&self) -> Result<Vec<(PartOf, Orders)>, ReplicaStoreError> {
        Ok(self.sizes()?.into_iter().map(|(shard_id, shard_config, _)| (shard_id, shard_config)).collect())
    }

    /// Returns every replica in the store, with its shard configuration and size.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub fn sizes(&self) -> Result<Vec<(PartOf, Orders, Size)>, ReplicaStoreError> {
        self.read(|transaction| {
            let sizes = transaction.open_table(SIZES)?;
            let mut replicas = Vec::new();
            for row in transaction.open_table(REPLICAS)?.iter()? {
                let (key, shard_config) = row?;
                let (set, shard) = key.value();
                // A released replica leaves only its shard configuration behind.
                let Some(size) = sizes.get((set, shard))?.map(|size| Size::from(size.value())) else {
                    continue;
                };
                let shard_id = parse_shard((set, shard))?;
                replicas.push((shard_id, decoded(shard_config.value())?, size));
            }
            Ok(replicas)
        })
    }
}
