//! Checksums with which two replicas find their differences: by day, then by minute, then by name.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use redb::ReadableTable;

use super::tables::{ENTRIES, MINUTES, TIMES};
use super::write::decoded;
use super::{ReplicaStore, ReplicaStoreError};
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::shard::PartOf;
use crate::timestamp::Stamp;

/// The entry count and checksum of a replica over a range of minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    /// The first minute of the range, counted from the Unix epoch.
    pub minute: u64,
    /// The number of entries in the time range that this checksum covers.
    pub count: u64,
    /// The checksum of the entries in a time range: the sum of their fingerprints, wrapping on overflow.
    pub sum: u128,
}

impl ReplicaStore {
    /// Returns up to `count_max` checksums of a replica's entries: one for each interval of `step` minutes in
    /// which entries were written.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the index cannot be read.
    pub fn sums(
        &self,
        shard_id: &PartOf,
        minutes: Range<u64>,
        step: u64,
        count_max: usize,
    ) -> Result<Vec<Sum>, ReplicaStoreError> {
        let step = step.max(1);
        self.read(|transaction| {
            let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
            let mut sums: Vec<Sum> = Vec::new();
            if minutes.is_empty() {
                return Ok(sums);
            }
            let range = (set, shard, minutes.start)..(set, shard, minutes.end);
            for minute in transaction.open_table(MINUTES)?.range(range)? {
                let (key, value) = minute?;
                let (minute, (count, sum)) = (key.value().2, value.value());
                let minute = minute - minute % step;
                if let Some(last) = sums.last_mut().filter(|last| last.minute == minute) {
                    last.count += count;
                    last.sum = last.sum.wrapping_add(sum);
                } else if sums.len() < count_max {
                    sums.push(Sum { minute, count, sum });
                } else {
                    break;
                }
            }
            Ok(sums)
        })
    }

    /// Returns up to `count_max` entries written in a range of minutes, in timestamp order, starting after
    /// `after`.
    ///
    /// # Errors
    /// Fails like [`sums`](Self::sums).
    pub fn written_in(
        &self,
        shard_id: &PartOf,
        minutes: Range<u64>,
        after: Option<&(Stamp, ObjectName)>,
        count_max: usize,
    ) -> Result<Vec<(ObjectName, Entry)>, ReplicaStoreError> {
        self.read(|transaction| {
            let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
            let entries = transaction.open_table(ENTRIES)?;
            let (timestamp, name) = match after {
                Some((timestamp, name)) => (*timestamp, name.as_str()),
                None => (Stamp { ms: minutes.start.saturating_mul(60_000), lot: 0 }, ""),
            };
            let mut found = Vec::new();
            let from = (set, shard, timestamp.ms, timestamp.lot, name);
            for time in transaction.open_table(TIMES)?.range(from..)? {
                let time = time?;
                let key = time.0.value();
                let (row_set, row_shard, ms, _, name) = key;
                if (row_set, row_shard) != (set, shard)
                    || ms / 60_000 >= minutes.end
                    || found.len() == count_max
                {
                    break;
                }
                if after.is_some() && key == from {
                    continue;
                }
                if let Some(entry) = entries.get((set, shard, name))? {
                    let name = ObjectName::new(name);
                    let name = name.map_err(|error| redb::Error::Corrupted(error.to_string()))?;
                    found.push((name, decoded(entry.value())?));
                }
            }
            Ok(found)
        })
    }
}
