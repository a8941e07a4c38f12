//! Disk space: real usage, the reserve for deletes, compaction, and orphaned files.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use redb::ReadableTableMetadata;

use super::index::catch_panic;
use super::tables::FORMER;
use super::{ReplicaStore, ReplicaStoreError, io_error, open_private};

/// The part of the index's size that is not counted as usage: even an empty index takes about this much.
const INDEX_BASE_BYTES: u64 = 1 << 20;

/// The upper limit on the free space that writes must leave on the file system. `RESERVE_MAX` is the
/// corresponding limit on the size of the reserve file.
const MARGIN_MAX: u64 = 64 << 20;
const RESERVE_MAX: u64 = 4 << 20;

/// The minimum size of the file that reserves disk space for deletes. A smaller reserve would not be enough
/// for one transaction.
const RESERVE_MIN: u64 = 512 << 10;

/// The space that the replicas take, as of the last commit.
#[derive(Default)]
pub(super) struct Usage {
    /// The bytes of all objects and former versions, and a fixed amount per entry.
    pub(super) used: AtomicU64,
    /// The part of `used` that is in object files, not in the index.
    pub(super) file_bytes: AtomicU64,
    /// The bytes deleted from the index since its last compaction.
    pub(super) freed: AtomicU64,
    /// Whether the store is nearly full. Former versions of objects do not count, because they can be deleted
    /// to free space.
    pub(super) is_full: AtomicBool,
    /// The total size in bytes of the object files that were orphaned when the index was lost. Refilling the
    /// replicas replaces these files in place.
    orphaned: AtomicU64,
}

/// Returns the bytes allocated to a file. The index is sparse, so its length overstates its size.
pub(super) fn allocated(path: &Path) -> u64 {
    #[cfg(unix)]
    let bytes = |file: fs::Metadata| std::os::unix::fs::MetadataExt::blocks(&file) * 512;
    #[cfg(not(unix))]
    let bytes = |file: fs::Metadata| file.len();
    path.metadata().map_or(0, bytes)
}

/// Returns the available and total bytes of a file system, if it reports them.
#[cfg(unix)]
fn file_system(path: &Path) -> Option<(u64, u64)> {
    let stats = rustix::fs::statvfs(path).ok().filter(|stats| stats.f_blocks > 0)?;
    Some((stats.f_bavail.saturating_mul(stats.f_frsize), stats.f_blocks.saturating_mul(stats.f_frsize)))
}

#[cfg(not(unix))]
fn file_system(_: &Path) -> Option<(u64, u64)> {
    None
}

impl ReplicaStore {
    /// Returns the bytes that the store uses on disk, and its capacity: `bytes_max`, or less if the file
    /// system has less.
    #[must_use]
    pub fn room(&self) -> (u64, u64) {
        let taken = self.usage.used.load(SeqCst).saturating_add(self.overhead());
        let on_disk = self.disk_limit(0).saturating_add(self.overhead());
        (taken, self.config.bytes_max.min(on_disk.saturating_add(self.usage.orphaned.load(SeqCst))))
    }

    /// Returns the maximum that [`Usage::used`] may reach. `placed` is the number of bytes that are already
    /// on disk but not yet included in that count.
    pub(super) fn limit(&self, placed: u64) -> u64 {
        self.config.bytes_max.saturating_sub(self.overhead()).min(self.disk_limit(placed))
    }

    /// Returns the space used beyond [`Usage::used`]: uploads, pinned inputs, the reserve, and unused space
    /// in the index.
    fn overhead(&self) -> u64 {
        if !self.objects.is_enabled {
            return 0;
        }
        let inline = self.usage.used.load(SeqCst).saturating_sub(self.usage.file_bytes.load(SeqCst));
        let index = allocated(&self.index_path()).saturating_sub(inline.saturating_add(INDEX_BASE_BYTES));
        let others = [self.objects.upload_bytes(), self.pins.bytes(), allocated(&self.reserve_path())];
        others.into_iter().fold(index, u64::saturating_add)
    }

    fn disk_limit(&self, placed: u64) -> u64 {
        let Some((available, total)) = file_system(&self.directory) else { return u64::MAX };
        let missing_reserve = self.reserve_bytes(total).saturating_sub(allocated(&self.reserve_path()));
        let withheld = (total / 16).min(MARGIN_MAX) + missing_reserve;
        let possible = self.usage.used.load(SeqCst).saturating_add(placed).saturating_add(available);
        possible.saturating_sub(withheld).saturating_sub(self.objects.unwritten_bytes())
    }

    fn reserve_path(&self) -> PathBuf {
        self.directory.join("reserve")
    }

    fn reserve_bytes(&self, disk_bytes: u64) -> u64 {
        let bytes = (self.config.bytes_max / 32).min(disk_bytes / 16).min(RESERVE_MAX);
        if bytes < RESERVE_MIN { 0 } else { bytes }
    }

    /// Creates the reserve file, which sets aside some disk space, if the disk has room for it. The reserved
    /// space lets deletes commit even after another program has filled the disk.
    pub(crate) fn keep_reserve(&self) {
        let Some((available, total)) = file_system(&self.directory) else { return };
        let (path, bytes) = (self.reserve_path(), self.reserve_bytes(total));
        if bytes == 0 || available < 2 * bytes || path.metadata().is_ok_and(|file| file.len() >= bytes) {
            return;
        }
        // Use incompressible content, so that the file takes its space on every file system.
        let mut content = vec![0; bytes as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut content);
        if open_private(&path).and_then(|mut file| file.write_all(&content)).is_err() {
            self.release_reserve();
        }
    }

    /// Deletes the reserve file. Returns whether it existed.
    pub(super) fn release_reserve(&self) -> bool {
        self.objects.is_enabled && fs::remove_file(self.reserve_path()).is_ok()
    }

    /// Frees space after the file system has rejected a write. Returns whether anything was freed.
    pub(super) fn free_emergency_space(&self) -> bool {
        self.release_reserve() | self.objects.drop_interrupted()
    }

    /// Updates whether the store is reported as full.
    pub(crate) fn measure_fullness(&self) -> Result<(), ReplicaStoreError> {
        let (taken, capacity) = self.room();
        let is_short = capacity.saturating_sub(taken) < (capacity / 20).max(INDEX_BASE_BYTES);
        let has_no_former =
            |transaction: &redb::ReadTransaction| Ok(transaction.open_table(FORMER)?.is_empty()?);
        self.usage.is_full.store(is_short && self.read(has_no_former)?, SeqCst);
        Ok(())
    }

    /// Compacts the index if half of its size has been freed. If disk space is short (`is_short`), a
    /// sixteenth is enough. Returns whether the index was compacted.
    pub(super) fn compact(&self, is_short: bool) -> bool {
        let (bytes, freed) = (allocated(&self.index_path()), self.usage.freed.load(SeqCst));
        let is_useful = match is_short {
            true => freed >= bytes / 16,
            false => freed >= (bytes / 2).max(4 * INDEX_BASE_BYTES),
        };
        if !self.objects.is_enabled || bytes <= INDEX_BASE_BYTES || !is_useful {
            return false;
        }
        let compacted = self.index.exclusively(|database| {
            self.usage.freed.store(0, SeqCst);
            catch_panic(|| {
                Ok(database
                    .as_mut()
                    .ok_or(redb::Error::DatabaseClosed)?
                    .compact(redb::CompactionMode::Balanced)?)
            })
        });
        self.unsaved_commits.fetch_add(1, SeqCst);
        compacted.inspect_err(|error| tracing::warn!(%error, "cannot compact the index")).is_ok()
    }

    /// Compacts the index if that would free enough space.
    pub(crate) fn compact_if_useful(&self) {
        self.compact(self.usage.used.load(SeqCst).saturating_add(INDEX_BASE_BYTES) > self.limit(0));
    }

    /// Deletes the object files that have no index entry, which a crash or a failed commit can leave behind.
    /// If the index was lost, the files are kept and only their size is counted.
    pub(crate) fn sweep(&self, is_cancelled: impl Fn() -> bool) -> Result<(), ReplicaStoreError> {
        if !self.needs_sweep.swap(false, SeqCst) {
            return Ok(());
        }
        let failed = |error: io::Error| io_error(&self.directory, error);
        let mut orphaned = 0;
        let swept = self.objects.ids().map_err(failed).and_then(|ids| {
            for id in ids.take_while(|_| !is_cancelled()) {
                if self.has_file(id)? {
                    continue;
                }
                // Take the writer lock, because a write in progress puts its file in place before it commits
                // the entry.
                let _writer = self.writer()?;
                match (self.has_file(id)?, self.is_lost.load(SeqCst)) {
                    (true, _) => {}
                    (false, true) => orphaned += allocated(&self.objects.path(id)),
                    (false, false) => self.objects.remove(&[id]),
                }
            }
            Ok(())
        });
        self.usage.orphaned.store(orphaned, SeqCst);
        self.needs_sweep.fetch_or(swept.is_err(), SeqCst);
        swept
    }

    /// Subtracts `bytes` from the total size of orphaned files (those without an index entry), because a
    /// newly stored object has replaced such a file.
    pub(super) fn adopt_orphan(&self, bytes: u64) {
        let orphaned = self.usage.orphaned.load(SeqCst);
        self.usage.orphaned.store(orphaned.saturating_sub(bytes), SeqCst);
    }
}
