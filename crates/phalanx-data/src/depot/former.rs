//! Former versions: overwritten and removed objects are kept for a day, unless their space is needed.

use redb::ReadableTable;

use super::writing::{Changing, content_id, decoded, encoded};
use super::{ENTRY_BYTES, Outcome};
use crate::entry::{Entry, SMALL_BYTES_MAX, What};
use crate::name::{ObjectName, SetName};
use crate::part::{Part, PartOf};
use crate::stamp::Stamp;

/// How long an overwritten or removed version is kept, in milliseconds.
pub(super) const FORMER_MS: u64 = 24 * 60 * 60 * 1_000;

/// The maximum number of deletions in one batch, so that cleanup does not block writers for long.
pub(super) const GONE_MAX: usize = 1_000;

impl Changing<'_, '_> {
    /// Keeps a superseded entry as a former version. Tombstones are not kept, since they have no content to
    /// restore.
    pub(super) fn retire(&mut self, of: &PartOf, name: &ObjectName, entry: &Entry) -> Outcome<()> {
        if entry.what == What::Removed {
            return Ok(());
        }
        let (set, part, name, stamp) = (of.set.as_str(), of.part.number(), name.as_str(), entry.stamp);
        let version = encoded(&(self.now_ms, entry));
        self.tables.former.insert((set, part, name, stamp.ms, stamp.lot), version.as_slice())?;
        self.tables.former_times.insert((self.now_ms, set, part, name, stamp.ms, stamp.lot), ())?;
        self.resize(of, |size| size.former_bytes += entry.bytes() + ENTRY_BYTES)
    }

    /// Deletes former versions, the oldest first, until `bytes` more bytes fit. Returns whether they fit.
    pub(super) fn make_room(&mut self, bytes: u64) -> Outcome<bool> {
        while self.used.saturating_add(bytes) > self.bytes_max {
            if !self.forget_oldest(u64::MAX)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes the oldest former version if it was superseded before `before_ms`. Returns whether one was
    /// deleted.
    pub(super) fn forget_oldest(&mut self, before_ms: u64) -> Outcome<bool> {
        let oldest = self.tables.former_times.first()?.map(|(key, _)| {
            let (since_ms, set, part, name, ms, lot) = key.value();
            (since_ms, set.to_owned(), part, name.to_owned(), Stamp { ms, lot })
        });
        let Some((since_ms, set, part, name, stamp)) = oldest.filter(|oldest| oldest.0 < before_ms) else {
            return Ok(false);
        };
        let corrupted =
            || redb::Error::Corrupted("a former version has an invalid set name or shard number".to_owned());
        let of = PartOf {
            set: SetName::new(&set).map_err(|_| corrupted())?,
            part: Part::try_from(part).map_err(|_| corrupted())?,
        };
        self.forget_version(&of, &name, stamp, since_ms)?;
        Ok(true)
    }

    /// Deletes a former version and its content.
    pub(super) fn forget_version(
        &mut self,
        of: &PartOf,
        name: &str,
        stamp: Stamp,
        since_ms: u64,
    ) -> Outcome<()> {
        let (set, part) = (of.set.as_str(), of.part.number());
        self.tables.former_times.remove((since_ms, set, part, name, stamp.ms, stamp.lot))?;
        let version = self.tables.former.remove((set, part, name, stamp.ms, stamp.lot))?;
        let version = version.map(|version| decoded::<(u64, Entry)>(version.value())).transpose()?;
        if let Some((_, entry)) = version {
            self.drop_content(of, name, &entry)?;
            let bytes = entry.bytes() + ENTRY_BYTES;
            self.resize(of, |size| size.former_bytes = size.former_bytes.saturating_sub(bytes))?;
        }
        Ok(())
    }

    /// Deletes the content of an entry that no table refers to any longer.
    pub(super) fn drop_content(&mut self, of: &PartOf, name: &str, entry: &Entry) -> Outcome<()> {
        let id = content_id(of, name, entry.stamp);
        if entry.bytes() > SMALL_BYTES_MAX as u64 {
            let bytes = self.tables.files.remove(id)?.map_or(0, |bytes| bytes.value());
            self.file_bytes = self.file_bytes.saturating_sub(bytes);
            self.drop_hashes(id, bytes)?;
            self.gone.push(id);
        } else {
            self.tables.contents.remove(id)?;
            self.freed += entry.bytes();
        }
        self.freed += ENTRY_BYTES;
        Ok(())
    }
}
