//! A node's own chunks: one [`Holder`] per batch, pipeline or artifact, and the task that commits puts in groups.
//!
//! A damaged database stays in place until its batch is removed. Its intact chunks are copied to a *replacement* in
//! another directory, which is used from then on. A damaged replacement is rebuilt in place.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Spawn;
use phalanx_base::sorted::{Entry, SortedMap, SortedSet};
use phalanx_consensus::internal::VerifiedFile;
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::Store;
use phalanx_node::internal::ServiceFiles;
use redb::{Database, StorageBackend};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::deferred::DeferredFile;
use super::holder::{Holder, Record, Usage};
use super::links::Links;
use super::pack::Pack;
use super::release::Watch;
use super::salvage::{PAGE_BYTES, chunks_at};
use super::shares::{AMPLE_BYTES, Entries, HolderSizes, Shares};
use crate::compat::{self, DAMAGED, FULL};

/// The value in the node's store that is not empty while a storage worker refuses writes.
const SEALED: &str = "chunks-sealed";

/// The number of open databases, and the size of each one's cache.
const OPEN_MAX: usize = 32;
const CACHE_BYTES: usize = 1 << 20;

/// The size up to which a database is verified whenever it is opened. A larger one is verified once a read has failed.
const VERIFIED_BYTES_MAX: u64 = 16 << 20;

/// The error number of a sector that the disk cannot read or write.
const EIO: i32 = 5;

/// How long databases stay open without use. A database that was open in a crash is read in full when it reopens.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of packs that are synced at the same time.
const SYNCS_MAX: usize = 16;

/// The capacity of the queue of operations, and so the most puts in one commit.
const QUEUE_MAX: usize = 2_048;

/// The size of the puts in the queue, where they stay even if their writers no longer wait for a slow disk.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The amount of a damaged database that is salvaged in one commit.
const SALVAGE_BYTES: usize = 16 << 20;

/// The number of chunks that a scrub verifies between other operations.
const SCRUB_CHUNKS: usize = 8;

/// The progress of verifying all chunks of a holder.
#[derive(Default)]
struct Scrub {
    after: Option<ChunkHash>,
    /// Whether chunks of this [`Holder`] were lost. Other holders that share its chunks then need a scrub too.
    has_losses: bool,
}

/// Returns whether format 2 may be written, which rules out a downgrade.
pub(super) type MayUpgrade = Box<dyn Fn() -> bool + Send>;

/// A storage worker's holders and condition.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Inventory {
    /// `None` stands for a holder that cannot be read.
    pub(super) holders: BTreeMap<BatchId, Option<(Record, Usage)>>,
    pub(super) bytes_max: Option<u64>,
    pub(super) has_space: bool,
    pub(super) is_sealed: bool,
    pub(super) is_damaged: bool,
}

/// The databases of all batches. Its methods block, and its errors are messages for operators.
pub(super) struct Disk {
    store: Arc<dyn Store>,
    files: ServiceFiles,
    packs: Arc<ServiceFiles>,
    replacements: ServiceFiles,
    /// The existing databases, each with its record once it has been read. `None` until they have been listed.
    batches: Option<SortedMap<BatchId, Option<Record>>>,
    /// The open databases, least recently used first.
    open: VecDeque<(BatchId, Holder)>,
    /// The usage of the holders that have not changed since it was read.
    usages: SortedMap<BatchId, Usage>,
    /// The sizes in which this node has left each holder's database and pack.
    pub(super) sizes: SortedMap<BatchId, [u64; 2]>,
    /// The holders that were used since the last [`confirm`](Self::confirm).
    used: BTreeSet<BatchId>,
    scrubs: SortedMap<BatchId, Scrub>,
    /// The holders that have listed a chunk which they could not return.
    suspects: BTreeSet<BatchId>,
    /// The limit of a storage worker.
    bytes_max: Option<u64>,
    /// The size of the last commit that was refused, since space was last freed.
    pub(super) refused_bytes: u64,
    shares: Shares,
    may_upgrade: MayUpgrade,
    pub(super) links: Links,
    pub(super) watches: SortedMap<BatchId, Watch>,
    pub(super) signals: Signals,
    last_error: String,
}

/// A reason to examine a holder before its next scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Concern {
    /// Some chunks may have too few copies.
    Copies,
    /// A needed chunk may be lost, or may have returned.
    References,
    /// A node may have kept chunks that have expired.
    Garbage,
}

pub(super) type Concerns = BTreeSet<(BatchId, Concern)>;

/// The notifications for the maintenance tasks, and the state that the metrics report.
#[derive(Clone, Default)]
pub(super) struct Signals {
    pub(super) entries: Entries,
    pub(super) sizes: HolderSizes,
    /// Changes when a put finds little space on this node.
    pub(super) scarcity: watch::Sender<()>,
    /// The concerns that this node has yet to send to the audit.
    pub(super) unsent: watch::Sender<Concerns>,
    /// The concerns that this node has received.
    pub(super) received: watch::Sender<Concerns>,
    /// The holders that the audit wants swept.
    pub(super) unswept: watch::Sender<BTreeSet<BatchId>>,
    /// Changes when a database is created.
    pub(super) created: watch::Sender<()>,
    /// The holders that have too few copies, if this node coordinates the audit.
    pub(super) short: watch::Sender<BTreeSet<BatchId>>,
    /// The holders of which this node has lost chunks since it started.
    pub(super) corrupted: watch::Sender<BTreeSet<BatchId>>,
    /// The batches whose first database is damaged.
    pub(super) damaged: watch::Sender<BTreeSet<BatchId>>,
}

impl Signals {
    pub(super) fn report(&self, holder: BatchId, concern: Concern) {
        self.unsent.send_if_modified(|unsent| unsent.insert((holder, concern)));
    }

    /// Reports that a node has missed a write.
    pub(super) fn miss(&self, holder: BatchId) {
        self.report(holder, Concern::Copies);
    }

    /// Reports that this node has lost chunks, of which it may have had the last copies.
    fn lose(&self, holder: BatchId) {
        self.corrupted.send_if_modified(|corrupted| corrupted.insert(holder));
        self.report(holder, Concern::Copies);
        self.report(holder, Concern::References);
    }

    /// Returns the number of holders with a damaged database or pack.
    pub(super) fn count_damaged(&self) -> usize {
        self.damaged.borrow().union(&self.corrupted.borrow()).count()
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
        // All releases write the same file format of redb, and the same types to each table.
        redb::Error::Corrupted(_)
        | redb::Error::UpgradeRequired(_)
        | redb::Error::TableTypeMismatch { .. }
        | redb::Error::TypeDefinitionChanged { .. }
        | redb::Error::TableIsMultimap(_) => true,
        _ => false,
    }
}

fn hashed(chunk: &[u8]) -> (ChunkHash, &[u8]) {
    (blake3::hash(chunk).into(), chunk)
}

impl Disk {
    pub(super) fn new(
        store: Arc<dyn Store>,
        signals: Signals,
        bytes_max: Option<u64>,
        may_upgrade: MayUpgrade,
    ) -> Self {
        let files = |name| ServiceFiles::new(store.clone(), name);
        Self {
            files: files("chunks"),
            packs: Arc::new(files("packs")),
            replacements: files("salvaged"),
            shares: Shares::new(&store, signals.entries.clone(), signals.sizes.clone()),
            store,
            batches: None,
            open: VecDeque::new(),
            usages: SortedMap::new(),
            sizes: SortedMap::new(),
            used: BTreeSet::new(),
            scrubs: SortedMap::new(),
            suspects: BTreeSet::new(),
            bytes_max,
            refused_bytes: 0,
            may_upgrade,
            links: Links::default(),
            watches: SortedMap::new(),
            signals,
            last_error: String::new(),
        }
    }

    pub(super) fn may_upgrade(&self) -> bool {
        (self.may_upgrade)()
    }

    pub(super) fn batches(&mut self) -> Result<&mut SortedMap<BatchId, Option<Record>>, String> {
        if self.batches.is_none() {
            let list =
                |files: &ServiceFiles| files.list().map_err(|it| format!("cannot list the chunks: {it}"));
            let (numbers, replaced) =
                ([list(&self.files)?, list(&self.packs)?].concat(), list(&self.replacements)?);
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

    fn load(&mut self, batch: BatchId, initial: &Record) -> Result<(Holder, Record), redb::Error> {
        let is_damaged = self.signals.damaged.borrow().contains(&batch);
        let file = if is_damaged { &self.replacements } else { &self.files }.open(batch.0)?;
        let is_verified = (1..=VERIFIED_BYTES_MAX).contains(&file.len()?) || self.suspects.contains(&batch);
        let is_first_use = self.batches.as_ref().is_some_and(|batches| batches.get(&batch) == Some(&None));
        if is_first_use {
            // A killed process may have left its last commit in the page cache.
            file.sync_data()?;
        }

        // A bad sector would otherwise keep the holder closed for good.
        let holder = match self.open_holder(batch, DeferredFile::new(file)?, is_verified) {
            Err(redb::Error::Io(error)) if error.raw_os_error() == Some(EIO) => {
                return Err(redb::Error::Corrupted(error.to_string()));
            }
            holder => holder?,
        };
        if let Some(record) = holder.record()? {
            // The pack may have been truncated while the node was down.
            if is_first_use
                && let Some(size) = self.packs.size(batch.0)
                && size < holder.indexed_end()?
            {
                self.scrubs.entry(batch).or_default();
            }
            return Ok((holder, record));
        }
        if !is_damaged && self.packs.size(batch.0).is_some_and(|size| size > 0) {
            return Err(redb::Error::Corrupted("the index of its pack is missing".to_owned()));
        }

        // The record is written last, so an interrupted salvage starts again.
        if is_damaged {
            self.watches.remove(&batch);
            self.salvage(batch, &holder)?;
            self.usages.remove(&batch);
            self.signals.created.send_replace(());
            self.signals.lose(batch);
        }
        let known = self.batches.as_ref().and_then(|batches| batches.get(&batch)?.as_ref());
        let record = known.unwrap_or(initial).clone();
        holder.set_record(&record).map(|()| (holder, record))
    }

    fn open_holder(
        &self,
        batch: BatchId,
        file: DeferredFile,
        is_verified: bool,
    ) -> Result<Holder, redb::Error> {
        let is_repaired = Rc::new(Cell::new(false));
        let repaired = is_repaired.clone();
        let database = Database::builder()
            .set_cache_size(CACHE_BYTES)
            .set_check_integrity_on_open(is_verified)
            .set_repair_callback(move |_| repaired.set(true))
            .create_with_backend(VerifiedFile::new(Box::new(file.clone())))?;

        // The repair after a crash reads the whole database, which every later opening would have to repeat.
        if (is_repaired.get() && !is_verified) || phalanx_base::planted!("read-rewrites-index") {
            file.persist()?;
        }
        Holder::open(batch, database, file, self.packs.clone())
    }

    /// Copies the intact chunks of a batch's damaged database to its replacement.
    fn salvage(&mut self, batch: BatchId, replacement: &Holder) -> Result<(), redb::Error> {
        self.salvage_rows(&self.files.open(batch.0)?, |chunks| replacement.add_rows(chunks, true))?;
        if self.packs.list()?.contains(&batch.0) {
            replacement.index_pack()?;
        }
        Ok(())
    }

    /// Moves the intact chunks of a damaged replacement to the pack, and empties the replacement so that it is rebuilt.
    fn clear_replacement(&mut self, batch: BatchId) -> Result<(), redb::Error> {
        let file = self.replacements.open(batch.0)?;
        let pack = Pack::new(self.packs.open(batch.0)?);
        self.salvage_rows(&file, |chunks| Ok(pack.append(chunks, true).map(drop)?))?;

        self.evict(batch);
        self.links.restored.remove(&batch);
        file.set_len(0)?;
        Ok(file.sync_data()?)
    }

    /// Passes the chunks that are rows of a damaged database to `store`.
    fn salvage_rows(
        &mut self,
        file: &impl StorageBackend,
        store: impl Fn(&[(ChunkHash, &[u8])]) -> Result<(), redb::Error>,
    ) -> Result<(), redb::Error> {
        let len = file.len()?;
        for start in (0..len).step_by(SALVAGE_BYTES) {
            let pages = (start..len.min(start + SALVAGE_BYTES as u64)).step_by(PAGE_BYTES);
            let chunks: Vec<_> = pages.flat_map(|offset| chunks_at(file, offset, len)).collect();
            self.check_reserve(chunks.iter().map(|it| it.len() as u64).sum())
                .map_err(std::io::Error::other)?;
            store(&Vec::from_iter(chunks.iter().map(|it| hashed(it))))?;
        }
        Ok(())
    }

    /// Returns whether another program has deleted or truncated a holder's files, which open handles and caches would
    /// hide. If so, the holder is reopened and scrubbed. A database that `was_used` may have shrunk by itself.
    fn detect_loss(&mut self, batch: BatchId, was_used: bool) -> bool {
        let files =
            if self.signals.damaged.borrow().contains(&batch) { &self.replacements } else { &self.files };
        let Some((database, pack)) = files.size(batch.0).zip(self.packs.size(batch.0)) else { return false };
        let [old_database, old_pack] = self.sizes.insert(batch, [database, pack]).unwrap_or_default();
        let open = self.open.iter().find(|(id, _)| *id == batch).map(|(_, holder)| holder);
        let is_deleted = database == 0 && (old_database > 0 || open.is_some());
        let old_pack = old_pack.max(open.and_then(Holder::open_pack_size).unwrap_or(0));
        if !is_deleted && pack >= old_pack && (was_used || database >= old_database) {
            return false;
        }
        tracing::error!(%batch, "a batch's stored files were deleted or truncated; repair needs another node's copies");
        self.evict(batch);
        if is_deleted {
            self.signals.damaged.send_if_modified(|damaged| damaged.insert(batch));
            self.links.restored.remove(&batch);
        }
        self.scrubs.insert(batch, Scrub { after: None, has_losses: true });
        self.signals.lose(batch);
        true
    }

    fn evict(&mut self, batch: BatchId) {
        let _ = catch_unwind(AssertUnwindSafe(|| self.open.retain(|(id, _)| *id != batch)));
        self.usages.remove(&batch);
        self.sizes.remove(&batch);
        self.watches.remove(&batch);
    }

    fn begin_use(&mut self, batch: BatchId) {
        if self.used.insert(batch) {
            self.detect_loss(batch, false);
        }
    }

    /// Checks that the files which were just used still exist. Must precede the acknowledgement of a write.
    pub(super) fn confirm(&mut self) -> Result<(), String> {
        let mut has_losses = false;
        for holder in std::mem::take(&mut self.used) {
            self.signals.sizes.forget(holder);
            has_losses |= self.detect_loss(holder, true);
        }

        if has_losses {
            return Err("its files were deleted or truncated during the write".to_owned());
        }
        Ok(())
    }

    /// Does one step of a scrub, which discards corrupt chunks so that repair replaces them.
    fn scrub(&mut self) {
        let Some((&batch, &Scrub { after, has_losses })) = self.scrubs.first_key_value() else { return };
        // The disk logs its own errors.
        drop(self.restore_links());
        let hashes = self.list(batch, after, SCRUB_CHUNKS).unwrap_or_default();
        if let Some(last) = hashes.last() {
            self.scrubs.entry(batch).or_default().after = Some(*last);
            return drop(self.intact(batch, &hashes));
        }
        self.scrubs.remove(&batch);
        if has_losses {
            for link in self.unless_ruined(batch, Holder::backlinks).unwrap_or_default() {
                self.scrubs.entry(link.other).or_default();
            }
        }
    }

    /// Runs `work` on a batch's database, which is created with `initial` if needed, and replaced if it is damaged.
    pub(super) fn with<T>(
        &mut self,
        batch: BatchId,
        initial: &Record,
        work: impl Fn(&Holder) -> Result<T, redb::Error>,
    ) -> Result<T, String> {
        // A failed creation may leave a file too.
        if let Entry::Vacant(entry) = self.batches()?.entry(batch) {
            entry.insert(None);
            self.signals.created.send_replace(());
        }
        self.begin_use(batch);

        let mut may_rebuild = self.may_upgrade();
        loop {
            let error = match guarded(|| self.attempt(batch, initial, &work)) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !is_corruption(&error) {
                return Err(self.failed(format!("cannot access the chunks of the batch {batch}: {error}")));
            }
            if !self.signals.damaged.send_if_modified(|damaged| damaged.insert(batch)) {
                if !std::mem::take(&mut may_rebuild) {
                    return Err(self.failed(DAMAGED.to_owned()));
                }
                self.clear_replacement(batch).map_err(|error| {
                    self.failed(format!("cannot rebuild the index of the batch {batch}: {error}"))
                })?;
            }
            tracing::error!(%batch, %error, "a batch's database is damaged; salvaging its chunks. Check this disk");
        }
    }

    /// Runs `work` once. An error closes the database.
    fn attempt<T>(
        &mut self,
        batch: BatchId,
        initial: &Record,
        work: impl FnOnce(&Holder) -> Result<T, redb::Error>,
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
    pub(super) fn with_existing<T>(
        &mut self,
        batch: BatchId,
        work: impl Fn(&Holder) -> Result<T, redb::Error>,
    ) -> Result<Option<T>, String> {
        let exists = self.batches()?.contains_key(&batch);
        exists.then(|| self.with(batch, &Record::default(), work)).transpose()
    }

    /// Like [`with_existing`](Self::with_existing), but a holder that is missing or damaged beyond repair is empty.
    pub(super) fn unless_ruined<T: Default>(
        &mut self,
        batch: BatchId,
        work: impl Fn(&Holder) -> Result<T, redb::Error>,
    ) -> Result<T, String> {
        match self.with_existing(batch, work) {
            Err(error) if compat::is_damaged(&error) => Ok(T::default()),
            result => result.map(Option::unwrap_or_default),
        }
    }

    /// Returns the holders whose databases are open. These are the most recently used ones, and an idle disk has none.
    pub(super) fn open_holders(&self) -> Vec<BatchId> {
        self.open.iter().map(|(id, _)| *id).collect()
    }

    /// Closes all databases but the `kept` most recently used ones.
    pub(super) fn close(&mut self, kept: usize) {
        let closed = Vec::from_iter(self.open.iter().rev().skip(kept).map(|(id, _)| *id));
        closed.into_iter().for_each(|id| self.begin_use(id));
        for (_, holder) in self.open.drain(..self.open.len().saturating_sub(kept)) {
            // After an error, the tail is indexed when the holder is opened again.
            drop(guarded(move || holder.end_tail()));
        }
    }

    /// Returns `None` if the holder has no pack on a file system.
    pub(super) fn pack_change_time(&self, holder: BatchId) -> Option<(i64, i64)> {
        self.packs.change_time(holder.0)
    }

    pub(super) fn is_sealed(&self) -> Result<bool, String> {
        Ok(self.store.read(SEALED).map_err(|it| it.to_string())?.is_some_and(|it| !it.is_empty()))
    }

    pub(super) fn seal(&self, is_sealed: bool) -> Result<(), String> {
        self.store.write(SEALED, if is_sealed { &[1] } else { &[] }).map_err(|it| it.to_string())
    }

    /// Checks that the node accepts `bytes` more.
    pub(super) fn check_space(&mut self, bytes: u64) -> Result<(), String> {
        if let Some(bytes_max) = self.bytes_max {
            if self.is_sealed()? {
                return Err("it is retiring".to_owned());
            }
            let holders = Vec::from_iter(self.batches()?.keys().copied());
            let used: u64 = holders.into_iter().map(|id| self.usage(id).map_or(0, |it| it.own_bytes)).sum();
            if used + bytes > bytes_max {
                return Err(self.failed(format!("{FULL}: `store-files` allows {} MiB", bytes_max >> 20)));
            }
        }
        self.check_reserve(bytes).map(drop)
    }

    /// Checks that `bytes` more are within the share of a holder's owner.
    fn check_share(&mut self, batch: BatchId, bytes: u64) -> Result<(), String> {
        let Some(free) = self.scarce_space(bytes)? else { return Ok(()) };
        self.signals.scarcity.send_replace(());
        self.shares.check(batch, free)
    }

    /// Returns the space for files that `bytes` more would leave, if that is little.
    pub(super) fn scarce_space(&mut self, bytes: u64) -> Result<Option<u64>, String> {
        let free = self.check_reserve(bytes)?;
        if free >= AMPLE_BYTES || self.store.is_scratch() {
            return Ok(None);
        }

        let holders = self.batches.iter().flat_map(SortedMap::keys);
        let used: u64 = holders.map(|id| self.shares.size(*id)).sum();
        Ok((free < used / 3).then_some(free))
    }

    /// Checks that `bytes` more leave the reserve free. Returns the space that remains for files.
    fn check_reserve(&mut self, bytes: u64) -> Result<u64, String> {
        let Some((mut available, total)) = self.files.space() else { return Ok(u64::MAX) };
        // Without a file system, each kind of file is measured apart.
        if self.store.state_path().is_none() {
            available = available.saturating_sub(self.packs.space().map_or(0, |(free, all)| all - free));
        }
        let reserve = self.files.headroom(total);
        // A chunk occupies a page of up to twice its size.
        if available >= reserve + 2 * bytes {
            return Ok(available - reserve - bytes);
        }
        Err(self.failed(format!("{FULL}, except for a reserve of {} MiB", reserve >> 20)))
    }

    /// Must be called before chunks are added to a holder.
    pub(super) fn changed<'a>(&mut self, batch: BatchId, added: impl IntoIterator<Item = &'a ChunkHash>) {
        self.usages.remove(&batch);
        self.links.changed(batch, added);
    }

    /// Must be called before chunks are deleted from a holder.
    pub(super) fn shrunk(&mut self, batch: BatchId) {
        self.changed(batch, []);
        self.links.filters.remove(&batch);
        self.refused_bytes = 0;
    }

    /// Stores the chunks of several holders, and returns the outcome for each holder.
    fn put_all(&mut self, puts: &[(BatchId, Vec<Put>)]) -> Vec<Result<(), String>> {
        let mut admitted_bytes = 0;
        let appends =
            Vec::from_iter(puts.iter().map(|(holder, puts)| self.admit(*holder, puts, &mut admitted_bytes)));
        let synced = self.append_concurrently(&Vec::from_iter(appends.iter().flatten()));

        let add = if self.may_upgrade() { Holder::add_packed } else { Holder::add_rows };
        let finish = |append: Result<Append<'_>, String>| {
            let Append { holder, group, chunks, needs_sync } = append?;
            self.changed(holder, chunks.iter().map(|(hash, _)| hash));
            if synced.contains(&holder) {
                return Ok(());
            }
            self.with(holder, &Record { group, ..Record::default() }, |it| add(it, &chunks, needs_sync))
        };
        let results = Vec::from_iter(appends.into_iter().map(finish));

        let confirmed = self.confirm();
        results.into_iter().map(|result| result.and(confirmed.clone())).collect()
    }

    /// Checks that the new chunks among `puts` fit beside the `admitted_bytes`, and adds their size to those.
    fn admit<'a>(
        &mut self,
        holder: BatchId,
        puts: &'a [Put],
        admitted_bytes: &mut u64,
    ) -> Result<Append<'a>, String> {
        let mut chunks: Vec<_> = puts.iter().map(|put| hashed(&put.chunk)).collect();
        let mut known = self.intact(holder, &Vec::from_iter(chunks.iter().map(|(hash, _)| *hash)))?;
        chunks.retain(|(hash, _)| known.insert(*hash));

        let bytes: u64 = chunks.iter().map(|(_, chunk)| chunk.len() as u64).sum();
        self.check_space(*admitted_bytes + bytes).inspect_err(|_| self.refused_bytes = bytes)?;
        if bytes > 0 {
            self.check_share(holder, *admitted_bytes + bytes)?;
        }
        *admitted_bytes += bytes;

        let group = puts.iter().find_map(|put| put.group);
        Ok(Append { holder, group, chunks, needs_sync: puts.iter().any(|put| put.needs_sync) })
    }

    /// Writes and syncs the packs of open holders at the same time, so that they share the file system's journal commit
    /// and the disk's flush. Returns the holders for which that has succeeded.
    fn append_concurrently(&mut self, appends: &[&Append<'_>]) -> BTreeSet<BatchId> {
        // A store without a path may be simulated, and then allows no threads.
        if appends.len() < 2 || self.store.state_path().is_none() || !self.may_upgrade() {
            return BTreeSet::new();
        }

        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (id, holder) in &mut self.open {
                let Some(append) = appends.iter().find(|it| it.holder == *id && it.needs_sync) else {
                    continue;
                };
                let write = move || holder.add_packed(&append.chunks, true).is_ok();
                threads.extend(
                    std::thread::Builder::new().spawn_scoped(scope, write).map(|thread| (*id, thread)),
                );
            }
            threads.into_iter().map(|(id, thread)| (id, thread.join().unwrap_or(false))).collect()
        });

        let mut synced = BTreeSet::new();
        for (holder, is_synced) in outcomes {
            if is_synced {
                synced.insert(holder);
            } else {
                self.evict(holder);
            }
        }
        synced
    }

    /// Returns those of `hashes` that the holder has, after verifying them. Every put and link starts here.
    pub(super) fn intact(
        &mut self,
        batch: BatchId,
        hashes: &[ChunkHash],
    ) -> Result<SortedSet<ChunkHash>, String> {
        self.watches.entry(batch).and_modify(|watch| watch.written.extend(hashes));
        let mut found = SortedSet::from_iter(hashes.iter().copied());
        for hash in self.missing(batch, hashes.to_vec())? {
            found.remove(&hash);
        }
        found.retain(|hash| matches!(self.locate(batch, *hash), Ok(Some(_))));
        Ok(found)
    }

    /// Returns a verified chunk. A corrupt one is reported as missing from then on, so that repair replaces it.
    pub(super) fn get(&mut self, batch: BatchId, hash: ChunkHash) -> Result<Option<Bytes>, String> {
        Ok(self.locate(batch, hash)?.map(|(_, chunk)| chunk))
    }

    /// Like [`get`](Self::get), and also returns the holder that has the bytes.
    pub(super) fn locate(
        &mut self,
        batch: BatchId,
        hash: ChunkHash,
    ) -> Result<Option<(BatchId, Bytes)>, String> {
        let target = self.unless_ruined(batch, |it| it.target(&hash))?.unwrap_or(batch);
        if let Some(chunk) = self.unless_ruined(target, |it| it.read(&hash))? {
            // A read may have failed only for a while.
            if self.unless_ruined(batch, |it| it.reinstate(&hash)) == Ok(true) {
                self.changed(batch, [&hash]);
                self.signals.miss(batch);
            }
            return Ok(Some((target, chunk)));
        }
        if self.links.doomed.contains(&batch) {
            return Ok(None);
        }
        let is_damaged = self.signals.damaged.borrow().contains(&batch);
        if is_damaged && self.restore_links()? {
            return self.locate(batch, hash);
        }

        // The chunk itself may be intact, and only its entry in an index damaged.
        let holders = SortedSet::from([batch, target]);
        let is_listed = self.unless_ruined(batch, |it| Ok(it.missing(&[hash])?.is_empty()))?;
        if is_listed && let Some(&holder) = holders.iter().find(|holder| !self.suspects.contains(holder)) {
            self.suspects.insert(holder);
            self.evict(holder);
            return self.locate(batch, hash);
        }

        for batch in holders {
            if self.unless_ruined(batch, |it| it.discard(&hash))? {
                tracing::error!(%batch, "a chunk is corrupt; repair needs another node's copy. Check this disk");
                self.usages.remove(&batch);
                self.scrubs.entry(batch).or_default().has_losses = true;
                self.signals.lose(batch);
            }
        }
        Ok(None)
    }

    pub(super) fn usage(&mut self, batch: BatchId) -> Result<Usage, String> {
        if !self.usages.contains_key(&batch) {
            let usage = self.with_existing(batch, Holder::usage)?;
            self.usages.extend(usage.map(|usage| (batch, usage)));
        }
        Ok(self.usages.get(&batch).copied().unwrap_or_default())
    }

    /// Looks for files that another program has deleted or truncated, without opening any.
    pub(super) fn detect_losses(&mut self) -> Result<(), String> {
        for holder in Vec::from_iter(self.batches()?.keys().copied()) {
            self.begin_use(holder);
        }
        Ok(())
    }

    pub(super) fn inventory(&mut self) -> Result<Inventory, String> {
        self.detect_losses()?;
        let ids = Vec::from_iter(self.batches()?.keys().copied()).into_iter();
        let holders: BTreeMap<_, _> =
            ids.map(|id| (id, self.record(id).ok().flatten().zip(self.usage(id).ok()))).collect();
        let is_damaged = self.signals.count_damaged() > 0 || holders.values().any(Option::is_none);
        let has_space = self.check_space(self.refused_bytes).is_ok();
        Ok(Inventory {
            holders,
            bytes_max: self.bytes_max,
            has_space,
            is_sealed: self.is_sealed()?,
            is_damaged,
        })
    }

    /// Returns up to `count` hashes that follow `after`.
    pub(super) fn list(
        &mut self,
        batch: BatchId,
        after: Option<ChunkHash>,
        count: usize,
    ) -> Result<Vec<ChunkHash>, String> {
        self.with_existing(batch, |it| it.list(after, count)).map(Option::unwrap_or_default)
    }

    /// Returns those of `hashes` that this node lacks.
    pub(super) fn missing(
        &mut self,
        batch: BatchId,
        hashes: Vec<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, String> {
        let missing = self.with_existing(batch, |it| it.missing(&hashes));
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
        self.with(batch, &record, |it| it.set_record(&record))?;
        self.batches()?.insert(batch, Some(record));
        Ok(())
    }

    /// Deletes a holder, whether or not others link to it.
    pub(super) fn delete(&mut self, batch: BatchId) -> Result<(), String> {
        self.evict(batch);
        self.used.remove(&batch);
        self.suspects.remove(&batch);
        self.signals.corrupted.send_if_modified(|corrupted| corrupted.remove(&batch));
        self.refused_bytes = 0;
        let removed =
            [&*self.packs, &self.files, &self.replacements].iter().try_for_each(|it| it.remove(batch.0));
        self.signals.sizes.forget(batch);
        removed.map_err(|it| self.failed(format!("cannot delete chunks: {it}")))?;
        self.batches()?.remove(&batch);
        self.links.doomed.remove(&batch);
        self.signals.damaged.send_if_modified(|damaged| damaged.remove(&batch));
        Ok(())
    }

    /// Runs the operations, with one commit for all puts of a batch.
    fn execute(&mut self, operations: Vec<Operation>) {
        let mut puts = SortedMap::<BatchId, Vec<Put>>::new();
        for operation in operations {
            match operation {
                Operation::Put(batch, put) => puts.entry(batch).or_default().push(put),
                Operation::Other(work) => work(self),
            }
        }

        let mut puts = Vec::from_iter(puts);
        while !puts.is_empty() {
            let group = puts.split_off(puts.len().saturating_sub(SYNCS_MAX));
            let results = self.put_all(&group);
            for ((_, puts), result) in group.into_iter().zip(results) {
                puts.into_iter().for_each(|put| drop(put.done.send(result.clone())));
            }
        }

        self.scrub();
        drop(self.confirm());
    }
}

/// The new chunks of one holder, for which the node has space.
struct Append<'a> {
    holder: BatchId,
    group: Option<u64>,
    chunks: Vec<(ChunkHash, &'a [u8])>,
    needs_sync: bool,
}

struct Put {
    group: Option<u64>,
    chunk: Bytes,
    needs_sync: bool,
    _permit: Option<OwnedSemaphorePermit>,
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
    pub(super) fn invalid_reply() -> Self {
        Self::Unreachable("its reply is invalid".to_owned())
    }

    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Disk(why) if compat::is_full(why))
    }
}

/// The queue of the task that owns the [`Disk`]. The files are closed when that task ends.
#[derive(Clone)]
pub(super) struct DiskHandle {
    queue: mpsc::Sender<Operation>,
    queue_bytes: Arc<Semaphore>,
}

impl DiskHandle {
    pub(super) fn start(disk: Disk, spawn: &Arc<dyn Spawn>) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        spawn.spawn(Box::pin(drive(disk, receiver, spawn.clone())));
        Self { queue: sender, queue_bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)) }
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
        let permit = self.queue_bytes.clone().acquire_many_owned(chunk.len() as u32).await.ok();
        self.submit(Operation::Put(batch, Put { group, chunk, needs_sync, _permit: permit, done }), result)
            .await
    }

    /// Deletes one of the `doomed` holders in steps, between which other operations run.
    pub(super) async fn remove(
        &self,
        batch: BatchId,
        doomed: &Arc<BTreeSet<BatchId>>,
    ) -> Result<(), Failure> {
        loop {
            let doomed = doomed.clone();
            if self.run(move |disk| disk.remove(batch, &doomed)).await? {
                return Ok(());
            }
        }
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
        drop(self.queue.send(operation).await);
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
            () = std::future::ready(()), if !disk.scrubs.is_empty() => {}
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
