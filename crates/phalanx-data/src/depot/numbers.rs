//! Records in the order in which they came to a copy: so an engine is given each of them once.
//!
//! A copy that is filled, or is back after it was let go, numbers what comes as any other. Once it was let go it is in another *life*: what an
//! engine has of an earlier one does not count.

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

/// What an engine of a copy has to know before it is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Numbering {
    /// How often the copy was let go here.
    pub life: u64,
    /// The number of the last records that have come.
    pub last: u64,
    /// What holds for the copy.
    pub orders: Orders,
}

/// Records that an engine has not been given yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Numbered {
    /// Their number.
    pub number: u64,
    /// When they were written.
    pub stamp: Stamp,
    /// What was written.
    pub content: Bytes,
}

impl Depot {
    /// How far the records of a copy are numbered; `None` where this worker has no such copy.
    ///
    /// # Errors
    /// [`DepotError`]: the disk does not say.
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

    /// The next records after a number, up to so many bytes, and at least one if there is one. What has left the copy is left out.
    ///
    /// # Errors
    /// [`DepotError::ObjectDamaged`] if one of them is damaged: skipping it would give wrong query results.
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
    /// Gives records the next number of their copy, in the change that brings them.
    pub(super) fn number(&mut self, of: &PartOf, name: &ObjectName) -> Outcome<()> {
        let key = (of.set.as_str(), of.part.number());
        let (life, last) = self.tables.numbers.get(key)?.map(|numbers| numbers.value()).unwrap_or_default();
        self.tables.records.insert((key.0, key.1, last + 1), name.as_str())?;
        self.tables.numbers.insert(key, (life, last + 1))?;
        Ok(())
    }

    /// Forgets the first numbers, as far as their records have left the copy. Says whether none of those is left.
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

    /// The copy is let go: what comes later is for another life of it.
    pub(super) fn end_life(&mut self, of: &PartOf) -> Outcome<()> {
        let key = (of.set.as_str(), of.part.number());
        let numbers = self.tables.numbers.get(key)?.map(|numbers| numbers.value());
        if let Some((life, last)) = numbers {
            self.tables.numbers.insert(key, (life + 1, last))?;
        }
        Ok(())
    }
}
