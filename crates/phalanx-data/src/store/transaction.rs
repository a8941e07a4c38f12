//! Write transactions on the index, and the usage totals that they update.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{MutexGuard, PoisonError};

use redb::{Database, ReadableTable, ReadableTableMetadata};

use super::tables::{FILE_BYTES, FREED_BYTES, Tables};
use super::write::IndexUpdate;
use super::{DbResult, ReplicaStore, ReplicaStoreError};

/// The index size from which every commit saves redb's allocator state. Saving costs a second sync, but
/// without it redb reads the whole index after a crash. A smaller index saves the state when writes pause.
const ALWAYS_SAVE_BYTES: u64 = 1 << 30;

type Change<'c, T> = &'c dyn Fn(&mut IndexUpdate<'_, '_>) -> DbResult<T>;

impl ReplicaStore {
    /// Takes the writer lock, which is held from placing new files until the obsolete ones are deleted.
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

    /// Runs a write transaction for a caller that holds the writer lock and has `placed` bytes of new files
    /// on disk. If the disk is full, frees the reserve and retries.
    pub(super) fn apply_change<T>(
        &self,
        now_ms: u64,
        placed: u64,
        apply_change: Change<'_, T>,
    ) -> Result<T, ReplicaStoreError> {
        let attempt = || {
            self.with_index(|database| {
                self.commit(database, (now_ms, self.limit(placed)), false, apply_change)
            })
        };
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

    /// Saves the allocator state if there was no commit since the previous call, which returned `previous`.
    pub(crate) fn checkpoint_if_idle(&self, previous: u64) -> Result<u64, ReplicaStoreError> {
        if previous > 0 && self.unsaved_commits.load(SeqCst) == previous {
            let _writer = self.writer()?;
            self.with_index(|database| self.commit(database, (0, 0), true, &|_| Ok(())))?;
        }
        Ok(self.unsaved_commits.load(SeqCst))
    }
}
