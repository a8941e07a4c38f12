//! The size and checksum of a replica.

use serde::{Deserialize, Serialize};

use super::ENTRY_OVERHEAD_BYTES;
use super::tables::SizeRow;
use crate::entry::{Entry, What};

/// The size and checksum of one replica. Replicas with the same entries have the same checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Size {
    /// The number of entries, including tombstones.
    pub entries: u64,
    /// The number of objects and record batches, excluding tombstones.
    pub objects: u64,
    /// The total size of the current objects in bytes.
    pub bytes: u64,
    /// The number of bytes taken up by former versions of objects.
    pub former_bytes: u64,
    /// The sum of the fingerprints of all entries.
    pub sum: u128,
}

impl From<SizeRow> for Size {
    fn from((entries, objects, bytes, former_bytes, sum): SizeRow) -> Self {
        Self { entries, objects, bytes, former_bytes, sum }
    }
}

impl Size {
    pub(super) fn row(self) -> SizeRow {
        (self.entries, self.objects, self.bytes, self.former_bytes, self.sum)
    }

    /// Returns the estimated bytes that the replica takes on disk.
    pub(crate) fn disk_bytes(self) -> u64 {
        self.entries * ENTRY_OVERHEAD_BYTES + self.bytes + self.former_bytes
    }

    /// Adds an entry to the totals, or subtracts it if `adds` is false.
    pub(super) fn count(&mut self, entry: &Entry, fingerprint: u128, adds: bool) {
        let objects = u64::from(entry.what != What::Removed);
        if adds {
            self.entries += 1;
            self.objects += objects;
            self.bytes += entry.bytes();
            self.sum = self.sum.wrapping_add(fingerprint);
        } else {
            self.entries = self.entries.saturating_sub(1);
            self.objects = self.objects.saturating_sub(objects);
            self.bytes = self.bytes.saturating_sub(entry.bytes());
            self.sum = self.sum.wrapping_sub(fingerprint);
        }
    }
}
