//! Former versions: overwritten and removed objects are kept for a day, unless their space is needed.

use redb::ReadableTable;

use super::write::{IndexUpdate, content_id, decoded, encoded};
use super::{DbResult, ENTRY_OVERHEAD_BYTES};
use crate::entry::{Entry, SMALL_BYTES_MAX, What};
use crate::name::{ObjectName, SetName};
use crate::shard::{Part, PartOf};
use crate::timestamp::Stamp;

/// How long an overwritten or removed version is kept, in milliseconds.
pub(super) const FORMER_RETENTION_MS: u64 = 24 * 60 * 60 * 1_000;

/// The maximum number of deletions in one batch, so that cleanup does not block writers for long.
pub(super) const DELETE_BATCH_MAX: usize = 1_000;

impl IndexUpdate<'_, '_> {
    /// Keeps a superseded entry as a former version. Tombstones are not kept, since they have no content to
    /// restore.
    pub(super) fn retire(&mut self, shard_id: &PartOf, name: &ObjectName, entry: &Entry) -> DbResult<()> {
        if entry.what == What::Removed {
            return Ok(());
        }
        let (set, shard, name, timestamp) =
            (shard_id.set.as_str(), shard_id.part.number(), name.as_str(), entry.stamp);
        let version = encoded(&(self.now_ms, entry));
        self.tables.former.insert((set, shard, name, timestamp.ms, timestamp.lot), version.as_slice())?;
        self.tables.former_times.insert((self.now_ms, set, shard, name, timestamp.ms, timestamp.lot), ())?;
        self.resize(shard_id, |size| size.former_bytes += entry.bytes() + ENTRY_OVERHEAD_BYTES)
    }

    /// Deletes former versions, the oldest first, until `bytes` more bytes fit. Returns whether they fit.
    pub(super) fn make_space(&mut self, bytes: u64) -> DbResult<bool> {
        while self.used.saturating_add(bytes) > self.bytes_max {
            if !self.evict_oldest(u64::MAX)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes the oldest former version if it was superseded before `before_ms`. Returns whether one was
    /// deleted.
    pub(super) fn evict_oldest(&mut self, before_ms: u64) -> DbResult<bool> {
        let oldest = self.tables.former_times.first()?.map(|(key, _)| {
            let (since_ms, set, shard, name, ms, tiebreak) = key.value();
            (since_ms, set.to_owned(), shard, name.to_owned(), Stamp { ms, lot: tiebreak })
        });
        let Some((since_ms, set, shard, name, timestamp)) = oldest.filter(|oldest| oldest.0 < before_ms)
        else {
            return Ok(false);
        };
        let corrupted =
            || redb::Error::Corrupted("a former version has an invalid set name or shard number".to_owned());
        let shard_id = PartOf {
            set: SetName::new(&set).map_err(|_| corrupted())?,
            part: Part::try_from(shard).map_err(|_| corrupted())?,
        };
        self.delete_version(&shard_id, &name, timestamp, since_ms)?;
        Ok(true)
    }

    /// Deletes a former version and its content.
    pub(super) fn delete_version(
        &mut self,
        shard_id: &PartOf,
        name: &str,
        timestamp: Stamp,
        since_ms: u64,
    ) -> DbResult<()> {
        let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
        self.tables.former_times.remove((since_ms, set, shard, name, timestamp.ms, timestamp.lot))?;
        let version = self.tables.former.remove((set, shard, name, timestamp.ms, timestamp.lot))?;
        let version = version.map(|version| decoded::<(u64, Entry)>(version.value())).transpose()?;
        if let Some((_, entry)) = version {
            self.drop_content(shard_id, name, &entry)?;
            let bytes = entry.bytes() + ENTRY_OVERHEAD_BYTES;
            self.resize(shard_id, |size| size.former_bytes = size.former_bytes.saturating_sub(bytes))?;
        }
        Ok(())
    }

    /// Deletes the content of an entry that no table refers to any longer.
    pub(super) fn drop_content(&mut self, shard_id: &PartOf, name: &str, entry: &Entry) -> DbResult<()> {
        let id = content_id(shard_id, name, entry.stamp);
        if entry.bytes() > SMALL_BYTES_MAX as u64 {
            let bytes = self.tables.files.remove(id)?.map_or(0, |bytes| bytes.value());
            self.file_bytes = self.file_bytes.saturating_sub(bytes);
            self.drop_hashes(id, bytes)?;
            self.obsolete_files.push(id);
        } else {
            self.tables.contents.remove(id)?;
            self.freed += entry.bytes();
        }
        self.freed += ENTRY_OVERHEAD_BYTES;
        Ok(())
    }
}
