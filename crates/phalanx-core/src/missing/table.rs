//! The local, decoded copy of the missing-worker table.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_metadata::Entry;
use phalanx_node_core::internal::Mirror;
use tokio::sync::Notify;

use super::{KEPT_MS, MISSING_MAX, MissingWorker};

/// A mirror of the missing-worker table.
#[derive(Default)]
pub(crate) struct MissingTable {
    workers: RwLock<Workers>,
    /// The workers that were recorded as missing since the last call to `written`. The set cannot grow larger
    /// than the table.
    written: Mutex<BTreeSet<NodeId>>,
    wake: Notify,
}

#[derive(Default)]
struct Workers {
    by_name: SortedMap<NodeId, Arc<MissingWorker>>,
    by_age: SortedSet<(u64, NodeId)>,
}

impl Workers {
    fn set(&mut self, worker: &NodeId, missing: Option<MissingWorker>) {
        if let Some(table) = self.by_name.remove(worker) {
            self.by_age.remove(&(table.since_unix_ms, worker.clone()));
        }
        if let Some(missing) = missing {
            self.by_age.insert((missing.since_unix_ms, worker.clone()));
            self.by_name.insert(worker.clone(), Arc::new(missing));
        }
    }
}

impl MissingTable {
    fn read(&self) -> RwLockReadGuard<'_, Workers> {
        self.workers.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Workers> {
        self.workers.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify_written(&self, workers: impl Iterator<Item = NodeId>) {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).extend(workers);
        self.wake.notify_one();
    }

    /// Returns a worker's record, if it is missing.
    pub(crate) fn find(&self, worker: &NodeId) -> Option<Arc<MissingWorker>> {
        self.read().by_name.get(worker).cloned()
    }

    /// Returns the missing workers, sorted by name. Concurrent writers can exceed [`MISSING_MAX`], in which
    /// case the oldest are omitted.
    pub(crate) fn list(&self) -> Vec<Arc<MissingWorker>> {
        let workers = self.read();
        let too_many = workers.by_name.len().saturating_sub(MISSING_MAX);
        let first = workers.by_age.iter().nth(too_many);
        let is_kept = |missing: &Arc<MissingWorker>| {
            first.is_none_or(|first| (missing.since_unix_ms, &missing.node) >= (first.0, &first.1))
        };
        workers.by_name.values().filter(|missing| is_kept(missing)).cloned().collect()
    }

    /// If the table of missing workers is full, returns the earliest time at which one of its workers went
    /// missing.
    pub(super) fn full_since(&self) -> Option<u64> {
        let workers = self.read();
        if workers.by_name.len() < MISSING_MAX {
            return None;
        }
        workers.by_age.first().map(|(since, _)| *since)
    }

    /// Returns the workers whose records have expired or exceed the table's capacity.
    pub(super) fn outdated(&self, unix_ms: u64) -> Vec<NodeId> {
        let workers = self.read();
        let too_many = workers.by_name.len().saturating_sub(MISSING_MAX);
        let ages = workers.by_age.iter().enumerate();
        let is_over = |since: u64| since.saturating_add(KEPT_MS) <= unix_ms;
        let outdated = ages.take_while(|(at, (since, _))| *at < too_many || is_over(*since));
        outdated.map(|(_, (_, worker))| worker.clone()).collect()
    }

    /// Waits until some control node writes records of missing workers, and returns the names of those
    /// workers. Cancellation safe.
    pub(super) async fn written(&self) -> BTreeSet<NodeId> {
        loop {
            let written = std::mem::take(&mut *self.written.lock().unwrap_or_else(PoisonError::into_inner));
            if !written.is_empty() {
                return written;
            }
            self.wake.notified().await;
        }
    }
}

impl Mirror for MissingTable {
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        let Ok(worker) = NodeId::new(name) else { return };
        let missing = entry.and_then(|entry| MissingWorker::decode(worker.clone(), entry.value));
        let is_written = missing.is_some();
        self.write().set(&worker, missing);
        if is_written {
            self.notify_written(std::iter::once(worker));
        }
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let mut all = Workers::default();
        for entry in entries {
            let Ok(worker) = NodeId::new(entry.key.name()) else { continue };
            all.set(&worker, MissingWorker::decode(worker.clone(), entry.value));
        }
        self.notify_written(all.by_name.keys().cloned());
        *self.write() = all;
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::missing;
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    #[test]
    fn records_expire_after_a_day_or_oldest_first_when_full() {
        let table = MissingTable::default();
        let lose = |since: u64| table.write().set(&id(&format!("w{since}")), Some(missing("x", since)));
        (0..3).for_each(lose);
        assert_eq!(table.full_since(), None);
        assert_eq!(table.outdated(KEPT_MS), [id("w0")]);
        assert!(table.outdated(0).is_empty());
        table.write().set(&id("w0"), None);
        table.write().set(&id("w1"), Some(missing("w1", 5)));
        assert_eq!(table.read().by_age.len(), 2, "a worker that is lost again must count once");
        (10..MISSING_MAX as u64 + 10).for_each(lose);
        assert_eq!(table.full_since(), Some(2));
        assert_eq!(table.outdated(0), [id("w2"), id("w1")]);
    }

    /// A record from another control node must not cause a panic, which would stop this node.
    #[test]
    fn out_of_range_timestamp_is_tolerated() {
        let table = MissingTable::default();
        table.write().set(&id("w"), Some(missing("w", u64::MAX)));
        assert!(table.outdated(KEPT_MS).is_empty());
    }

    #[test]
    fn listing_is_capped() {
        let table = MissingTable::default();
        for since in 0..MISSING_MAX as u64 + 7 {
            let name = format!("w{since}");
            table.write().set(&id(&name), Some(missing(&name, since)));
        }
        let listed = table.list();
        assert_eq!(listed.len(), MISSING_MAX);
        assert!(listed.iter().all(|worker| worker.since_unix_ms >= 7));
        assert!(listed.is_sorted_by(|one, other| one.node < other.node));
    }
}
