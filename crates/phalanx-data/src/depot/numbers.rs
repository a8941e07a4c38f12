//! Sequence numbers for records, in the order of their arrival at a replica, so that an engine receives each
//! record once.
//!
//! Records that arrive through repair are numbered like any others. Releasing a replica starts a new
//! *incarnation* (`life`), which invalidates the engine state of the previous one.

use bytes::Bytes;
use redb::ReadableTable;

use super::quarantine::verified_content;
use super::reading::corrupted;
use super::tables::{COPIES, ENTRIES, NUMBERS, RECORDS, SIZES};
use super::writing::{Changing, decoded};
use super::{Depot, DepotError, Outcome};
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::places::Orders;
use crate::stamp::Stamp;

/// The state of a replica's record sequence, which its engine must catch up with before a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Numbering {
    /// The replica's incarnation: the number of times that this worker has released it.
    pub life: u64,
    /// The sequence number of the last batch of records that arrived.
    pub last: u64,
    /// The configuration of the replica's shard.
    pub orders: Orders,
}

/// A batch of records, with its sequence number at one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Numbered {
    /// The sequence number of the batch.
    pub number: u64,
    /// The timestamp of the batch's write.
    pub stamp: Stamp,
    /// The encoded records.
    pub content: Bytes,
}

impl Depot {
    /// Returns the state of a replica's record sequence, or `None` if this worker has no such replica.
    ///
    /// # Errors
    /// [`DepotError`] if the index cannot be read.
    pub fn numbering(&self, of: &PartOf) -> Result<Option<Numbering>, DepotError> {
        self.read(|transaction| {
            let key = (of.set.as_str(), of.part.number());
            if transaction.open_table(SIZES)?.get(key)?.is_none() {
                return Ok(None);
            }
            let orders = transaction.open_table(COPIES)?.get(key)?;
            let orders = orders.map(|orders| decoded(orders.value())).transpose()?.unwrap_or_default();
            let numbers = transaction.open_table(NUMBERS)?.get(key)?.map(|numbers| numbers.value());
            let (life, last) = numbers.unwrap_or_default();
            Ok(Some(Numbering { life, last, orders }))
        })
    }

    /// Returns the record batches after the sequence number `after`: up to `bytes_max` bytes, but at least
    /// one batch if any exists. Skips deleted batches.
    ///
    /// # Errors
    /// [`DepotError::ObjectDamaged`] if a batch is damaged, since skipping it would give wrong query results.
    pub fn records(&self, of: &PartOf, after: u64, bytes_max: usize) -> Result<Vec<Numbered>, DepotError> {
        let found = self.read(|transaction| {
            let (set, part) = (of.set.as_str(), of.part.number());
            let entries = transaction.open_table(ENTRIES)?;
            let (mut found, mut bytes) = (Vec::new(), 0);
            for record in
                transaction.open_table(RECORDS)?.range((set, part, after + 1)..=(set, part, u64::MAX))?
            {
                let (key, name) = record?;
                let Some(entry) = entries.get((set, part, name.value()))? else { continue };
                let entry: Entry = decoded(entry.value())?;
                if entry.digest().is_none() || !entry.is_small() {
                    continue;
                }
                let Some(content) = verified_content(transaction, of, name.value(), &entry)? else {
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
        found.map_err(|(name, entry)| self.quarantine(of, &name, &entry, "its records have the wrong hash"))
    }
}

impl Changing<'_, '_> {
    /// Assigns the replica's next sequence number to a batch of records, in the transaction that writes the
    /// batch.
    pub(super) fn number(&mut self, of: &PartOf, name: &ObjectName) -> Outcome<()> {
        let key = (of.set.as_str(), of.part.number());
        let (life, last) = self.tables.numbers.get(key)?.map(|numbers| numbers.value()).unwrap_or_default();
        self.tables.records.insert((key.0, key.1, last + 1), name.as_str())?;
        self.tables.numbers.insert(key, (life, last + 1))?;
        Ok(())
    }

    /// Deletes the leading sequence numbers whose records were deleted, up to `count_max`. Returns whether
    /// none remain to delete.
    pub(super) fn forget_numbers(&mut self, of: &PartOf, count_max: usize) -> Outcome<bool> {
        let (set, part) = (of.set.as_str(), of.part.number());
        let mut gone = Vec::new();
        for record in self.tables.records.range((set, part, 0)..=(set, part, u64::MAX))? {
            let (key, name) = record?;
            if gone.len() == count_max || self.tables.entries.get((set, part, name.value()))?.is_some() {
                break;
            }
            gone.push(key.value().2);
        }
        for number in &gone {
            self.tables.records.remove((set, part, *number))?;
        }
        Ok(gone.len() < count_max)
    }

    /// Starts a new incarnation of a released replica, so that its engine is rebuilt if the replica returns.
    pub(super) fn end_life(&mut self, of: &PartOf) -> Outcome<()> {
        let key = (of.set.as_str(), of.part.number());
        let numbers = self.tables.numbers.get(key)?.map(|numbers| numbers.value());
        if let Some((life, last)) = numbers {
            self.tables.numbers.insert(key, (life + 1, last))?;
        }
        Ok(())
    }
}
