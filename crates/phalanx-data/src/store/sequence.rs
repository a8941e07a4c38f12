//! Sequence numbers for records, in the order of their arrival at a replica, so that an engine receives each
//! record once.
//!
//! Records that arrive through repair are numbered like any others. Releasing a replica starts a new
//! *incarnation* (`life`), which invalidates the engine state of the previous one.

use bytes::Bytes;
use redb::ReadableTable;

use super::quarantine::verified_content;
use super::read::corrupted;
use super::tables::{ENTRIES, RECORDS, REPLICAS, SEQUENCES, SIZES};
use super::write::{IndexUpdate, decoded};
use super::{DbResult, ReplicaStore, ReplicaStoreError};
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::replica_set::Orders;
use crate::shard::PartOf;
use crate::timestamp::Stamp;

/// The state of the sequence in which a replica numbers its incoming records. The replica's query engine must
/// catch up with this sequence before it answers a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Numbering {
    /// The number of times that this worker has released (deleted) its replica of the shard. It distinguishes
    /// the current replica from earlier ones.
    pub life: u64,
    /// The sequence number of the last batch of records that arrived.
    pub last: u64,
    /// The configuration of the replica's shard.
    pub orders: Orders,
}

/// A batch of records, with the sequence number that one replica assigned to it on arrival.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Numbered {
    /// The sequence number of the batch.
    pub number: u64,
    /// The timestamp of the batch's write.
    pub stamp: Stamp,
    /// The encoded records.
    pub content: Bytes,
}

impl ReplicaStore {
    /// Returns the state of a replica's record sequence, or `None` if this worker has no such replica.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the index cannot be read.
    pub fn numbering(&self, shard_id: &PartOf) -> Result<Option<Numbering>, ReplicaStoreError> {
        self.read(|transaction| {
            let key = (shard_id.set.as_str(), shard_id.part.number());
            if transaction.open_table(SIZES)?.get(key)?.is_none() {
                return Ok(None);
            }
            let shard_config = transaction.open_table(REPLICAS)?.get_owned(key)?;
            let shard_config = shard_config
                .map(|shard_config| decoded(shard_config.value()))
                .transpose()?
                .unwrap_or_default();
            let numbers = transaction.open_table(SEQUENCES)?.get(key)?.map(|numbers| numbers.value());
            let (incarnation, last) = numbers.unwrap_or_default();
            Ok(Some(Numbering { life: incarnation, last, orders: shard_config }))
        })
    }

    /// Returns the record batches after the sequence number `after`: up to `bytes_max` bytes, but at least
    /// one batch if any exists. Skips deleted batches.
    ///
    /// # Errors
    /// [`ReplicaStoreError::ObjectDamaged`] if a batch is damaged, since skipping it would give wrong query results.
    pub fn records(
        &self,
        shard_id: &PartOf,
        after: u64,
        bytes_max: usize,
    ) -> Result<Vec<Numbered>, ReplicaStoreError> {
        let found = self.read(|transaction| {
            let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
            let entries = transaction.open_table(ENTRIES)?;
            let (mut found, mut bytes) = (Vec::new(), 0);
            for record in
                transaction.open_table(RECORDS)?.range((set, shard, after + 1)..=(set, shard, u64::MAX))?
            {
                let (key, name) = record?;
                let Some(entry) = entries.get((set, shard, name.value()))? else { continue };
                let entry: Entry = decoded(entry.value())?;
                if entry.digest().is_none() || !entry.is_small() {
                    continue;
                }
                let Some(content) = verified_content(transaction, shard_id, name.value(), &entry)? else {
                    return Ok(Err((ObjectName::new(name.value()).map_err(corrupted)?, entry)));
                };
                bytes += content.len();
                if bytes > bytes_max && !found.is_empty() {
                    break;
                }
                found.push(Numbered { number: key.value().2, stamp: entry.stamp, content });
            }
            Ok(Ok(found))
        })?;
        found.map_err(|(name, entry)| {
            self.quarantine(shard_id, &name, &entry, "its records have the wrong hash")
        })
    }
}

impl IndexUpdate<'_, '_> {
    /// Assigns the replica's next sequence number to a batch of records, in the transaction that writes the
    /// batch.
    pub(super) fn assign_sequence(&mut self, shard_id: &PartOf, name: &ObjectName) -> DbResult<()> {
        let key = (shard_id.set.as_str(), shard_id.part.number());
        let (incarnation, last) =
            self.tables.sequences.get(key)?.map(|numbers| numbers.value()).unwrap_or_default();
        self.tables.records.insert((key.0, key.1, last + 1), name.as_str())?;
        self.tables.sequences.insert(key, (incarnation, last + 1))?;
        Ok(())
    }

    /// Deletes up to `count_max` of a shard's oldest sequence numbers, and stops at the first one whose
    /// record still exists. Returns whether the trimming is finished.
    pub(super) fn trim_sequence(&mut self, shard_id: &PartOf, count_max: usize) -> DbResult<bool> {
        let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
        let mut obsolete = Vec::new();
        for record in self.tables.records.range((set, shard, 0)..=(set, shard, u64::MAX))? {
            let (key, name) = record?;
            if obsolete.len() == count_max || self.tables.entries.get((set, shard, name.value()))?.is_some() {
                break;
            }
            obsolete.push(key.value().2);
        }
        for number in &obsolete {
            self.tables.records.remove((set, shard, *number))?;
        }
        Ok(obsolete.len() < count_max)
    }

    /// Increments the incarnation number of a replica that this worker has released. If the worker later
    /// holds the replica again, the new number causes its record engine to be rebuilt.
    pub(super) fn end_incarnation(&mut self, shard_id: &PartOf) -> DbResult<()> {
        let key = (shard_id.set.as_str(), shard_id.part.number());
        let numbers = self.tables.sequences.get(key)?.map(|numbers| numbers.value());
        if let Some((incarnation, last)) = numbers {
            self.tables.sequences.insert(key, (incarnation + 1, last))?;
        }
        Ok(())
    }
}
