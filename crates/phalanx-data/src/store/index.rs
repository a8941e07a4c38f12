//! The life cycle of the index: opening, transactions, and recovery from a failure.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock};
use std::time::Duration;

use redb::{Database, DatabaseError, ReadTransaction, ReadableDatabase, ReadableTable};

use super::index_file::{self, IndexFile};
use super::objects::sync_dir;
use super::page_checksums::{Backend, Mode, Pages, checksum_path};
use super::size::Size;
use super::tables::{FILE_BYTES, FILES, FILL_MARKS, FORMAT, FREED_BYTES, META, SIZES, Tables, optional};
use super::{DbResult, ReplicaStore, ReplicaStoreError, io_error};

/// The size of redb's cache of the index. The operating system's page cache holds more.
const CACHE_BYTES: usize = 64 << 20;

/// How long a request waits for the index while the index is being checked, rebuilt or compacted.
const BUSY_WAIT: Duration = Duration::from_secs(5);

/// A function that opens a caller-provided index file.
pub(super) type OpenFile = Box<dyn Fn() -> io::Result<Box<dyn IndexFile>> + Send + Sync>;

/// The index database, with the state that coordinates its recovery.
#[derive(Default)]
pub(super) struct Index {
    /// A function that opens the index file provided by the caller, or `None` if the index is in the store's
    /// directory.
    custom_file: Option<OpenFile>,
    database: RwLock<Option<Database>>,
    /// The number of threads that have exclusive access to the database, or are waiting for it.
    exclusive: Mutex<usize>,
    shared_again: Condvar,
    /// The number of times that the database was opened. It ensures that several threads that saw the same
    /// failure reopen the database only once.
    openings: AtomicU64,
    /// Whether a page failed its checksum, or the database panicked.
    suspect: Arc<AtomicBool>,
    is_open: AtomicBool,
    /// Whether the index file disappeared while it was open. The flag stays set until the process exits.
    has_vanished: AtomicBool,
    /// Overrides [`CACHE_BYTES`], for tests.
    pub(super) cache_bytes: Option<usize>,
}

impl Index {
    pub(super) fn with_custom_file(open_file: OpenFile) -> Self {
        Self { custom_file: Some(open_file), ..Self::default() }
    }

    fn exclusive_count(&self) -> std::sync::MutexGuard<'_, usize> {
        self.exclusive.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a long operation with exclusive access to the database. Other threads fail after [`BUSY_WAIT`]
    /// instead of piling up behind it.
    pub(super) fn exclusively<T>(&self, work: impl FnOnce(&mut Option<Database>) -> T) -> T {
        *self.exclusive_count() += 1;
        let done = work(&mut self.database.write().unwrap_or_else(PoisonError::into_inner));
        *self.exclusive_count() -= 1;
        self.shared_again.notify_all();
        done
    }

    pub(super) fn is_busy(&self) -> bool {
        *self.exclusive_count() > 0
    }

    pub(super) fn is_available(&self) -> bool {
        self.is_open.load(SeqCst) && !self.has_vanished.load(SeqCst) && !self.is_busy()
    }
}

/// Turns a panic of redb, which a damaged page can cause, into an error.
pub(super) fn catch_panic<T>(work: impl FnOnce() -> DbResult<T>) -> DbResult<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        Err(redb::Error::Io(io::Error::new(ErrorKind::InvalidData, "the database cannot decode a page")))
    })
}

/// Closes a database and ignores any panic: closing commits once more, and so may hit a damaged page.
pub(super) fn close(database: Option<Database>) {
    let _ = catch_panic(|| {
        drop(database);
        Ok(())
    });
}

fn is_bad_data(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

impl ReplicaStore {
    pub(super) fn index_path(&self) -> PathBuf {
        self.directory.join("index.redb")
    }

    /// Opens the index unless it is open. This takes long if the index must be checked or rebuilt.
    pub(crate) fn open_index(&self) -> Result<(), ReplicaStoreError> {
        if self.index.is_open.load(SeqCst) { Ok(()) } else { self.reopen(0) }
    }

    /// Reads from one snapshot of the index.
    pub(super) fn read<T>(
        &self,
        read: impl Fn(&ReadTransaction) -> DbResult<T>,
    ) -> Result<T, ReplicaStoreError> {
        self.with_index(|database| read(&database.begin_read()?))
    }

    /// Stops the store if its open index file is gone, because a write to that file would not survive a restart. No new index is
    /// created: the directory may be the mount point of a missing disk.
    pub(crate) fn detect_vanished_index(&self) {
        // The lock excludes a rebuild, which renames the file.
        let Ok(database) = self.index.database.try_read() else { return };
        let is_gone = self.index.custom_file.is_none()
            && database.is_some()
            && matches!(self.index_path().try_exists(), Ok(false));
        if is_gone && !self.index.has_vanished.swap(true, SeqCst) {
            let error = ReplicaStoreError::Vanished { path: self.directory.clone() };
            tracing::error!(%error, "the data store has stopped");
        }
    }

    pub(super) fn wait_for_index(&self) -> Result<(), ReplicaStoreError> {
        if self.index.has_vanished.load(SeqCst) {
            return Err(ReplicaStoreError::Vanished { path: self.directory.clone() });
        }
        let count = self.index.exclusive_count();
        let waited = self.index.shared_again.wait_timeout_while(count, BUSY_WAIT, |count| *count > 0);
        match *waited.unwrap_or_else(PoisonError::into_inner).0 {
            0 => Ok(()),
            _ => Err(ReplicaStoreError::Busy { path: self.directory.clone() }),
        }
    }

    /// Runs a transaction. If the database has failed, opens it again and retries once.
    pub(super) fn with_index<T>(
        &self,
        work: impl Fn(&Database) -> DbResult<T>,
    ) -> Result<T, ReplicaStoreError> {
        let attempt = || {
            self.wait_for_index()?;
            let database = self.index.database.read().unwrap_or_else(PoisonError::into_inner);
            let outcome = catch_panic(|| database.as_ref().map_or(Err(redb::Error::DatabaseClosed), &work));
            Ok((self.index.openings.load(SeqCst), outcome))
        };
        let (openings, outcome) = attempt()?;
        match outcome {
            Err(redb::Error::Io(error)) if is_bad_data(&error) => self.index.suspect.store(true, SeqCst),
            Err(redb::Error::PreviousIo | redb::Error::DatabaseClosed) => {}
            outcome => return outcome.map_err(|error| self.convert_error(error)),
        }
        self.reopen(openings)?;
        attempt()?.1.map_err(|error| self.convert_error(error))
    }

    fn reopen(&self, openings: u64) -> Result<(), ReplicaStoreError> {
        self.index.exclusively(|database| {
            if self.index.openings.load(SeqCst) != openings {
                return Ok(());
            }
            self.index.is_open.store(false, SeqCst);
            close(database.take());
            *database = Some(match &self.index.custom_file {
                Some(open_file) => self.open_custom_file(open_file)?,
                None => match self.open_in_directory() {
                    // Crash recovery commits a transaction, which needs free space.
                    Err(error) if error.is_full() && self.free_emergency_space() => self.open_in_directory(),
                    opened => opened,
                }?,
            });
            self.index.suspect.store(false, SeqCst);
            self.index.openings.fetch_add(1, SeqCst);
            self.index.is_open.store(true, SeqCst);
            Ok(())
        })
    }

    /// Opens an index file that the caller provides. Such a file has no page checksums, so its integrity is
    /// checked every time it is opened.
    fn open_custom_file(&self, open_file: &OpenFile) -> Result<Database, ReplicaStoreError> {
        let file = || open_file().map_err(|error| io_error(&self.directory, error));
        let open = || {
            let backend = index_file::Backend(file()?);
            let mut builder = Database::builder();
            self.load(false, || builder.set_check_integrity_on_open(true).create_with_backend(backend))
        };
        match open() {
            Err(ReplicaStoreError::Damaged { reason, .. }) => {
                self.record_loss(&reason)?;
                let file = file()?;
                file.set_len(0)
                    .and_then(|()| file.sync())
                    .map_err(|error| io_error(&self.directory, error))?;
                open()
            }
            opened => opened,
        }
    }

    fn open_in_directory(&self) -> Result<Database, ReplicaStoreError> {
        let path = self.index_path();
        let has_bytes = |path: &std::path::Path| match path.metadata() {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error(path, error)),
            file => Ok(file.is_ok_and(|file| file.len() > 0)),
        };
        if !has_bytes(&path)? {
            let has_objects = self.objects.exist().map_err(|error| io_error(&self.directory, error))?;
            if has_objects || has_bytes(&checksum_path(&path))? {
                self.record_loss("the file is missing or empty")?;
            }
            return self.create_index();
        }
        if !self.index.suspect.load(SeqCst) && has_bytes(&checksum_path(&path))? {
            match self.open_file(Mode::Verify) {
                Err(ReplicaStoreError::Damaged { .. }) => {}
                opened => return opened,
            }
        }
        tracing::info!(index = %path.display(), "checking the whole index");
        match self.open_file(Mode::Check) {
            Err(ReplicaStoreError::Damaged { reason, .. }) => self.rebuild(&reason),
            opened => opened,
        }
    }

    pub(super) fn create_index(&self) -> Result<Database, ReplicaStoreError> {
        let database = self.open_file(Mode::Verify)?;
        sync_dir(&self.directory).map_err(|error| io_error(&self.directory, error))?;
        Ok(database)
    }

    fn open_file(&self, mode: Mode) -> Result<Database, ReplicaStoreError> {
        self.load(mode == Mode::Check, || {
            let pages = Pages::open(&self.index_path(), mode, self.index.suspect.clone())?;
            let mut builder = Database::builder();
            builder.set_cache_size(self.index.cache_bytes.unwrap_or(CACHE_BYTES));
            builder.set_check_integrity_on_open(mode == Mode::Check);
            let database = builder.create_with_backend(Backend(pages.clone()))?;
            if mode == Mode::Check {
                pages.recompute()?;
            }
            Ok(database)
        })
    }

    /// Opens a database, checks that it belongs to this cluster, and reads its totals.
    fn load(
        &self,
        recount: bool,
        open: impl FnOnce() -> Result<Database, DatabaseError>,
    ) -> Result<Database, ReplicaStoreError> {
        let loaded = catch_panic(|| {
            let database = open()?;
            match self.check_identity(&database.begin_read()?)? {
                Ok(true) => {}
                Ok(false) => self.initialize(&database)?,
                Err(error) => return Ok(Err(error)),
            }
            self.read_totals(&database.begin_read()?, recount)?;
            Ok(Ok(database))
        });
        loaded.map_err(|error| self.convert_error(error))?
    }

    /// Checks the index's format and cluster. Returns `Ok(false)` for a new, empty index.
    pub(super) fn check_identity(
        &self,
        transaction: &ReadTransaction,
    ) -> DbResult<Result<bool, ReplicaStoreError>> {
        let Some(meta) = optional(transaction, META)? else { return Ok(Ok(false)) };
        let (format, cluster) = (meta.get("format")?, meta.get("cluster")?);
        let path = self.directory.clone();
        Ok(match (format.as_ref().map(|it| it.value()), cluster.as_ref().map(|it| it.value())) {
            (Some([format]), _) if *format > FORMAT => {
                Err(ReplicaStoreError::Later { path, format: *format, known: FORMAT })
            }
            (Some([_]), Some(cluster)) if cluster == self.config.cluster.as_bytes() => Ok(true),
            (Some([_]), Some(cluster)) => Err(ReplicaStoreError::OtherCluster {
                path,
                ours: self.config.cluster.clone(),
                theirs: String::from_utf8_lossy(cluster).into_owned(),
            }),
            _ => Err(ReplicaStoreError::Damaged {
                path,
                reason: "its format or cluster is missing".to_owned(),
            }),
        })
    }

    fn initialize(&self, database: &Database) -> DbResult<()> {
        let transaction = database.begin_write()?;
        {
            // Opening the tables creates them, so that read transactions find them.
            let mut tables = Tables::open(&transaction)?;
            tables.meta.insert("format", [FORMAT].as_slice())?;
            tables.meta.insert("cluster", self.config.cluster.as_bytes())?;
            tables.meta.insert(FILL_MARKS, [].as_slice())?;
        }
        Ok(transaction.commit()?)
    }

    /// Loads the space usage from the index. Set `recount` if an earlier version, which does not maintain
    /// [`FILE_BYTES`], may have written the index.
    fn read_totals(&self, transaction: &ReadTransaction, recount: bool) -> DbResult<()> {
        let mut used = 0_u64;
        for sizes in transaction.open_table(SIZES)?.iter()? {
            used += Size::from(sizes?.1.value()).disk_bytes();
        }
        let meta = transaction.open_table(META)?;
        let total = |name: &str| -> DbResult<Option<u64>> {
            Ok(meta.get(name)?.and_then(|stored| stored.value().try_into().ok()).map(u64::from_le_bytes))
        };
        // If the freed space was not recorded, assume a value that is large enough to allow one compaction
        // when space is short.
        self.usage.freed.store(total(FREED_BYTES)?.unwrap_or_else(|| self.index_bytes() / 8), SeqCst);
        let file_bytes = match total(FILE_BYTES)?.filter(|_| !recount) {
            Some(stored) => stored,
            None => {
                let files = transaction.open_table(FILES)?;
                files.iter()?.map(|file| file.map(|file| file.1.value())).sum::<Result<u64, _>>()?
            }
        };
        self.usage.used.store(used, SeqCst);
        self.usage.file_bytes.store(file_bytes, SeqCst);
        self.count_damaged(transaction)
    }

    pub(super) fn convert_error(&self, error: redb::Error) -> ReplicaStoreError {
        let path = self.directory.clone();
        match error {
            redb::Error::DatabaseAlreadyOpen => ReplicaStoreError::InUse { path },
            redb::Error::Io(error) if !is_bad_data(&error) => ReplicaStoreError::Refused { path, error },
            redb::Error::PreviousIo | redb::Error::DatabaseClosed if !self.index.suspect.load(SeqCst) => {
                ReplicaStoreError::Refused { path, error: io::Error::other("the disk fails repeatedly") }
            }
            error => ReplicaStoreError::Damaged { path, reason: error.to_string() },
        }
    }
}
