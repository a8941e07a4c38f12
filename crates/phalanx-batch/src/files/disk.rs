//! A control node's own chunks: one database per batch, and the task that commits puts in groups.
//!
//! A damaged database stays in place until its batch is removed. Its intact chunks are copied to a *replacement* in
//! another directory, which is used from then on.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Spawn;
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::Store;
use phalanx_node::internal::ServiceFiles;
use redb::{Database, Durability, ReadableDatabase, StorageBackend, TableDefinition, TableError};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use super::salvage::{PAGE_BYTES, chunks_at};
use crate::compat::{self, DAMAGED, FULL};

/// The version of the tables and of [`Record`]. A database of another version is left untouched.
const FORMAT: u32 = 1;

const CHUNKS: TableDefinition<'_, &ChunkHash, &[u8]> = TableDefinition::new("chunks");
/// The keys of [`CHUNKS`] again, so that listing them does not read the chunks.
const HASHES: TableDefinition<'_, &ChunkHash, ()> = TableDefinition::new("hashes");
/// Holds the encoded [`Record`], under the key [`FORMAT`].
const RECORD: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("record");

/// The number of open databases, and the size of each one's cache.
const OPEN_MAX: usize = 8;
const CACHE_BYTES: usize = 2 << 20;

/// How long databases stay open without use. A database that was open in a crash is read in full when it reopens.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The capacity of the queue of operations, and so the most puts in one commit.
const QUEUE_MAX: usize = 64;

/// The space that chunks leave free for the cluster state, unless a tenth of the disk is less.
const RESERVE_BYTES: u64 = 1 << 30;

/// The amount of a damaged database that is salvaged in one commit.
const SALVAGE_BYTES: usize = 16 << 20;

/// The metadata that a node needs to delete a batch's chunks after the batch has been removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The Raft group to which the batch belongs.
    pub(super) group: Option<u64>,
    /// Whether this node has seen the batch in that group. Its first chunks may precede its creation.
    pub(super) is_confirmed: bool,
    pub(super) data_set: Option<String>,
    /// When the batch was first found to be missing, in Unix milliseconds.
    pub(super) orphaned_ms: Option<u64>,
}

/// The databases of all batches. Its methods block, and its errors are messages for operators.
pub(super) struct Disk {
    files: ServiceFiles,
    replacements: ServiceFiles,
    /// The existing databases, each with its record once it has been read. `None` until they have been listed.
    batches: Option<BTreeMap<BatchId, Option<Record>>>,
    /// The open databases, least recently used first.
    open: VecDeque<(BatchId, Database)>,
    signals: Signals,
    last_error: String,
}

/// The notifications for the maintenance tasks, and the state that the metrics report.
#[derive(Clone, Default)]
pub(super) struct Signals {
    /// The batches of which some node lacks a chunk. Every node is asked to repair them.
    pub(super) missed: watch::Sender<BTreeSet<BatchId>>,
    /// The batches that this node has been asked to repair.
    pub(super) requested: watch::Sender<BTreeSet<BatchId>>,
    /// Changes when a database is created.
    pub(super) created: watch::Sender<()>,
    /// The batches that a put or the last repair has left with too few copies.
    pub(super) short: watch::Sender<BTreeSet<BatchId>>,
    /// The batches whose first database is damaged.
    pub(super) damaged: watch::Sender<BTreeSet<BatchId>>,
}

impl Signals {
    pub(super) fn miss(&self, batch: BatchId) {
        self.missed.send_if_modified(|missed| missed.insert(batch));
    }

    pub(super) fn set_short(&self, batch: BatchId, is_short: bool) {
        self.short.send_if_modified(|it| if is_short { it.insert(batch) } else { it.remove(&batch) });
    }
}

/// Runs database code. redb panics on some kinds of corruption.
fn guarded<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, redb::Error> {
    let corrupted = |_| Err(redb::Error::Corrupted("a page is invalid".to_owned()));
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(corrupted)
}

fn is_corruption(error: &redb::Error) -> bool {
    match error {
        redb::Error::Io(error) => matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof),
        error => matches!(error, redb::Error::Corrupted(_)),
    }
}

fn write_record(database: &Database, record: &Record) -> Result<(), redb::Error> {
    let (write, bytes) =
        (database.begin_write()?, postcard::to_allocvec(record).map_err(std::io::Error::other)?);
    write.open_table(CHUNKS)?;
    write.open_table(HASHES)?;
    write.open_table(RECORD)?.insert(FORMAT, bytes.as_slice())?;
    Ok(write.commit()?)
}

fn write_chunks<'a>(
    database: &Database,
    new: impl Iterator<Item = &'a [u8]>,
    needs_sync: bool,
) -> Result<(), redb::Error> {
    let mut write = database.begin_write()?;
    if !needs_sync {
        write.set_durability(Durability::None)?;
    }
    let (mut chunks, mut hashes) = (write.open_table(CHUNKS)?, write.open_table(HASHES)?);
    for chunk in new {
        let hash = blake3::hash(chunk);
        chunks.insert(hash.as_bytes(), chunk)?;
        hashes.insert(hash.as_bytes(), ())?;
    }
    drop((chunks, hashes));
    Ok(write.commit()?)
}

/// Returns the record of a database, after initializing a new one with `initial`.
fn read_record(database: &Database, initial: &Record) -> Result<Record, redb::Error> {
    let read = database.begin_read()?;
    if read.list_tables()?.next().is_none() {
        return write_record(database, initial).map(|()| initial.clone());
    }
    let record = read.open_table(RECORD)?.get(FORMAT)?.and_then(|it| postcard::from_bytes(it.value()).ok());
    Ok(record.ok_or_else(|| std::io::Error::other("a newer version wrote them; upgrade this node"))?)
}

impl Disk {
    pub(super) fn new(store: Arc<dyn Store>, signals: Signals) -> Self {
        let (files, replacements) =
            (ServiceFiles::new(store.clone(), "chunks"), ServiceFiles::new(store, "salvaged"));
        Self { files, replacements, batches: None, open: VecDeque::new(), signals, last_error: String::new() }
    }

    pub(super) fn batches(&mut self) -> Result<&mut BTreeMap<BatchId, Option<Record>>, String> {
        if self.batches.is_none() {
            let list =
                |files: &ServiceFiles| files.list().map_err(|it| format!("cannot list the chunks: {it}"));
            let (numbers, replaced) = (list(&self.files)?, list(&self.replacements)?);
            self.signals.damaged.send_replace(replaced.iter().copied().map(BatchId).collect());
            self.batches = Some(numbers.into_iter().chain(replaced).map(|it| (BatchId(it), None)).collect());
        }
        Ok(self.batches.get_or_insert_default())
    }

    /// Logs an error unless it repeats the last one, and returns it.
    fn failed(&mut self, error: String) -> String {
        if self.last_error != error {
            tracing::warn!(%error, "this node cannot store or read the files of batches");
            self.last_error.clone_from(&error);
        }
        error
    }

    fn load(&mut self, batch: BatchId, initial: &Record) -> Result<(Database, Record), redb::Error> {
        let is_damaged = self.signals.damaged.borrow().contains(&batch);
        let file = if is_damaged { &self.replacements } else { &self.files }.open(batch.0)?;
        let database = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file)?;
        // The record is written last, so an interrupted salvage starts again.
        if is_damaged
            && matches!(database.begin_read()?.open_table(RECORD), Err(TableError::TableDoesNotExist(_)))
        {
            self.salvage(batch, &database)?;
            let known = self.batches.as_ref().and_then(|batches| batches.get(&batch)?.as_ref());
            write_record(&database, known.unwrap_or(initial))?;
            self.signals.created.send_replace(());
            self.signals.miss(batch);
        }
        read_record(&database, initial).map(|record| (database, record))
    }

    /// Copies the intact chunks of a batch's damaged database to its replacement.
    fn salvage(&mut self, batch: BatchId, replacement: &Database) -> Result<(), redb::Error> {
        let file = self.files.open(batch.0)?;
        let len = file.len()?;
        for start in (0..len).step_by(SALVAGE_BYTES) {
            let pages = (start..len.min(start + SALVAGE_BYTES as u64)).step_by(PAGE_BYTES);
            let chunks: Vec<_> = pages.flat_map(|offset| chunks_at(&file, offset, len)).collect();
            self.check_space(chunks.iter().map(|it| it.len() as u64).sum()).map_err(std::io::Error::other)?;
            write_chunks(replacement, chunks.iter().map(Vec::as_slice), true)?;
        }
        Ok(())
    }

    /// Runs `work` on a batch's database, which is created with `initial` if needed, and replaced if it is damaged.
    fn with<T>(
        &mut self,
        batch: BatchId,
        initial: &Record,
        work: impl Fn(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, String> {
        // A failed creation may leave a file too.
        if let Entry::Vacant(entry) = self.batches()?.entry(batch) {
            entry.insert(None);
            self.signals.created.send_replace(());
        }
        loop {
            let error = match guarded(|| self.attempt(batch, initial, &work)) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !is_corruption(&error) {
                return Err(self.failed(format!("cannot access the chunks of the batch {batch}: {error}")));
            }
            if !self.signals.damaged.send_if_modified(|damaged| damaged.insert(batch)) {
                return Err(self.failed(DAMAGED.to_owned()));
            }
            tracing::error!(%batch, %error, "a batch's database is damaged; salvaging its chunks. Check this disk");
        }
    }

    /// Runs `work` once. An error closes the database.
    fn attempt<T>(
        &mut self,
        batch: BatchId,
        initial: &Record,
        work: impl FnOnce(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, redb::Error> {
        let position = self.open.iter().position(|(id, _)| *id == batch);
        let database = match position.and_then(|position| self.open.remove(position)) {
            Some((_, database)) => database,
            None => {
                self.close(OPEN_MAX - 1);
                let (database, record) = self.load(batch, initial)?;
                self.batches.get_or_insert_default().insert(batch, Some(record));
                database
            }
        };
        let value = work(&database)?;
        self.open.push_back((batch, database));
        Ok(value)
    }

    /// Like [`with`](Self::with), but returns `None` instead of creating a database.
    fn with_existing<T>(
        &mut self,
        batch: BatchId,
        work: impl Fn(&Database) -> Result<T, redb::Error>,
    ) -> Result<Option<T>, String> {
        let exists = self.batches()?.contains_key(&batch);
        exists.then(|| self.with(batch, &Record::default(), work)).transpose()
    }

    /// Closes all databases but the `kept` most recently used ones.
    pub(super) fn close(&mut self, kept: usize) {
        for database in self.open.drain(..self.open.len().saturating_sub(kept)) {
            let _ = catch_unwind(AssertUnwindSafe(|| drop(database)));
        }
    }

    /// Checks that `bytes` more leave the reserve free.
    pub(super) fn check_space(&mut self, bytes: u64) -> Result<(), String> {
        let Some((available, total)) = self.files.space() else { return Ok(()) };
        let reserve = RESERVE_BYTES.min(total / 10);
        // A chunk occupies a page of up to twice its size.
        if available >= reserve + 2 * bytes {
            return Ok(());
        }
        Err(self.failed(format!("{FULL}, except for a reserve of {} MiB", reserve >> 20)))
    }

    fn put(&mut self, batch: BatchId, puts: &[Put]) -> Result<(), String> {
        self.check_space(puts.iter().map(|put| put.chunk.len() as u64).sum())?;
        let initial = Record { group: puts.iter().find_map(|put| put.group), ..Record::default() };
        let needs_sync = puts.iter().any(|put| put.needs_sync);
        let chunks = || puts.iter().map(|put| &put.chunk[..]);
        self.with(batch, &initial, |database| write_chunks(database, chunks(), needs_sync))
    }

    /// Returns a verified chunk. A corrupt one is reported as missing from then on, so that repair replaces it.
    pub(super) fn get(&mut self, batch: BatchId, hash: ChunkHash) -> Result<Option<Bytes>, String> {
        let signals = self.signals.clone();
        let found = self.with_existing(batch, |database| {
            let read = database.begin_read()?;
            let chunk = read.open_table(CHUNKS)?.get(&hash)?.map(|it| Bytes::copy_from_slice(it.value()));
            let chunk = chunk.filter(|chunk| blake3::hash(chunk) == hash);
            if chunk.is_none() && read.open_table(HASHES)?.get(&hash)?.is_some() {
                tracing::error!(%batch, "a chunk is corrupt; repair needs another node's copy. Check this disk");
                let write = database.begin_write()?;
                write.open_table(HASHES)?.remove(&hash)?;
                write.commit()?;
                signals.miss(batch);
            }
            Ok(chunk)
        });
        found
            .map(Option::flatten)
            .or_else(|error| if compat::is_damaged(&error) { Ok(None) } else { Err(error) })
    }

    /// Returns up to `count` hashes that follow `after`.
    pub(super) fn list(
        &mut self,
        batch: BatchId,
        after: Option<ChunkHash>,
        count: usize,
    ) -> Result<Vec<ChunkHash>, String> {
        let listed = self.with_existing(batch, |database| {
            let start = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let table = database.begin_read()?.open_table(HASHES)?;
            let rows = table.range::<&ChunkHash>((start, Bound::Unbounded))?;
            rows.take(count).map(|row| Ok(*row?.0.value())).collect()
        });
        listed.map(Option::unwrap_or_default)
    }

    /// Returns those of `hashes` that this node lacks.
    pub(super) fn missing(
        &mut self,
        batch: BatchId,
        hashes: Vec<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, String> {
        let missing = self.with_existing(batch, |database| {
            let table = database.begin_read()?.open_table(HASHES)?;
            let lacks = |hash: &ChunkHash| Ok(table.get(hash)?.is_none().then_some(*hash));
            hashes.iter().map(lacks).filter_map(Result::transpose).collect()
        });
        Ok(missing?.unwrap_or(hashes))
    }

    /// Returns the record of a batch, or `None` if it has no database.
    pub(super) fn record(&mut self, batch: BatchId) -> Result<Option<Record>, String> {
        if self.batches()?.get(&batch) == Some(&None) {
            self.with_existing(batch, |_| Ok(()))?;
        }
        Ok(self.batches()?.get(&batch).cloned().flatten())
    }

    pub(super) fn set_record(&mut self, batch: BatchId, record: Record) -> Result<(), String> {
        self.with(batch, &record, |database| write_record(database, &record))?;
        self.batches()?.insert(batch, Some(record));
        Ok(())
    }

    pub(super) fn remove(&mut self, batch: BatchId) -> Result<(), String> {
        let _ = catch_unwind(AssertUnwindSafe(|| self.open.retain(|(id, _)| *id != batch)));
        let removed = self.files.remove(batch.0).and_then(|()| self.replacements.remove(batch.0));
        removed.map_err(|it| self.failed(format!("cannot delete chunks: {it}")))?;
        self.batches()?.remove(&batch);
        self.signals.damaged.send_if_modified(|damaged| damaged.remove(&batch));
        Ok(())
    }

    /// Runs the operations, with one commit for all puts of a batch.
    fn execute(&mut self, operations: Vec<Operation>) {
        let mut puts = BTreeMap::<BatchId, Vec<Put>>::new();
        for operation in operations {
            match operation {
                Operation::Put(batch, put) => puts.entry(batch).or_default().push(put),
                Operation::Other(work) => work(self),
            }
        }
        for (batch, puts) in puts {
            let result = self.put(batch, &puts);
            puts.into_iter().for_each(|put| drop(put.done.send(result.clone())));
        }
    }
}

struct Put {
    group: Option<u64>,
    chunk: Bytes,
    needs_sync: bool,
    done: oneshot::Sender<Result<(), String>>,
}

enum Operation {
    Put(BatchId, Put),
    Other(Box<dyn FnOnce(&mut Disk) + Send>),
}

/// Why a node has not done what it was asked to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Failure {
    /// The node's disk is full or failing.
    Disk(String),
    /// The node is stopping or does not respond.
    Unreachable(String),
}

impl Failure {
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Disk(why) if compat::is_full(why))
    }
}

/// The queue of the task that owns the [`Disk`]. The files are closed when that task ends.
#[derive(Clone)]
pub(super) struct DiskHandle(mpsc::Sender<Operation>);

impl DiskHandle {
    pub(super) fn start(disk: Disk, spawn: &Arc<dyn Spawn>) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        spawn.spawn(Box::pin(drive(disk, receiver, spawn.clone())));
        Self(sender)
    }

    /// Stores a chunk. `group` is the sender's Raft group. Without `needs_sync`, the chunk is synced with the next one
    /// that needs it, or when the database is closed.
    pub(super) async fn put(
        &self,
        batch: BatchId,
        group: Option<u64>,
        chunk: Bytes,
        needs_sync: bool,
    ) -> Result<(), Failure> {
        let (done, result) = oneshot::channel();
        self.submit(Operation::Put(batch, Put { group, chunk, needs_sync, done }), result).await
    }

    /// Runs `work` on a thread that may block.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Disk) -> Result<T, String> + Send + 'static,
    ) -> Result<T, Failure> {
        let (done, result) = oneshot::channel();
        self.submit(Operation::Other(Box::new(move |disk| drop(done.send(work(disk))))), result).await
    }

    async fn submit<T>(
        &self,
        operation: Operation,
        result: oneshot::Receiver<Result<T, String>>,
    ) -> Result<T, Failure> {
        drop(self.0.send(operation).await);
        result.await.map_err(|_| Failure::Unreachable("it is stopping".to_owned()))?.map_err(Failure::Disk)
    }
}

async fn drive(mut disk: Disk, mut queue: mpsc::Receiver<Operation>, spawn: Arc<dyn Spawn>) {
    loop {
        let (mut operations, is_open) = (Vec::new(), !disk.open.is_empty());
        tokio::select! {
            biased;
            count = queue.recv_many(&mut operations, QUEUE_MAX) => if count == 0 {
                return;
            },
            () = sleep(IDLE_TIMEOUT), if is_open => operations.push(Operation::Other(Box::new(|it| it.close(0)))),
        }
        let (sender, returned) = oneshot::channel();
        spawn.spawn_brief(Box::new(move || {
            disk.execute(operations);
            drop(sender.send(disk));
        }));
        let Ok(returned) = returned.await else { return };
        disk = returned;
    }
}
