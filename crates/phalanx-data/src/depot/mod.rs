//! The replica store: all replicas that one worker keeps.
//!
//! An index (a redb database) holds every entry and the bytes of small objects; many writes share one sync. Larger objects are files
//! beside it. `writing` decides which of two writes wins, identically on each worker, so that equal writes give equal replicas.

mod beside;
mod chunks;
mod error;
mod former;
mod index;
mod index_file;
mod leaving;
mod numbers;
mod objects;
mod page_checksums;
mod quarantine;
mod reading;
mod salvage;
mod size;
mod space;
mod states;
mod sums;
mod tables;
mod transaction;
mod writing;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

pub use beside::Held;
pub(crate) use beside::Tasks as BesideTasks;
pub(crate) use chunks::ObjectFile;
pub use error::DepotError;
pub use index_file::IndexFile;
pub use leaving::Released;
pub use numbers::{Numbered, Numbering};
pub use objects::{Arrival, ArrivalError, Content};
pub(crate) use quarantine::ENTRY_COST_BYTES;
pub use reading::{Found, Version};
pub use size::Size;
pub use sums::Sum;
pub use writing::{Write, Written};

use beside::Shelf;
use index::Index;
use objects::Objects;

/// What an entry takes beside its bytes: its name, its place in each table, and the room between.
const ENTRY_BYTES: u64 = 200;

/// What a depot is told at its start.
#[derive(Debug, Clone)]
pub struct DepotConfig {
    /// The cluster that the data belongs to, as text that names it for good.
    pub cluster: String,
    /// How many bytes it may take in all.
    pub bytes_max: u64,
}

/// All copies of one worker, in one folder. One process at a time.
pub struct Depot {
    folder: PathBuf,
    config: DepotConfig,
    objects: Objects,
    shelf: Shelf,
    index: Index,
    writer: Mutex<()>,
    usage: space::Usage,
    states: Mutex<states::States>,
    /// The commits since the allocator state was saved.
    unsaved_commits: AtomicU64,
    /// The number of objects in quarantine.
    quarantined: AtomicU64,
    damage_found: AtomicU64,
    /// Whether an index was lost and no operator has acknowledged that.
    is_lost: AtomicBool,
    losses: AtomicU64,
    /// Whether there may be object files without an entry.
    needs_sweep: AtomicBool,
    /// Held while missing chunk hashes are computed.
    hashing: Mutex<()>,
    /// When very large objects were last verified for a task.
    recently_verified: Mutex<BTreeMap<u128, u64>>,
    /// Excludes other processes, also while the index is closed or replaced.
    _lock: Option<fs::File>,
}

/// The condition of a store, read without waiting for its disk.
pub(crate) struct Health {
    pub(crate) is_available: bool,
    pub(crate) is_index_lost: bool,
    pub(crate) is_full: bool,
    pub(crate) quarantined: u64,
    /// Damaged objects found since the process started.
    pub(crate) damage_found: u64,
}

/// The result of a database operation.
type Outcome<T> = Result<T, redb::Error>;

impl Depot {
    /// Opens or creates the store in a directory. A missing or damaged index is rebuilt; its replicas are then refilled from the others.
    ///
    /// # Errors
    /// [`DepotError`] says what is wrong with the directory.
    pub fn open(folder: impl Into<PathBuf>, config: DepotConfig) -> Result<Self, DepotError> {
        let depot = Self::lock(folder.into(), config)?;
        depot.open_index()?;
        Ok(depot)
    }

    /// Takes the directory for this process, without opening the index.
    pub(crate) fn lock(folder: PathBuf, config: DepotConfig) -> Result<Self, DepotError> {
        let open = || {
            let files = (Objects::open(&folder)?, Shelf::open(&folder)?);
            Ok((files, private(&folder.join("lock"))?, folder.join(salvage::LOSS_MARKER).try_exists()?))
        };
        let (files, lock, is_lost) = open().map_err(|error| refused(&folder, error))?;
        // On a file system without locks, redb does without too.
        if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
            return Err(DepotError::InUse { path: folder });
        }
        let depot = Self::new(folder, config, files, Index::default(), Some(lock));
        depot.is_lost.store(is_lost, SeqCst);
        Ok(depot)
    }

    /// A store for simulators: its index is in a file of the caller's, and it takes no large objects. `open_file` is called again
    /// after each failure. A damaged index is emptied.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn over(
        config: DepotConfig,
        open_file: impl Fn() -> io::Result<Box<dyn IndexFile>> + Send + Sync + 'static,
    ) -> Result<Self, DepotError> {
        let files = (Objects::none(), Shelf::none());
        let depot = Self::new(PathBuf::new(), config, files, Index::given(Box::new(open_file)), None);
        depot.open_index()?;
        Ok(depot)
    }

    fn new(
        folder: PathBuf,
        config: DepotConfig,
        (objects, shelf): (Objects, Shelf),
        index: Index,
        lock: Option<fs::File>,
    ) -> Self {
        Self {
            folder,
            config,
            objects,
            shelf,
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
            _lock: lock,
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// `false` for the store of a simulator.
    pub(crate) fn has_folder(&self) -> bool {
        self.objects.are_there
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

    /// Deletes the files of objects that belong to no version any more.
    fn remove_files(&self, ids: &[u128]) {
        if !ids.is_empty() {
            self.shelf.outlive(ids);
            self.objects.remove(ids);
        }
    }
}

impl std::fmt::Debug for Depot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Depot").field("folder", &self.folder).finish_non_exhaustive()
    }
}

fn refused(path: &Path, error: io::Error) -> DepotError {
    DepotError::Refused { path: path.into(), error }
}

/// A file for its owner alone.
fn private(path: &Path) -> io::Result<fs::File> {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}

#[cfg(test)]
pub(crate) mod tests;
