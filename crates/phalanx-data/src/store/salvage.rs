//! Replaces a lost index. Whatever can be validated is copied from the damaged file; the other replicas supply the rest.
//!
//! The damaged file and all object files stay on disk until an operator acknowledges the loss: they may be the last copy.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use redb::{Database, ReadTransaction, ReadableDatabase, ReadableTable};

use super::chunks::ChunkHasher;
use super::index::{catch_panic, close};
use super::objects::sync_dir;
use super::page_checksums::{Backend, Mode, Pages, checksum_path};
use super::read::{corrupted, parse_shard};
use super::size::Size;
use super::states::is_filled;
use super::tables::{CONTENTS, ENTRIES, FILLED, SIZES, TIMES, optional};
use super::write::{content_id, decoded};
use super::{DbResult, ReplicaStore, ReplicaStoreError, io_error, open_private};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::replica_set::Orders;
use crate::shard::PartOf;

/// The file whose presence records that an index was lost.
pub(super) const LOSS_MARKER: &str = "index.lost";
const DAMAGED_INDEX: &str = "index.damaged";

/// The number of failed reads after which the damaged index is abandoned. Each failure requires reopening it.
const FAILURES_MAX: usize = 1_000;

/// The number of entries copied in one transaction.
const BATCH_MAX: usize = 500;

/// A read-only handle to the damaged index.
struct DamagedIndex {
    path: PathBuf,
    database: Option<Database>,
    failures: usize,
}

impl DamagedIndex {
    fn read<T>(&mut self, read: impl FnOnce(&ReadTransaction) -> DbResult<T>) -> Option<T> {
        if self.database.is_none() && self.failures < FAILURES_MAX {
            let opened = catch_panic(|| {
                let pages = Pages::open(&self.path, Mode::Salvage, Arc::default())?;
                Ok(Database::builder().set_cache_size(16 << 20).create_with_backend(Backend(pages))?)
            });
            self.database = opened.inspect_err(|_| self.failures = FAILURES_MAX).ok();
        }
        let database = self.database.as_ref()?;
        let outcome = catch_panic(|| read(&database.begin_read()?));
        if outcome.is_err() {
            self.failures += 1;
            close(self.database.take());
        }
        outcome.ok()
    }

    /// Returns each shard with its recorded size, or `None` where the size is unknown.
    fn shards(&mut self) -> SortedMap<PartOf, Option<Size>> {
        let mut shards = SortedMap::new();
        let all_sizes = self.read(|transaction| {
            for row in transaction.open_table(SIZES)?.iter()? {
                let (key, size) = row?;
                shards.insert(parse_shard(key.value())?, Some(Size::from(size.value())));
            }
            Ok(())
        });
        self.read(|transaction| {
            let Some(marks) = optional(transaction, FILLED)? else { return Ok(()) };
            for row in marks.iter()? {
                shards.entry(parse_shard(row?.0.value())?).or_insert(all_sizes.map(|()| Size::default()));
            }
            Ok(())
        });
        shards
    }

    /// Returns the entries of a shard that can still be read from the damaged index. These are the entries
    /// before the first damaged page and those after the last damaged page.
    fn entries(&mut self, shard_id: &PartOf) -> SortedMap<ObjectName, Entry> {
        let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
        let mut entries = SortedMap::new();
        for backwards in [false, true] {
            let scanned = self.read(|transaction| {
                let mut rows =
                    transaction.open_table(ENTRIES)?.range_owned((set, shard, "")..(set, shard + 1, ""))?;
                while let Some(row) = if backwards { rows.next_back() } else { rows.next() } {
                    let (key, entry) = row?;
                    entries
                        .insert(ObjectName::new(key.value().2).map_err(corrupted)?, decoded(entry.value())?);
                }
                Ok(())
            });
            if scanned.is_some() {
                break;
            }
        }
        entries
    }

    /// Returns the bytes of a small object, if they match its hash.
    fn content(&mut self, id: u128, entry: &Entry) -> Option<Bytes> {
        let content = self.read(|transaction| {
            Ok(transaction.open_table(CONTENTS)?.get(id)?.map(|it| Bytes::copy_from_slice(it.value())))
        })??;
        (content.len() as u64 == entry.bytes() && Some(ObjectDigest::of(&content)) == entry.digest())
            .then_some(content)
    }

    /// Returns whether the damaged index's table of timestamps also lists this entry, with the same name and
    /// timestamp.
    fn confirms(&mut self, shard_id: &PartOf, name: &ObjectName, entry: &Entry) -> bool {
        let key =
            (shard_id.set.as_str(), shard_id.part.number(), entry.stamp.ms, entry.stamp.lot, name.as_str());
        self.read(|transaction| Ok(transaction.open_table(TIMES)?.get(key)?.is_some())) == Some(true)
    }
}

impl Drop for DamagedIndex {
    fn drop(&mut self) {
        close(self.database.take());
    }
}

fn unless_missing(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl ReplicaStore {
    /// Persists that the index is lost. Call this before creating the new index, or every object file would
    /// look like an orphan and be deleted.
    pub(super) fn record_loss(&self, reason: &str) -> Result<(), ReplicaStoreError> {
        tracing::error!(
            index = %self.index_path().display(), reason,
            "the index of the data store is damaged; it is rebuilt, and refilled from the other replicas"
        );
        self.is_lost.store(true, SeqCst);
        self.losses.fetch_add(1, SeqCst);
        *self.states() = Default::default();
        if !self.objects.is_enabled {
            return Ok(());
        }
        self.release_reserve();
        let record = |directory: &Path| {
            // The marker's existence is enough, even if a full disk rejects the text.
            let _ = writeln!(open_private(&directory.join(LOSS_MARKER))?, "{reason}");
            // Delete the record engines, because the new index numbers records differently.
            unless_missing(fs::remove_dir_all(directory.join("engines")))?;
            sync_dir(directory)
        };
        record(&self.directory).map_err(|error| io_error(&self.directory, error))
    }

    /// Sets the damaged index aside, and returns a new one with the salvaged entries.
    pub(super) fn rebuild(&self, reason: &str) -> Result<Database, ReplicaStoreError> {
        let (path, aside) = (self.index_path(), self.directory.join(DAMAGED_INDEX));
        self.record_loss(reason)?;
        let moved = fs::rename(&path, &aside)
            .and_then(|()| unless_missing(fs::rename(checksum_path(&path), checksum_path(&aside))));
        moved.map_err(|error| io_error(&path, error))?;
        let database = self.create_index()?;
        let mut damaged = DamagedIndex { path: aside, database: None, failures: 0 };
        if !matches!(damaged.read(|transaction| self.check_identity(transaction)), Some(Ok(true))) {
            return Ok(database);
        }
        for (shard_id, size) in damaged.shards() {
            if let Err(error) = catch_panic(|| self.salvage(&mut damaged, &database, &shard_id, size)) {
                tracing::warn!(%error, "cannot copy more entries from the damaged index");
                break;
            }
        }
        Ok(database)
    }

    fn salvage(
        &self,
        damaged: &mut DamagedIndex,
        database: &Database,
        shard_id: &PartOf,
        size: Option<Size>,
    ) -> DbResult<()> {
        let entries: Vec<(ObjectName, Entry)> = damaged.entries(shard_id).into_iter().collect();
        let sum = entries.iter().fold(0_u128, |sum, (name, entry)| sum.wrapping_add(entry.fingerprint(name)));
        // If the shard's checksum matches, all of its entries are valid. Otherwise each entry must be
        // validated individually.
        let is_complete = size.is_some_and(|size| (size.entries, size.sum) == (entries.len() as u64, sum));
        for batch in entries.chunks(BATCH_MAX) {
            let mut valid = Vec::new();
            for (name, entry) in batch {
                let id = content_id(shard_id, name.as_str(), entry.stamp);
                let is_inline = entry.what != What::Removed && entry.is_small();
                let content = is_inline.then(|| damaged.content(id, entry)).flatten();
                let is_valid = match entry.what {
                    _ if is_complete => true,
                    What::Removed => damaged.confirms(shard_id, name, entry),
                    _ if is_inline => content.is_some(),
                    _ => fs::File::open(self.objects.path(id))
                        .and_then(|mut file| ChunkHasher::from_file(&mut file))
                        .is_ok_and(|hasher| Some(hasher.digest()) == entry.digest()),
                };
                valid.extend(is_valid.then_some((name, entry, content)));
            }
            self.commit(database, (0, u64::MAX), false, &|update| {
                // Do not salvage the shard configuration: it cannot be validated, and a wrong removal time
                // (`floor`) would delete data. The control nodes send it again.
                update.merge_config(shard_id, &Orders::default())?;
                for (name, entry, content) in &valid {
                    update.add(shard_id, name, entry)?;
                    update.store(shard_id, name, entry, content.as_deref(), &[])?;
                }
                Ok(())
            })?;
        }
        if is_complete && damaged.read(|transaction| is_filled(transaction, shard_id)) == Some(true) {
            self.commit(database, (0, u64::MAX), false, &|update| update.mark(shard_id, true))?;
        }
        Ok(())
    }

    /// Ends the state in which the store reports its index as lost. Deletes the damaged index file, and
    /// schedules the deletion of object files that have no index entry.
    pub(crate) fn discard_lost(&self) -> Result<(), ReplicaStoreError> {
        if self.objects.is_enabled {
            let aside = self.directory.join(DAMAGED_INDEX);
            for path in [checksum_path(&aside), aside, self.directory.join(LOSS_MARKER)] {
                unless_missing(fs::remove_file(&path)).map_err(|error| io_error(&path, error))?;
            }
        }
        self.is_lost.store(false, SeqCst);
        self.needs_sweep.store(true, SeqCst);
        Ok(())
    }
}
