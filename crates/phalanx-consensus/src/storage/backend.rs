//! Opens the database on a node's disk.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use redb::{BackendError, Database, ReadableDatabase, ReadableTable, StorageBackend};
use tokio::sync::watch;

use super::checkpoint::Backlog;
use super::page_checksums::VerifiedFile;
use super::{LOCAL, LOG, Result, STATE, StorageError};

/// The versions of the tables and their records. A file keeps the first, which 0.1.13 reads, until it has an epoch.
/// Only the second has a WAL.
const FORMAT: u8 = 1;
pub(super) const EPOCHS_FORMAT: u8 = 2;

/// The size of redb's page cache, of which at most half is unwritten. redb keeps every page that it writes, so a larger
/// cache fills with old log entries and tombstones. The operating system caches the rest of the file.
pub(super) const CACHE_BYTES: usize = 2 << 20;

/// The place where a node keeps its database file. The methods may block.
pub trait Disk: Send + Sync + 'static {
    /// Returns whether the file survives a restart of the process.
    fn is_durable(&self) -> bool;

    /// Returns whether the file has been created.
    ///
    /// # Errors
    /// Returns an error if that cannot be determined.
    fn exists(&self) -> io::Result<bool>;

    /// Opens the file, and creates it if necessary. The caller no longer uses any earlier handle.
    ///
    /// # Errors
    /// Returns an error if the file cannot be opened.
    fn open(&self) -> io::Result<Box<dyn StorageBackend>>;

    /// Like [`open`](Self::open), for the database's write-ahead log.
    ///
    /// # Errors
    /// Returns an error if the file cannot be opened.
    fn open_wal(&self) -> io::Result<Box<dyn StorageBackend>>;

    /// Moves a damaged file out of the way.
    ///
    /// # Errors
    /// Returns an error if the file is still in place.
    fn set_aside(&self) -> io::Result<()>;

    /// Durably writes a private file with these bytes beside the database, or replaces it. Returns its location.
    ///
    /// # Errors
    /// Returns an error unless the whole file is stored.
    fn save(&self, name: &str, bytes: &mut dyn Iterator<Item = io::Result<Vec<u8>>>) -> io::Result<String>;
}

/// An open database. Dropping it does not touch the file, which a restarted node may already be using.
pub(super) struct OpenDatabase {
    pub(super) database: Database,
    pub(super) backlog: Mutex<Backlog>,
    connection: Arc<Connection>,
}

/// The link between an open database and its files.
#[derive(Debug)]
struct Connection {
    is_open: AtomicBool,
    failure: watch::Sender<Option<StorageError>>,
}

impl Connection {
    /// Reports a failed read. redb refuses all further work, so the database must be reopened, whichever task has read.
    fn report(&self, error: &io::Error) {
        if self.is_open.load(Ordering::SeqCst) && self.failure.borrow().is_none() {
            self.failure.send_replace(Some(io::Error::new(error.kind(), error.to_string()).into()));
        }
    }
}

impl OpenDatabase {
    /// Opens the database. The first read that fails is reported to `failure`.
    pub(super) fn new(disk: &dyn Disk, failure: watch::Sender<Option<StorageError>>) -> Result<Self> {
        let connection = Arc::new(Connection { is_open: AtomicBool::new(true), failure });
        let file =
            File { backend: Box::new(VerifiedFile::new(disk.open()?)), connection: connection.clone() };

        let mut builder = Database::builder();
        // Without the check, redb trusts a cleanly closed file and may panic if it is damaged.
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
        let open =
            Self { database: builder.create_with_backend(file)?, backlog: Mutex::default(), connection };
        match open.format()? {
            Some(FORMAT | EPOCHS_FORMAT) => open.replay(disk)?,
            Some(format) => {
                let reason =
                    format!("a later version of Phalanx wrote it, in format {format}; upgrade this node");
                return Err(StorageError::Failed(reason));
            }
            None => open.create_tables()?,
        }
        Ok(open)
    }

    pub(super) fn open_wal(&self, disk: &dyn Disk) -> Result<Box<dyn StorageBackend>> {
        Ok(Box::new(File { backend: disk.open_wal()?, connection: self.connection.clone() }))
    }

    fn format(&self) -> Result<Option<u8>> {
        match self.database.begin_read()?.open_table(LOCAL) {
            Ok(local) => Ok(local.get("format")?.and_then(|format| format.value().first().copied())),
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn create_tables(&self) -> Result<()> {
        let transaction = self.database.begin_write()?;
        transaction.open_table(LOG)?;
        transaction.open_table(STATE)?;
        transaction.open_table(LOCAL)?.insert("format", &[FORMAT][..])?;
        Ok(transaction.commit()?)
    }

    /// Makes all further I/O fail, including that of transactions that are still open.
    pub(super) fn disconnect(&self) {
        self.connection.is_open.store(false, Ordering::SeqCst);
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        self.disconnect();
    }
}

#[derive(Debug)]
struct File {
    backend: Box<dyn StorageBackend>,
    connection: Arc<Connection>,
}

impl File {
    fn connected(&self) -> io::Result<&dyn StorageBackend> {
        match self.connection.is_open.load(Ordering::SeqCst) {
            true => Ok(self.backend.as_ref()),
            false => Err(io::Error::other("the database is closed")),
        }
    }
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        self.connected()?.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let read = self.connected()?.read(offset, out).map_err(io::Error::from);
        Ok(read.inspect_err(|error| self.connection.report(error))?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.connected()?.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.connected()?.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.connected()?.write(offset, data)
    }
}
