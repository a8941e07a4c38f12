//! A store backed by a redb database file, which is reopened after each failure.
//!
//! redb rejects all further operations after an I/O error. Without reopening, a briefly full disk would break
//! the store until the process exits.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};
use std::{fmt, fs};

use redb::backends::FileBackend;
use redb::{Database, DatabaseError, StorageBackend, StorageError};

use super::held_file::HeldFile;
use super::{Store, StoreError, format, permissions};

/// The maximum number of damaged store files that are set aside next to the store, each under a numbered
/// name.
const DAMAGED_MAX: u32 = 1_000;

/// The reason why a [`FileStore`] cannot use its file. It is returned inside a [`StoreError`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileStoreError {
    /// Another process, or another [`FileStore`] in this process, has the file open.
    #[error(
        "{}: another process has this store open; stop that process, or give each node its own store",
        path.display()
    )]
    #[non_exhaustive]
    InUse {
        /// The path of the store file.
        path: PathBuf,
    },
    /// The file is corrupt or belongs to another program. It is left in place.
    #[error(
        "{}: the file is damaged or is not a store ({reason}); restore it from a backup, or move the \
         file away to start with an empty store",
        path.display()
    )]
    #[non_exhaustive]
    Damaged {
        /// The path of the store file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// A later version of Phalanx has written the file. It is left in place.
    #[error(
        "{}: the store has format {format}, and this version reads formats up to {}; run the later \
         version of Phalanx that wrote it",
        path.display(),
        format::LATEST
    )]
    #[non_exhaustive]
    LaterFormat {
        /// The path of the store file.
        path: PathBuf,
        /// The file's format number.
        format: u32,
    },
    /// Reading or writing the file failed. The error may be temporary.
    #[error("{}: {error}", path.display())]
    #[non_exhaustive]
    Refused {
        /// The path of the store file.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
}

impl FileStoreError {
    /// Returns whether the disk is full or read-only, in which case the open file is still usable.
    fn is_out_of_space(&self) -> bool {
        use ErrorKind::{FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        let kinds = [FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull];
        matches!(self, Self::Refused { error, .. } if kinds.contains(&error.kind()))
    }
}

impl From<FileStoreError> for StoreError {
    fn from(error: FileStoreError) -> Self {
        Self(Box::new(error))
    }
}

/// A function that opens the file that backs the database.
type OpenFile = dyn Fn(&Path) -> io::Result<Box<dyn StorageBackend>> + Send + Sync;

/// A [`Store`] backed by a redb database file. Only one process can have it open at a time.
///
/// The store reopens the file after a failure, so it recovers as soon as the disk does. A control node keeps its
/// replica of the cluster state in a second file, whose name has `.state` appended.
pub struct FileStore {
    path: PathBuf,
    /// Absolute, because the file may be created after the process has changed its directory.
    state_path: PathBuf,
    is_scratch: bool,
    open_file: Box<OpenFile>,
    opened: RwLock<OpenState>,
}

/// The open database and its file. The fields are declared in the order in which they must close.
#[derive(Default)]
struct OpenState {
    database: Option<Database>,
    file: Option<HeldFile>,
    /// Incremented on each reopen, so that only one of the threads that see the same failure reopens the
    /// file.
    epoch: u64,
}

/// The reason why a database operation failed.
enum OperationError {
    /// An earlier failure closed the database, or it could not be reopened afterwards.
    Closed,
    /// This operation itself failed.
    Database(redb::Error),
}

impl<E: Into<redb::Error>> From<E> for OperationError {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::PreviousIo | redb::Error::DatabaseClosed => Self::Closed,
            error => Self::Database(error),
        }
    }
}

impl FileStore {
    /// Opens or creates the store file. Its directory must exist. On Unix, the file is made accessible only
    /// to its owner.
    ///
    /// # Errors
    /// Returns a [`StoreError`] that wraps a [`FileStoreError`] if the file cannot be opened, is not a store,
    /// or is in use by another process.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        Ok(Self::with_opener(path.as_ref(), Box::new(open_backend))?)
    }

    /// Opens the file like [`open`](Self::open), but moves it aside and creates an empty store if it is
    /// damaged or is not a store. The second return value is then the new path of the damaged file. Use this
    /// for nodes that can work without their stored state, such as workers.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the file cannot be opened or moved, or is in use by another process.
    pub fn open_or_replace(path: impl AsRef<Path>) -> Result<(Self, Option<PathBuf>), StoreError> {
        let path = path.as_ref();
        let error = match Self::open(path) {
            Ok(store) => return Ok((store, None)),
            Err(error) => error,
        };
        if !matches!(error.0.downcast_ref(), Some(FileStoreError::Damaged { .. })) {
            return Err(error);
        }
        let moved = move_aside(path).map_err(|error| FileStoreError::Refused { path: path.into(), error })?;
        Ok((Self::open(path)?, Some(moved)))
    }

    /// Like [`open`](Self::open), for a store that [is scratch](Store::is_scratch).
    ///
    /// # Errors
    /// Fails like [`open`](Self::open).
    #[doc(hidden)]
    pub fn open_scratch(path: &Path) -> Result<Self, StoreError> {
        let store = Self { is_scratch: true, ..Self::closed(path, Box::new(open_backend)) };
        store.reopen(0)?;
        Ok(store)
    }

    pub(super) fn with_opener(path: &Path, open_file: Box<OpenFile>) -> Result<Self, FileStoreError> {
        let store = Self::closed(path, open_file);
        store.reopen(0)?;
        Ok(store)
    }

    fn closed(path: &Path, open_file: Box<OpenFile>) -> Self {
        let state_path =
            std::path::absolute(path).unwrap_or_else(|_| path.into()).with_added_extension("state");
        Self { path: path.into(), state_path, is_scratch: false, open_file, opened: RwLock::default() }
    }

    /// Runs a database operation. If an earlier failure closed the database, retries once after reopening it.
    fn run<T>(&self, operation: impl Fn(&Database) -> Result<T, OperationError>) -> Result<T, StoreError> {
        let mut outcome = self.attempt(&operation)?;
        if matches!(outcome, Err(OperationError::Closed)) {
            outcome = self.attempt(&operation)?;
        }
        Ok(outcome.map_err(|failed| self.failed(failed))?)
    }

    /// Runs a database operation once, and reopens the file if it fails.
    fn attempt<T>(
        &self,
        operation: impl Fn(&Database) -> Result<T, OperationError>,
    ) -> Result<Result<T, OperationError>, FileStoreError> {
        let (outcome, epoch) = {
            let opened = self.opened.read().unwrap_or_else(PoisonError::into_inner);
            (opened.database.as_ref().map_or(Err(OperationError::Closed), operation), opened.epoch)
        };
        if let Err(failed) = &outcome {
            let reopened = self.reopen(epoch);
            // If the operation itself failed, return its error and leave any failure to reopen for the next
            // operation to report.
            if matches!(failed, OperationError::Closed) {
                reopened?;
            }
        }
        Ok(outcome)
    }

    /// Reopens the database, unless another thread has done so since `epoch`.
    fn reopen(&self, epoch: u64) -> Result<(), FileStoreError> {
        let mut opened = self.opened.write().unwrap_or_else(PoisonError::into_inner);
        if opened.epoch != epoch {
            return Ok(());
        }
        opened.epoch += 1;
        opened.database = None;
        // First try to reuse the open file, which keeps its lock. This fails if the handle is stale, for
        // example after the disk was detached.
        if let Some(file) = opened.file.take() {
            match self.database(&file) {
                Ok(database) => {
                    (opened.database, opened.file) = (Some(database), Some(file));
                    return Ok(());
                }
                Err(error) if error.is_out_of_space() => {
                    opened.file = Some(file);
                    return Err(error);
                }
                Err(_) => {}
            }
        }
        let file = HeldFile::new(
            (self.open_file)(&self.path).map_err(|error| self.refused(error))?,
            Some(self.path.clone()),
        )
        .of(self);
        let database = self.database(&file)?;
        (opened.database, opened.file) = (Some(database), Some(file));
        Ok(())
    }

    fn database(&self, file: &HeldFile) -> Result<Database, FileStoreError> {
        let create = || {
            let mut builder = Database::builder();
            // Without the check, redb trusts a cleanly closed file and may panic if it is damaged.
            builder.set_check_integrity_on_open(true).create_with_backend(file.clone())
        };
        let created = match create() {
            Err(DatabaseError::Storage(StorageError::Io(error)))
                if error.kind() == ErrorKind::InvalidData && file.is_unused().unwrap_or(false) =>
            {
                file.clear().map_err(|error| self.refused(error))?;
                create()
            }
            created => created,
        };
        let database = created.map_err(|error| self.unusable(error))?;
        match format::detect(&database) {
            Ok(Some(..=format::LATEST)) => Ok(database),
            Ok(Some(format)) => Err(FileStoreError::LaterFormat { path: self.path.clone(), format }),
            Ok(None) => Err(self.damaged("the database belongs to another program".to_owned())),
            Err(error) => Err(self.failed(error.into())),
        }
    }

    fn failed(&self, failed: OperationError) -> FileStoreError {
        match failed {
            OperationError::Closed => self.refused(io::Error::other("the disk keeps failing")),
            OperationError::Database(redb::Error::Io(error)) => self.refused(error),
            OperationError::Database(redb::Error::Corrupted(reason)) => self.damaged(reason),
            OperationError::Database(error) => self.refused(io::Error::other(error)),
        }
    }

    fn unusable(&self, error: DatabaseError) -> FileStoreError {
        match error {
            DatabaseError::DatabaseAlreadyOpen | DatabaseError::LockProtocolMismatch => {
                FileStoreError::InUse { path: self.path.clone() }
            }
            DatabaseError::Storage(StorageError::Io(error)) => match error.kind() {
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof => self.damaged(error.to_string()),
                _ => self.refused(error),
            },
            error => self.damaged(error.to_string()),
        }
    }

    fn damaged(&self, reason: String) -> FileStoreError {
        FileStoreError::Damaged { path: self.path.clone(), reason }
    }

    fn refused(&self, error: io::Error) -> FileStoreError {
        FileStoreError::Refused { path: self.path.clone(), error }
    }
}

fn open_backend(path: &Path) -> io::Result<Box<dyn StorageBackend>> {
    Ok(Box::new(FileBackend::new(permissions::open(path)?)))
}

/// Renames a damaged file to the first unused `<path>.damaged-N`, and returns the new path.
pub(super) fn move_aside(path: &Path) -> io::Result<PathBuf> {
    let name = |number| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".damaged-{number}"));
        PathBuf::from(name)
    };
    let free = (1..=DAMAGED_MAX).map(name).find(|name| fs::symlink_metadata(name).is_err());
    let free =
        free.ok_or_else(|| io::Error::other("too many damaged store files in this directory; remove them"))?;
    fs::rename(path, &free)?;
    Ok(free)
}

impl Store for FileStore {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.run(|database| Ok(format::read(database, name)?))
    }

    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        self.run(|database| Ok(format::write(database, name, value)?))
    }

    fn raise_format(&self, keeps_backup: bool) -> Result<(), StoreError> {
        let backup = keeps_backup.then(|| self.state_path.with_extension("format-1"));
        self.run(|database| Ok(format::raise(database, backup.as_deref())?))
    }

    fn release(&self) {
        let mut opened = self.opened.write().unwrap_or_else(PoisonError::into_inner);
        opened.database = None;
        opened.file = None;
    }

    fn is_scratch(&self) -> bool {
        self.is_scratch
    }

    fn state_path(&self) -> Option<PathBuf> {
        Some(self.state_path.clone())
    }
}

impl fmt::Debug for FileStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileStore").field("path", &self.path).finish_non_exhaustive()
    }
}
