//! Writes to a replica store, and the resolution of conflicting writes.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{MutexGuard, PoisonError};

use blake3::hazmat::ChainingValue;
use phalanx_base::NodeId;
use redb::{Database, ReadableTable, ReadableTableMetadata};

use super::objects::{Content, Placed};
use super::size::Size;
use super::tables::{FILE_BYTES, FREED_BYTES, Tables};
use super::{DbResult, ENTRY_OVERHEAD_BYTES, ReplicaStore, ReplicaStoreError, io_error};
use crate::entry::{Entry, SMALL_BYTES_MAX, What, first_half};
use crate::name::{ObjectName, SetName};
use crate::replica_set::Orders;
use crate::shard::{Part, PartOf};
use crate::timestamp::Stamp;

/// A write of one entry to a replica, from a client or from repair.
#[derive(Debug, Clone)]
pub struct Write {
    /// The shard that the object belongs to.
    pub of: PartOf,
    /// The shard's configuration, as the writer knows it.
    pub orders: Orders,
    /// The name of the object.
    pub name: ObjectName,
    /// The entry to write: an object's metadata or a tombstone.
    pub entry: Entry,
    /// The object's bytes, or the ID of their upload.
    pub content: Content,
}

/// The result of a write at one replica.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Written {
    /// The write is on disk, either stored now or already present.
    Kept,
    /// The replica has a newer write with this timestamp. Retry with a higher one.
    Later(Stamp),
    /// This worker does not accept writes to the shard. The enclosed shard configuration names the workers
    /// that do.
    Elsewhere(Orders),
    /// The write was discarded, because it predates the removal of the data set or is older than the data
    /// set's retention period.
    Dead,
    /// The worker has no space for the write.
    Full,
    /// The object's bytes have not been uploaded to this worker. Upload them first.
    NotArrived,
}

/// How a write compares with the current entry of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Newer,
    Same,
    Older(Stamp),
    Expired,
}

/// Decides whether a write replaces the current entry. The same inputs give the same verdict on every
/// replica.
fn resolve_conflict(known: Option<&Entry>, new: &Entry, shard_config: &Orders, now_ms: u64) -> Verdict {
    let kept_until = |keep_ms| new.stamp.ms.saturating_add(keep_ms);
    if new.stamp <= shard_config.floor
        || shard_config.keep_ms.is_some_and(|keep_ms| kept_until(keep_ms) < now_ms)
    {
        return Verdict::Expired;
    }
    match known {
        Some(known) if known == new => Verdict::Same,
        // Records are immutable: replacing them would count them twice.
        Some(known) if matches!(known.what, What::Records { .. }) => Verdict::Same,
        Some(known) if known > new => Verdict::Older(known.stamp),
        _ => Verdict::Newer,
    }
}

/// Returns the ID under which an entry's bytes are stored in the index or as a file.
pub(super) fn content_id(shard_id: &PartOf, name: &str, timestamp: Stamp) -> u128 {
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(shard_id.set.as_str().as_bytes())
        .update(&[0, shard_id.part.number()])
        .update(name.as_bytes());
    hasher.update(&[0]).update(&timestamp.ms.to_le_bytes()).update(&timestamp.lot.to_le_bytes());
    first_half(hasher.finalize())
}

/// Serializes a value that consists only of numbers, strings and bytes. Serializing such a value cannot fail.
pub(super) fn encoded<T: serde::Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("numbers, strings and bytes always encode")
}

/// Deserializes a value from the index. A failure means that the index is corrupted.
pub(super) fn decoded<'b, T: serde::Deserialize<'b>>(bytes: &'b [u8]) -> DbResult<T> {
    postcard::from_bytes(bytes).map_err(|_| redb::Error::Corrupted("cannot decode an entry".to_owned()))
}

/// A write transaction in progress, with the space usage that it changes.
pub(super) struct IndexUpdate<'c, 't> {
    pub(super) tables: &'c mut Tables<'t>,
    pub(super) now_ms: u64,
    pub(super) used: u64,
    pub(super) file_bytes: u64,
    /// The bytes that this transaction deletes from the index.
    pub(super) freed: u64,
    pub(super) bytes_max: u64,
    /// The object files to delete once the transaction is committed.
    pub(super) obsolete_files: Vec<u128>,
}

impl ReplicaStore {
    /// Applies a batch of writes with one sync. Every write reported as [`Written::Kept`] is durable when
    /// this returns.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the disk fails. Some of the writes may still have been stored.
    pub fn write(
        &self,
        now_ms: u64,
        me: &NodeId,
        writes: &[Write],
    ) -> Result<Vec<Written>, ReplicaStoreError> {
        self.write_at((now_ms, now_ms), me, writes)
    }

    /// Applies writes like [`write`](Self::write), but checks expiry against `agreed_ms` instead of `now_ms`.
    /// An entry is rejected as too old only if it has expired by `agreed_ms`.
    pub(crate) fn write_at(
        &self,
        (now_ms, agreed_ms): (u64, u64),
        me: &NodeId,
        writes: &[Write],
    ) -> Result<Vec<Written>, ReplicaStoreError> {
        let _writer = self.writer()?;
        let mut written = vec![Written::Full; writes.len()];
        let outcome = writes.iter().map(|write| self.place(write)).collect::<Result<Vec<_>, _>>();
        let outcome = outcome.and_then(|placed| {
            loop {
                let pending: Vec<usize> =
                    (0..writes.len()).filter(|at| written[*at] == Written::Full).collect();
                let on_disk = pending.iter().filter(|at| placed[**at].is_some());
                let on_disk = on_disk.map(|at| writes[*at].entry.bytes()).sum();
                let results: Vec<Written> = self.apply_change(now_ms, on_disk, &|update| {
                    pending
                        .iter()
                        .map(|at| update.write(agreed_ms, me, &writes[*at], placed[*at].as_ref()))
                        .collect()
                })?;
                pending.into_iter().zip(results).for_each(|(at, result)| written[at] = result);
                if !written.contains(&Written::Full) || !self.reclaim() {
                    return Ok(placed);
                }
            }
        });
        // After an error it is unknown which of the placed files the index refers to.
        let placed = outcome.inspect_err(|_| self.needs_sweep.store(true, SeqCst))?;
        for ((write, placed), written) in writes.iter().zip(placed).zip(&written) {
            let id = content_id(&write.of, write.name.as_str(), write.entry.stamp);
            match (placed.map(|placed| placed.has_replaced), written) {
                (Some(true), Written::Kept) => self.adopt_orphan(write.entry.bytes()),
                (Some(false), _) if matches!(self.has_file(id), Ok(false)) => self.remove_files(&[id]),
                _ => {}
            }
        }
        Ok(written)
    }

    /// Moves the file of a large object into place, before any entry refers to it.
    fn place(&self, write: &Write) -> Result<Option<Placed>, ReplicaStoreError> {
        let Content::Arrived(upload_id) = write.content else { return Ok(None) };
        let id = content_id(&write.of, write.name.as_str(), write.entry.stamp);
        self.objects.place(upload_id, id, &write.entry).map_err(|error| io_error(&self.directory, error))
    }
}

impl IndexUpdate<'_, '_> {
    /// Merges `shard_config` into the replica's stored configuration, and returns the result.
    pub(super) fn merge_config(&mut self, shard_id: &PartOf, shard_config: &Orders) -> DbResult<Orders> {
        let key = (shard_id.set.as_str(), shard_id.part.number());
        let known =
            self.tables.replicas.get(key)?.map(|known| decoded::<Orders>(known.value())).transpose()?;
        let is_new = known.is_none();
        let mut known = known.unwrap_or_default();
        if known.learn(shard_config) || is_new {
            self.tables.replicas.insert(key, encoded(&known).as_slice())?;
        }
        Ok(known)
    }

    fn write(
        &mut self,
        agreed_ms: u64,
        me: &NodeId,
        write: &Write,
        placed: Option<&Placed>,
    ) -> DbResult<Written> {
        let Write { of: shard_id, name, entry, .. } = write;
        let shard_config = self.merge_config(shard_id, &write.orders)?;
        let known = self.entry(shard_id, name)?;
        let is_repair = known == Some(*entry) && self.is_quarantined(shard_id, name, entry)?;
        if !is_repair {
            if !shard_config.places.present.contains(me) {
                return Ok(Written::Elsewhere(shard_config));
            }
            match resolve_conflict(known.as_ref(), entry, &shard_config, agreed_ms) {
                Verdict::Newer => {}
                Verdict::Same => return Ok(Written::Kept),
                Verdict::Older(timestamp) => return Ok(Written::Later(timestamp)),
                Verdict::Expired => return Ok(Written::Dead),
            }
        }
        let (content, hashes) = match (&write.content, placed) {
            (Content::Arrived(_), None) => return Ok(Written::NotArrived),
            (Content::Small(content), _) => (Some(content.as_ref()), &[][..]),
            (_, placed) => (None, placed.map_or(&[][..], |placed| &placed.hashes)),
        };
        if is_repair {
            self.tables.damaged.remove((shard_id.set.as_str(), shard_id.part.number(), name.as_str()))?;
        } else {
            if entry.what != What::Removed && !self.make_space(ENTRY_OVERHEAD_BYTES + entry.bytes())? {
                return Ok(Written::Full);
            }
            if let Some(known) = known {
                self.remove_entry(shard_id, name, &known)?;
                self.retire(shard_id, name, &known)?;
            }
            self.add(shard_id, name, entry)?;
        }
        self.store(shard_id, name, entry, content, hashes)?;
        Ok(Written::Kept)
    }

    /// Stores the content of an index entry. If a small object comes without its content, it is quarantined
    /// as damaged.
    pub(super) fn store(
        &mut self,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
        content: Option<&[u8]>,
        hashes: &[ChainingValue],
    ) -> DbResult<()> {
        let id = content_id(shard_id, name.as_str(), entry.stamp);
        match content {
            _ if entry.what == What::Removed => {}
            Some(content) => drop(self.tables.contents.insert(id, content)?),
            None if entry.is_small() => {
                let key = (shard_id.set.as_str(), shard_id.part.number(), name.as_str());
                self.tables.damaged.insert(key, encoded(entry).as_slice())?;
            }
            None => {
                let is_new = self.tables.files.insert(id, entry.bytes())?.is_none();
                self.file_bytes += if is_new { entry.bytes() } else { 0 };
                self.store_hashes(id, hashes)?;
            }
        }
        Ok(())
    }

    /// Returns the current entry for a name.
    pub(super) fn entry(&self, shard_id: &PartOf, name: &ObjectName) -> DbResult<Option<Entry>> {
        let entry =
            self.tables.entries.get((shard_id.set.as_str(), shard_id.part.number(), name.as_str()))?;
        entry.map(|entry| decoded(entry.value())).transpose()
    }

    /// Adds an entry for a name that has none.
    pub(super) fn add(&mut self, shard_id: &PartOf, name: &ObjectName, entry: &Entry) -> DbResult<()> {
        let (set, shard, timestamp) = (shard_id.set.as_str(), shard_id.part.number(), entry.stamp);
        self.tables.entries.insert((set, shard, name.as_str()), encoded(entry).as_slice())?;
        self.tables.times.insert((set, shard, timestamp.ms, timestamp.lot, name.as_str()), ())?;
        if matches!(entry.what, What::Records { .. }) {
            self.assign_sequence(shard_id, name)?;
        }
        self.count(shard_id, name, entry, true)
    }

    /// Removes an entry from the replica's tables, but keeps its content.
    pub(super) fn remove_entry(
        &mut self,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
    ) -> DbResult<()> {
        let (set, shard, timestamp) = (shard_id.set.as_str(), shard_id.part.number(), entry.stamp);
        self.tables.entries.remove((set, shard, name.as_str()))?;
        self.tables.times.remove((set, shard, timestamp.ms, timestamp.lot, name.as_str()))?;
        self.tables.damaged.remove((set, shard, name.as_str()))?;
        self.count(shard_id, name, entry, false)
    }

    /// Updates the replica's entry counts and checksums after an entry was added or removed. This must happen
    /// in the same transaction as that change, or replicas with different entries could have equal checksums.
    fn count(&mut self, shard_id: &PartOf, name: &ObjectName, entry: &Entry, adds: bool) -> DbResult<()> {
        if !adds && phalanx_base::planted!("data-sums-apart") {
            return Ok(());
        }
        let key = (shard_id.set.as_str(), shard_id.part.number(), entry.stamp.minute());
        let known = self.tables.minutes.get(key)?.map(|known| known.value());
        let (count, sum) = known.unwrap_or_default();
        let fingerprint = entry.fingerprint(name);
        let (count, sum) = match adds {
            true => (count + 1, sum.wrapping_add(fingerprint)),
            false => (count.saturating_sub(1), sum.wrapping_sub(fingerprint)),
        };
        match count {
            0 => drop(self.tables.minutes.remove(key)?),
            _ => drop(self.tables.minutes.insert(key, (count, sum))?),
        }
        self.resize(shard_id, |size| size.count(entry, fingerprint, adds))
    }

    /// Updates a replica's recorded size, and the store's used space with it.
    pub(super) fn resize(&mut self, shard_id: &PartOf, change: impl FnOnce(&mut Size)) -> DbResult<()> {
        let key = (shard_id.set.as_str(), shard_id.part.number());
        let known = self.tables.sizes.get(key)?.map(|known| known.value());
        let before = Size::from(known.unwrap_or_default());
        let mut after = before;
        change(&mut after);
        self.tables.sizes.insert(key, after.row())?;
        self.used = self.used.saturating_sub(before.disk_bytes()).saturating_add(after.disk_bytes());
        Ok(())
    }
}

// Write transactions on the index, and the usage totals that they update.

/// The index size above which every commit also saves redb's allocator state. Saving the state costs a second
/// disk sync, but without it redb must read the whole index after a crash. For a smaller index, the state is
/// saved only when writes pause.
const ALWAYS_SAVE_BYTES: u64 = 1 << 30;

type Change<'c, T> = &'c dyn Fn(&mut IndexUpdate<'_, '_>) -> DbResult<T>;

impl ReplicaStore {
    /// Takes the writer lock. A writer holds it from before it moves new object files into place until it has
    /// deleted the obsolete ones.
    pub(super) fn writer(&self) -> Result<MutexGuard<'_, ()>, ReplicaStoreError> {
        self.detect_vanished_index();
        self.wait_for_index()?;
        Ok(self.writer.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Takes the writer lock, runs `change` in a write transaction, and commits it durably.
    pub(super) fn transact<T>(
        &self,
        now_ms: u64,
        change: impl Fn(&mut IndexUpdate<'_, '_>) -> DbResult<T>,
    ) -> Result<T, ReplicaStoreError> {
        let _writer = self.writer()?;
        self.apply_change(now_ms, 0, &change)
    }

    /// Runs a write transaction. The caller must hold the writer lock. `placed` is the size in bytes of the
    /// new files that the caller has already put on disk. If the disk is full, frees the space reserved for
    /// emergencies and retries.
    pub(super) fn apply_change<T>(
        &self,
        now_ms: u64,
        placed: u64,
        change: Change<'_, T>,
    ) -> Result<T, ReplicaStoreError> {
        let attempt =
            || self.with_index(|database| self.commit(database, (now_ms, self.limit(placed)), false, change));
        let (changed, obsolete_files) = match attempt() {
            Err(error) if error.is_full() && self.free_emergency_space() => attempt(),
            outcome => outcome,
        }?;
        self.remove_files(&obsolete_files);
        Ok(changed)
    }

    /// Commits one transaction. Also returns the files that no version refers to any longer.
    pub(super) fn commit<T>(
        &self,
        database: &Database,
        (now_ms, bytes_max): (u64, u64),
        saves_allocator: bool,
        change: Change<'_, T>,
    ) -> DbResult<(T, Vec<u128>)> {
        let mut transaction = database.begin_write()?;
        let (used, file_bytes) = (self.usage.used.load(SeqCst), self.usage.file_bytes.load(SeqCst));
        let saves_allocator = saves_allocator || used.saturating_sub(file_bytes) >= ALWAYS_SAVE_BYTES;
        transaction.set_quick_repair(saves_allocator);
        if phalanx_base::planted!("data-not-synced") {
            transaction.set_durability(redb::Durability::None)?;
        }
        let mut tables = Tables::open(&transaction)?;
        let mut update = IndexUpdate {
            tables: &mut tables,
            now_ms,
            used,
            file_bytes,
            freed: 0,
            bytes_max,
            obsolete_files: Vec::new(),
        };
        let changed = change(&mut update)?;
        let IndexUpdate { used, file_bytes, freed, obsolete_files, .. } = update;
        let freed = self.usage.freed.load(SeqCst).saturating_add(freed);
        for (key, total) in [(FILE_BYTES, file_bytes.to_le_bytes()), (FREED_BYTES, freed.to_le_bytes())] {
            if tables.meta.get(key)?.is_none_or(|stored| stored.value() != total) {
                tables.meta.insert(key, total.as_slice())?;
            }
        }
        let quarantined = tables.damaged.len()?;
        drop(tables);
        transaction.commit()?;
        self.usage.used.store(used, SeqCst);
        self.usage.file_bytes.store(file_bytes, SeqCst);
        self.usage.freed.store(freed, SeqCst);
        self.quarantined.store(quarantined, SeqCst);
        match saves_allocator {
            true => self.unsaved_commits.store(0, SeqCst),
            false => drop(self.unsaved_commits.fetch_add(1, SeqCst)),
        }
        Ok((changed, obsolete_files))
    }

    /// Saves redb's allocator state if nothing was committed since the previous call to this method.
    /// `previous` must be the value that the previous call returned.
    pub(crate) fn checkpoint_if_idle(&self, previous: u64) -> Result<u64, ReplicaStoreError> {
        if previous > 0 && self.unsaved_commits.load(SeqCst) == previous {
            let _writer = self.writer()?;
            self.with_index(|database| self.commit(database, (0, 0), true, &|_| Ok(())))?;
        }
        Ok(self.unsaved_commits.load(SeqCst))
    }
}

// Former versions: overwritten and removed objects are kept for a day, unless their space is needed.

/// How long an overwritten or removed version is kept, in milliseconds.
pub(super) const FORMER_RETENTION_MS: u64 = 24 * 60 * 60 * 1_000;

/// The maximum number of deletions in one batch, so that cleanup does not block writers for long.
pub(super) const DELETE_BATCH_MAX: usize = 1_000;

impl IndexUpdate<'_, '_> {
    /// Keeps a superseded entry as a former version. Tombstones are not kept, since they have no content to
    /// restore.
    pub(super) fn retire(&mut self, shard_id: &PartOf, name: &ObjectName, entry: &Entry) -> DbResult<()> {
        if entry.what == What::Removed {
            return Ok(());
        }
        let (set, shard, name, timestamp) =
            (shard_id.set.as_str(), shard_id.part.number(), name.as_str(), entry.stamp);
        let version = encoded(&(self.now_ms, entry));
        self.tables.former.insert((set, shard, name, timestamp.ms, timestamp.lot), version.as_slice())?;
        self.tables.former_times.insert((self.now_ms, set, shard, name, timestamp.ms, timestamp.lot), ())?;
        self.resize(shard_id, |size| size.former_bytes += entry.bytes() + ENTRY_OVERHEAD_BYTES)
    }

    /// Deletes former versions, the oldest first, until `bytes` more bytes fit. Returns whether they fit.
    pub(super) fn make_space(&mut self, bytes: u64) -> DbResult<bool> {
        while self.used.saturating_add(bytes) > self.bytes_max {
            if !self.evict_oldest(u64::MAX)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes the oldest former version if it was superseded before `before_ms`. Returns whether one was
    /// deleted.
    pub(super) fn evict_oldest(&mut self, before_ms: u64) -> DbResult<bool> {
        let oldest = self.tables.former_times.first()?.map(|(key, _)| {
            let (since_ms, set, shard, name, ms, tiebreak) = key.value();
            (since_ms, set.to_owned(), shard, name.to_owned(), Stamp { ms, lot: tiebreak })
        });
        let Some((since_ms, set, shard, name, timestamp)) = oldest.filter(|oldest| oldest.0 < before_ms)
        else {
            return Ok(false);
        };
        let corrupted = || {
            redb::Error::Corrupted("an object's history has an invalid set name or shard number".to_owned())
        };
        let shard_id = PartOf {
            set: SetName::new(&set).map_err(|_| corrupted())?,
            part: Part::try_from(shard).map_err(|_| corrupted())?,
        };
        self.delete_version(&shard_id, &name, timestamp, since_ms)?;
        Ok(true)
    }

    /// Deletes a former version of an object, including its content.
    pub(super) fn delete_version(
        &mut self,
        shard_id: &PartOf,
        name: &str,
        timestamp: Stamp,
        since_ms: u64,
    ) -> DbResult<()> {
        let (set, shard) = (shard_id.set.as_str(), shard_id.part.number());
        self.tables.former_times.remove((since_ms, set, shard, name, timestamp.ms, timestamp.lot))?;
        let version = self.tables.former.remove((set, shard, name, timestamp.ms, timestamp.lot))?;
        let version = version.map(|version| decoded::<(u64, Entry)>(version.value())).transpose()?;
        if let Some((_, entry)) = version {
            self.drop_content(shard_id, name, &entry)?;
            let bytes = entry.bytes() + ENTRY_OVERHEAD_BYTES;
            self.resize(shard_id, |size| size.former_bytes = size.former_bytes.saturating_sub(bytes))?;
        }
        Ok(())
    }

    /// Deletes the content of an entry that no table refers to any longer.
    pub(super) fn drop_content(&mut self, shard_id: &PartOf, name: &str, entry: &Entry) -> DbResult<()> {
        let id = content_id(shard_id, name, entry.stamp);
        if entry.bytes() > SMALL_BYTES_MAX as u64 {
            let bytes = self.tables.files.remove(id)?.map_or(0, |bytes| bytes.value());
            self.file_bytes = self.file_bytes.saturating_sub(bytes);
            self.drop_hashes(id, bytes)?;
            self.obsolete_files.push(id);
        } else {
            self.tables.contents.remove(id)?;
            self.freed += entry.bytes();
        }
        self.freed += ENTRY_OVERHEAD_BYTES;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::ObjectDigest;
    use proptest::prelude::*;

    fn entries() -> impl Strategy<Value = Entry> {
        (0_u64..4, 0_u64..3, proptest::option::of(0_u8..3)).prop_map(|(ms, tiebreak, content)| {
            let object = |byte: u8| What::Object { bytes: 1, digest: ObjectDigest::of(&[byte]) };
            Entry { stamp: Stamp { ms, lot: tiebreak }, what: content.map_or(What::Removed, object) }
        })
    }

    proptest! {
        /// Replicas that receive the same writes must end up with the same entry, whatever the order of the
        /// writes and even if some are duplicated.
        #[test]
        fn replicas_with_the_same_writes_converge(
            (mut writes, shuffled) in proptest::collection::vec(entries(), 1..8)
                .prop_flat_map(|writes| (Just(writes.clone()), Just(writes).prop_shuffle())),
            floor in 0_u64..3,
        ) {
            let shard_config = Orders { floor: Stamp { ms: floor, lot: 0 }, ..Orders::default() };
            let last = |writes: &[Entry]| {
                writes.iter().fold(None, |known: Option<Entry>, new| {
                    match resolve_conflict(known.as_ref(), new, &shard_config, 0) {
                        Verdict::Newer => Some(*new),
                        _ => known,
                    }
                })
            };
            writes.extend(shuffled.clone());
            prop_assert_eq!(last(&writes), last(&shuffled));
        }
    }
}
