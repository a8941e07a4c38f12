//! A node's redb database, which holds its Raft log and its replica of the state.
//!
//! Log writes are synced, most of them only to the [WAL](wal), and applying an entry is not. After a crash, the
//! replica may therefore be older than the log, but is never inconsistent with it.

mod backend;
pub(crate) mod checkpoint;
#[cfg(test)]
mod crash_tests;
pub(crate) mod identity;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod map;
pub(crate) mod merge;
pub(crate) mod mirror;
pub(crate) mod page_checksums;
pub(crate) mod restore;
pub(crate) mod snapshot;
#[cfg(test)]
mod tests;
mod wal;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::Spawn;
use redb::{ReadTransaction, ReadableDatabase, TableDefinition, WriteTransaction};
use tokio::sync::{Notify, broadcast, oneshot, watch};

pub use backend::Disk;
use backend::OpenDatabase;
use log::LogWrite;
pub use map::CONFLICTS;
use map::{Changes, Header};
use mirror::Mirror;

/// The Raft log, by index. It may lack the entries in the WAL.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
/// The values that belong to this node alone, such as its Raft ID and its vote.
const LOCAL: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("local");
/// The replicated state. A snapshot is a copy of this table.
pub(crate) const STATE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");
/// The rows of a snapshot that is being received.
const INCOMING: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("incoming");

/// The capacity of each watcher's queue of changes. A watcher that falls behind reads its keys again.
const CHANGES_MAX: usize = 256;

/// An error reading or writing the database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StorageError {
    #[error("the file is damaged ({0})")]
    Damaged(String),
    /// An error that may be temporary, such as a full disk.
    #[error("{0}")]
    Failed(String),
    /// The database was closed, or a newer handle has replaced this one.
    #[error("the database is closed")]
    Closed,
}

pub(crate) type Result<T, E = StorageError> = std::result::Result<T, E>;

impl<E: Into<redb::Error>> From<E> for StorageError {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::Corrupted(reason) => Self::Damaged(reason),
            // All releases write the same file format of redb, whose number is read before the header's checksum.
            redb::Error::UpgradeRequired(_) => Self::Damaged("its header is invalid".to_owned()),
            redb::Error::Io(error) => match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Self::Damaged(error.to_string()),
                _ => Self::Failed(error.to_string()),
            },
            error => Self::Failed(error.to_string()),
        }
    }
}

pub(crate) fn decode<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    postcard::from_bytes(bytes).map_err(|_| StorageError::Damaged("invalid record".to_owned()))
}

/// A write transaction.
pub(crate) struct Writer {
    transaction: WriteTransaction,
    /// The log writes that the tables lack.
    backlog: Vec<LogWrite>,
    unflushed: checkpoint::Unflushed,
    /// Whether log writes may go to the WAL after this transaction.
    uses_wal: bool,
    /// Whether the commit waits for the disk.
    is_synced: bool,
    /// The new header, if the transaction changes the replica.
    header: Option<Header>,
    changes: Changes,
}

/// A handle to the database. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Storage {
    shared: Arc<Shared>,
    /// The handle may write only while this equals the shared epoch.
    epoch: u64,
}

struct Shared {
    spawn: Arc<dyn Spawn>,
    mirror: Option<Arc<dyn Mirror>>,
    /// `None` once the node has stopped, so that remaining handles do not keep the node's store open.
    files: Mutex<Option<Files>>,
    /// Held from the start of a write until its changes are published, and while the database is opened.
    writing: Mutex<()>,
    epoch: AtomicU64,
    /// The numbers of unfinished calls of `run_write`, and of finished writes.
    pending: AtomicU64,
    completed: AtomicU64,
    checkpoint_bytes: AtomicU64,
    checkpointed: Notify,
    header: watch::Sender<Arc<Header>>,
    changes: broadcast::Sender<Arc<Changes>>,
    /// The revision that is being committed. Readers can see it before its changes are published.
    unpublished: watch::Sender<Option<u64>>,
    /// The first error since the database was opened.
    failure: watch::Sender<Option<StorageError>>,
}

#[derive(Clone)]
struct Files {
    disk: Arc<dyn Disk>,
    /// `None` until the node joins its first group.
    database: Option<Arc<OpenDatabase>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Storage {
    /// Returns a handle to a database that is not open yet.
    pub(crate) fn new(disk: Arc<dyn Disk>, spawn: Arc<dyn Spawn>, mirror: Option<Arc<dyn Mirror>>) -> Self {
        let shared = Shared {
            spawn,
            mirror,
            files: Mutex::new(Some(Files { disk, database: None })),
            writing: Mutex::default(),
            epoch: AtomicU64::new(0),
            pending: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            checkpoint_bytes: AtomicU64::new(u64::MAX),
            checkpointed: Notify::new(),
            header: watch::Sender::default(),
            changes: broadcast::Sender::new(CHANGES_MAX),
            unpublished: watch::Sender::default(),
            failure: watch::Sender::default(),
        };
        Self { shared: Arc::new(shared), epoch: 0 }
    }

    /// Stops all clones of this handle from writing, so that work in flight from a stopped Raft instance cannot
    /// change the database afterwards.
    pub(crate) fn fence(&mut self) {
        self.epoch = self.shared.epoch.fetch_add(1, Ordering::SeqCst) + 1;
    }

    fn is_fenced(&self) -> bool {
        self.epoch != self.shared.epoch.load(Ordering::SeqCst)
    }

    pub(crate) fn header(&self) -> watch::Receiver<Arc<Header>> {
        self.shared.header.subscribe()
    }

    pub(crate) fn changes(&self) -> broadcast::Receiver<Arc<Changes>> {
        self.shared.changes.subscribe()
    }

    pub(crate) fn failure(&self) -> watch::Receiver<Option<StorageError>> {
        self.shared.failure.subscribe()
    }

    /// Sets the estimated size from which a [checkpoint] is due.
    pub(crate) fn limit_checkpoints(&self, bytes: u64) {
        self.shared.checkpoint_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) async fn checkpointed(&self) {
        self.shared.checkpointed.notified().await;
    }

    /// Runs `work` on a thread that may block. The work goes on if the future is dropped.
    pub(crate) fn run<T, F>(&self, work: F) -> impl Future<Output = Result<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T> + Send + 'static,
    {
        let (storage, (reply, result)) = (self.clone(), oneshot::channel());
        self.shared.spawn.spawn_brief(Box::new(move || drop(reply.send(work(&storage)))));
        async move { result.await.unwrap_or(Err(StorageError::Closed)) }
    }

    /// Like [`run`](Self::run), for writes that show whether the disk [makes progress](Self::progress).
    pub(crate) fn run_write<T, F>(&self, work: F) -> impl Future<Output = Result<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T> + Send + 'static,
    {
        self.shared.pending.fetch_add(1, Ordering::Relaxed);
        self.run(|storage| {
            let result = work(storage);
            storage.shared.pending.fetch_sub(1, Ordering::Relaxed);
            result
        })
    }

    /// Returns the number of finished writes, if another one is pending.
    pub(crate) fn progress(&self) -> Option<u64> {
        (self.shared.pending.load(Ordering::Relaxed) > 0)
            .then(|| self.shared.completed.load(Ordering::Relaxed))
    }

    pub(crate) fn disk(&self) -> Result<Arc<dyn Disk>> {
        self.files().map(|files| files.disk)
    }

    /// Reads from the database. Returns the default value if the node has no database yet. Blocks.
    pub(crate) fn read<T: Default>(&self, work: impl FnOnce(&ReadTransaction) -> Result<T>) -> Result<T> {
        match self.files()?.database {
            Some(open) => open.database.begin_read().map_err(Into::into).and_then(|reader| work(&reader)),
            None => self.shared.failure.borrow().clone().map_or_else(|| Ok(T::default()), Err),
        }
    }

    /// Runs a [read](Self::read) on another thread, and waits until all changes that it has seen are published. A copy that
    /// follows the changes can then be brought up to date with the result.
    pub(crate) async fn read_published<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&ReadTransaction) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let read = |storage: &Self| {
            storage.read(|reader| Ok((work(reader)?, storage.unpublished_revision(reader)?)))
        };
        let (value, seen) = self.run(read).await?;

        if seen.is_some() {
            // This handle keeps the sender alive.
            let _ = self.shared.unpublished.subscribe().wait_for(|revision| *revision != seen).await;
        }
        Ok(value)
    }

    /// Returns the revision that `reader` sees, if its changes are not published yet.
    fn unpublished_revision(&self, reader: &ReadTransaction) -> Result<Option<u64>> {
        let Some(revision) = *self.shared.unpublished.borrow() else { return Ok(None) };
        let is_seen = map::header(&reader.open_table(STATE)?)?.revision == revision;
        Ok(is_seen.then_some(revision))
    }

    /// Runs a synced write transaction, and creates the database first if necessary. Blocks.
    pub(crate) fn write<T>(&self, work: impl FnOnce(&mut Writer) -> Result<T>) -> Result<T> {
        self.exclusively(|| self.commit(work))
    }

    /// Makes changes to the log or the vote durable. Blocks.
    pub(crate) fn write_log(&self, writes: Vec<LogWrite>) -> Result<()> {
        self.exclusively(|| {
            let applied = self.shared.header.borrow().applied.map(|applied| applied.index);
            let limit = self.shared.checkpoint_bytes.load(Ordering::Relaxed);
            if self.files()?.database.map_or(Ok(false), |open| open.append(applied, &writes, limit))? {
                return Ok(());
            }
            self.commit(|writer| {
                writer.backlog.extend(writes);
                Ok(())
            })
        })
    }

    /// Like [`read`](Self::read), but the transaction also has the log writes that are only in the WAL.
    pub(crate) fn read_log<T: Default>(&self, work: impl FnOnce(&ReadTransaction) -> Result<T>) -> Result<T> {
        self.write(Writer::expose_log)?;
        self.read(work)
    }

    fn exclusively<T>(&self, write: impl FnOnce() -> Result<T>) -> Result<T> {
        let _writing = lock(&self.shared.writing);
        if self.is_fenced() {
            return Err(StorageError::Closed);
        }
        // After a failed write, a later one could leave a gap in the log.
        if let Some(error) = self.shared.failure.borrow().clone() {
            return Err(error);
        }
        let written = write();
        self.shared.unpublished.send_if_modified(|revision| revision.take().is_some());

        let value = written.inspect_err(|error| self.fail(error))?;
        self.shared.completed.fetch_add(1, Ordering::Relaxed);
        Ok(value)
    }

    fn commit<T>(&self, work: impl FnOnce(&mut Writer) -> Result<T>) -> Result<T> {
        let Files { disk, database } = self.files()?;
        let open = database.map_or_else(|| self.open(disk.as_ref()), Ok)?;
        let limit = self.shared.checkpoint_bytes.load(Ordering::Relaxed);
        let ((value, is_checkpoint), changed) = open.transact(disk.as_ref(), |writer| {
            let value = work(writer)?;
            writer.is_synced |= writer.header.is_some() && writer.unflushed.space() > limit;
            if let Some(header) = writer.header.as_ref().filter(|_| !writer.changes.is_empty()) {
                self.shared.unpublished.send_replace(Some(header.revision));
            }
            Ok((value, writer.is_synced))
        })?;
        if is_checkpoint {
            self.shared.checkpointed.notify_one();
        }
        if let Some((header, changes)) = changed {
            self.publish(header, changes)?;
        }
        Ok(value)
    }

    fn publish(&self, header: Header, changes: Changes) -> Result<()> {
        // The header comes last, because a write returns as soon as the header shows it.
        if let Some(mirror) = &self.shared.mirror
            && header.group.is_some()
            && mirror::is_affected(&changes)
        {
            self.read(|reader| mirror::update(mirror.as_ref(), reader, &changes))?;
        }
        if !changes.is_empty() {
            // There may be no watcher.
            let _ = self.shared.changes.send(Arc::new(changes));
        }
        self.shared.header.send_replace(Arc::new(header));
        Ok(())
    }

    /// Records an error, which stops Raft until the database has been [reopened](Self::reopen).
    pub(crate) fn fail(&self, error: &StorageError) {
        if *error != StorageError::Closed && !self.is_fenced() && self.shared.failure.borrow().is_none() {
            self.shared.failure.send_replace(Some(error.clone()));
        }
    }

    /// Opens the database if it exists. redb refuses all work after an I/O error, so it is closed first. If
    /// `discards`, the file is moved aside. Blocks.
    pub(crate) fn reopen(&self, discards: bool) -> Result<()> {
        let _writing = lock(&self.shared.writing);
        let Files { disk, database } = self.files()?;
        if let Some(open) = database {
            open.disconnect();
        }
        let reopen = || {
            if discards {
                disk.set_aside()?;
            }
            let header = match disk.exists()? {
                true => self.open(disk.as_ref())?.header()?,
                false => self.set_database(None).map(|()| Header::default())?,
            };
            self.publish(header, Changes::Everything)
        };
        let result = reopen();
        self.shared.failure.send_replace(result.clone().err());
        result
    }

    /// Closes the database without writing to it. To the next process, this looks like a crash.
    pub(crate) fn close(&self) {
        let files = lock(&self.shared.files).take();
        if let Some(open) = files.and_then(|files| files.database) {
            open.disconnect();
        }
    }

    fn open(&self, disk: &dyn Disk) -> Result<Arc<OpenDatabase>> {
        let open = Arc::new(OpenDatabase::new(disk, self.shared.failure.clone())?);
        self.set_database(Some(open.clone()))?;
        Ok(open)
    }

    fn set_database(&self, database: Option<Arc<OpenDatabase>>) -> Result<()> {
        lock(&self.shared.files).as_mut().ok_or(StorageError::Closed)?.database = database;
        Ok(())
    }

    fn files(&self) -> Result<Files> {
        lock(&self.shared.files).clone().ok_or(StorageError::Closed)
    }
}
