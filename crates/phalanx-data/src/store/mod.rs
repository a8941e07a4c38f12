//! The replica store: all replicas that one worker keeps.
//!
//! An index (a redb database) holds every entry and the bytes of small objects; many writes share one sync.
//! Larger objects are separate files. The `write` module resolves conflicting writes identically on each
//! worker, so that the same writes produce identical replicas.

mod chunks;
mod cleanup;
mod error;
mod index;
mod index_file;
mod objects;
mod page_checksums;
mod pins;
mod quarantine;
mod read;
mod salvage;
mod sequence;
mod size;
mod space;
mod states;
mod sums;
mod tables;
mod write;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

pub(crate) use chunks::ObjectFile;
pub use cleanup::Released;
pub use error::ReplicaStoreError;
pub use index_file::IndexFile;
pub use objects::{Arrival, ArrivalError, Content};
pub use pins::Held;
pub(crate) use pins::TaskInputs;
pub(crate) use quarantine::ENTRY_COST_BYTES;
pub use read::{Found, Version};
pub use sequence::{Numbered, Numbering};
pub use size::Size;
pub use sums::Sum;
pub use write::{Write, Written};

use index::Index;
use objects::Objects;
use phalanx_base::sorted::SortedMap;
use pins::Pins;

/// The estimated overhead of an entry in bytes: its name, its row in each table, and unused space between
/// rows.
const ENTRY_OVERHEAD_BYTES: u64 = 200;

/// The configuration of a replica store.
#[derive(Debug, Clone)]
pub struct ReplicaStoreConfig {
    /// The permanent identifier of the cluster that the data belongs to.
    pub cluster: String,
    /// The maximum number of bytes that the store may use on disk.
    pub bytes_max: u64,
}

/// The replica store: all replicas of one worker, in one directory. Only one process can open it at a time.
pub struct ReplicaStore {
    directory: PathBuf,
    config: ReplicaStoreConfig,
    objects: Objects,
    pins: Pins,
    index: Index,
    writer: Mutex<()>,
    usage: space::Usage,
    states: Mutex<states::States>,
    /// The number of commits since redb's allocator state was last saved.
    unsaved_commits: AtomicU64,
    /// The number of objects in quarantine.
    quarantined: AtomicU64,
    damage_found: AtomicU64,
    /// Whether the store has lost its index, and no operator has acknowledged the loss yet.
    is_lost: AtomicBool,
    losses: AtomicU64,
    /// Whether the disk may hold object files that have no entry in the index.
    needs_sweep: AtomicBool,
    /// Held while missing chunk hashes are computed.
    hashing: Mutex<()>,
    /// The time at which each very large object was last verified for a task, in milliseconds, by content ID.
    recently_verified: Mutex<SortedMap<u128, u64>>,
    /// The lock file that excludes other processes, even while the index is closed or replaced.
    _lock: Option<StoreLock>,
}

/// The locked file of a store. It is unlocked on drop, because a child that another thread is starting shares the
/// lock until its `exec`, so closing the file would not release it.
#[derive(Debug)]
struct StoreLock(fs::File);

impl Drop for StoreLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// The condition of a store, read without waiting for its disk.
pub(crate) struct Health {
    pub(crate) is_available: bool,
    pub(crate) is_index_lost: bool,
    pub(crate) is_full: bool,
    pub(crate) quarantined: u64,
    /// The number of damaged objects found since the process started.
    pub(crate) damage_found: u64,
}

/// The result of a database operation.
type DbResult<T> = Result<T, redb::Error>;

impl ReplicaStore {
    /// Opens or creates the store in a directory. A missing or damaged index is rebuilt; its replicas are then refilled from the others.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the directory is inaccessible, in use, or belongs to another cluster or a newer
    /// version.
    pub fn open(
        directory: impl Into<PathBuf>,
        config: ReplicaStoreConfig,
    ) -> Result<Self, ReplicaStoreError> {
        let store = Self::lock(directory.into(), config)?;
        store.open_index()?;
        Ok(store)
    }

    /// Locks the directory for this process, without opening the index.
    pub(crate) fn lock(directory: PathBuf, config: ReplicaStoreConfig) -> Result<Self, ReplicaStoreError> {
        let open = || {
            let files = (Objects::open(&directory)?, Pins::open(&directory)?);
            Ok((
                files,
                open_private(&directory.join("lock"))?,
                directory.join(salvage::LOSS_MARKER).try_exists()?,
            ))
        };
        let (files, lock, is_lost) = open().map_err(|error| io_error(&directory, error))?;
        // If the file system does not support locks, continue without one, as redb does.
        if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
            return Err(ReplicaStoreError::InUse { path: directory });
        }
        let store = Self::new(directory, config, files, Index::default(), Some(lock));
        store.is_lost.store(is_lost, SeqCst);
        Ok(store)
    }

    /// Opens a store for simulators, with its index in a file that the caller provides. The store accepts no
    /// large objects. `open_file` is called again after each failure. A damaged index is emptied.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open).
    pub fn over(
        config: ReplicaStoreConfig,
        open_file: impl Fn() -> io::Result<Box<dyn IndexFile>> + Send + Sync + 'static,
    ) -> Result<Self, ReplicaStoreError> {
        let files = (Objects::none(), Pins::none());
        let store =
            Self::new(PathBuf::new(), config, files, Index::with_custom_file(Box::new(open_file)), None);
        store.open_index()?;
        Ok(store)
    }

    fn new(
        directory: PathBuf,
        config: ReplicaStoreConfig,
        (objects, pins): (Objects, Pins),
        index: Index,
        lock: Option<fs::File>,
    ) -> Self {
        Self {
            directory,
            config,
            objects,
            pins,
            index,
            writer: Mutex::default(),
            usage: space::Usage::default(),
            states: Mutex::default(),
            unsaved_commits: AtomicU64::new(1),
            quarantined: AtomicU64::new(0),
            damage_found: AtomicU64::new(0),
            is_lost: AtomicBool::new(false),
            losses: AtomicU64::new(0),
            needs_sweep: AtomicBool::new(true),
            hashing: Mutex::default(),
            recently_verified: Mutex::default(),
            _lock: lock.map(StoreLock),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether the store has a directory. A simulator's store does not.
    pub(crate) fn has_directory(&self) -> bool {
        self.objects.is_enabled
    }

    pub(crate) fn index_bytes(&self) -> u64 {
        space::allocated(&self.index_path())
    }

    /// Whether the index is being opened, checked, rebuilt or compacted.
    pub(crate) fn is_busy(&self) -> bool {
        self.index.is_busy()
    }

    pub(crate) fn health(&self) -> Health {
        Health {
            is_available: self.index.is_available(),
            is_index_lost: self.is_lost.load(SeqCst),
            is_full: self.usage.is_full.load(SeqCst),
            quarantined: self.quarantined.load(SeqCst),
            damage_found: self.damage_found.load(SeqCst),
        }
    }

    /// Deletes object files that no version refers to any longer.
    fn remove_files(&self, ids: &[u128]) {
        if !ids.is_empty() {
            self.pins.detach(ids);
            self.objects.remove(ids);
        }
    }
}

impl std::fmt::Debug for ReplicaStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Depot").field("directory", &self.directory).finish_non_exhaustive()
    }
}

fn io_error(path: &Path, error: io::Error) -> ReplicaStoreError {
    ReplicaStoreError::Refused { path: path.into(), error }
}

/// Opens or creates a file that only its owner can access.
fn open_private(path: &Path) -> io::Result<fs::File> {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}

#[cfg(test)]
pub(crate) mod tests;
