//! The tasks that have ended at their handlers as lost while they may be running.
//!
//! The worker can return to any control node, so all of them replicate these records. Its owner then stops the tasks,
//! and discards their events.

use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, NodeId};
use phalanx_jobs::wire::{CallId, TaskId};
use phalanx_metadata::{Entry, Key, Rule};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::runtime::environment::WallClock;
use crate::shared::metadata::MetadataHandle;
use crate::shared::tables::{Mirror, TableSpec, table};

/// The table with one record for each such worker. Versions that do not know the table still replicate it.
pub(crate) const TABLE: TableSpec = ("lost-tasks", Rule::LastWriter);

/// The format version, stored as the first byte of a record.
const FORMAT: u8 = 1;

/// How long a record is kept, in milliseconds: a week.
const KEPT_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// How often expired records are removed.
const PURGE_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// The number of tasks in a record beyond which an addition replaces the earlier ones.
const TASKS_MAX: usize = 10_000;

/// The lost tasks of one worker. A task keeps its ID if it survives a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Record {
    tasks: SortedSet<TaskId>,
    /// When the record was written, or `None` if this node has yet to write it.
    written_unix_ms: Option<u64>,
}

/// The stored form of a record. The IDs are grouped by their callers, so that those of a full worker fit.
type Stored = Vec<(Boot, Vec<u64>)>;

impl Record {
    fn encode(&self) -> Bytes {
        let mut callers: SortedMap<Boot, Vec<u64>> = SortedMap::new();
        for TaskId(CallId { caller, sequence }) in &self.tasks {
            callers.entry(caller.clone()).or_default().push(*sequence);
        }

        let stored: Stored = callers.into_iter().collect();
        postcard::serialize_with_flavor(&stored, vec![FORMAT])
            .expect("names and numbers always encode")
            .into()
    }

    fn decode(bytes: &[u8], written_unix_ms: u64) -> Option<Self> {
        let callers: Stored = postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;

        let mut tasks = SortedSet::new();
        for (caller, sequences) in callers {
            tasks.extend(
                sequences.into_iter().map(|sequence| TaskId(CallId { caller: caller.clone(), sequence })),
            );
        }
        Some(Self { tasks, written_unix_ms: Some(written_unix_ms) })
    }
}

type Records = SortedMap<NodeId, Record>;

/// The local copy of the table, with the additions that this node has yet to write.
#[derive(Default)]
pub(crate) struct LostTasks {
    records: RwLock<Records>,
    has_additions: Notify,
}

impl LostTasks {
    fn records(&self) -> RwLockWriteGuard<'_, Records> {
        self.records.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn contains(&self, worker: &NodeId, task: &TaskId) -> bool {
        let records = self.records.read().unwrap_or_else(PoisonError::into_inner);
        records.get(worker).is_some_and(|record| record.tasks.contains(task))
    }

    pub(super) fn insert(&self, worker: &NodeId, tasks: Vec<TaskId>) {
        let mut records = self.records();
        let earlier = records.remove(worker).filter(|record| record.tasks.len() + tasks.len() <= TASKS_MAX);
        let tasks = earlier.into_iter().flat_map(|record| record.tasks).chain(tasks).collect();

        records.insert(worker.clone(), Record { tasks, written_unix_ms: None });
        self.has_additions.notify_one();
    }

    /// Writes this node's additions to the table and removes expired records, until the node stops.
    pub(crate) async fn publish(self: Arc<Self>, metadata: MetadataHandle, clock: Arc<dyn WallClock>) {
        loop {
            let _ = timeout(PURGE_INTERVAL, self.has_additions.notified()).await;

            for (worker, value) in self.take_writes(clock.unix_ms()) {
                let key = Key::of_node(table(TABLE.0), &worker);
                let written = match value {
                    Some(value) => metadata.set(key, value).await,
                    None => metadata.remove(key).await,
                };
                if let Err(error) = written {
                    tracing::warn!(%worker, %error, "cannot record a worker's lost tasks; only this node would stop them");
                }
            }
        }
    }

    /// Returns the records to write, and `None` for those to remove.
    fn take_writes(&self, unix_ms: u64) -> Vec<(NodeId, Option<Bytes>)> {
        let mut writes = Vec::new();
        self.records().retain(|worker, record| match record.written_unix_ms {
            None => {
                record.written_unix_ms = Some(unix_ms);
                writes.push((worker.clone(), Some(record.encode())));
                true
            }
            Some(written) if written.saturating_add(KEPT_MS) < unix_ms => {
                writes.push((worker.clone(), None));
                false
            }
            Some(_) => true,
        });
        writes
    }
}

/// Applies a replicated record, unless this node has one that it has yet to write.
fn apply(records: &mut Records, name: &str, entry: Option<Entry<'_>>) {
    let Ok(worker) = NodeId::new(name) else { return };
    if records.get(&worker).is_some_and(|own| own.written_unix_ms.is_none()) {
        return;
    }

    match entry.and_then(|entry| Record::decode(entry.value, entry.stamp.unix_ms)) {
        Some(record) => records.insert(worker, record),
        None => records.remove(&worker),
    };
}

impl Mirror for LostTasks {
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        apply(&mut self.records(), name, entry);
    }

    /// Keeps the records that `entries` lacks, because a write of this node may be in flight. They expire by their age.
    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let mut records = self.records();
        for entry in entries {
            apply(&mut records, entry.key.name(), Some(entry));
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::Generation;

    use super::*;

    fn task(sequence: u64) -> TaskId {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        TaskId(CallId { caller, sequence })
    }

    #[test]
    fn format_is_stable_and_fits_a_full_worker() {
        let record = |tasks| Record { tasks, written_unix_ms: Some(5) };
        let small = record([task(1), task(3)].into_iter().collect());
        let bytes = [1, 1, 1, b'c', 7, 2, 1, 3];
        assert_eq!(small.encode(), bytes[..]);
        assert_eq!(Record::decode(&bytes, 5), Some(small));

        let full = record((0..TASKS_MAX as u64).map(|number| task((1 << 40) + number)).collect());
        assert!(full.encode().len() <= phalanx_metadata::VALUE_BYTES_MAX);
    }

    #[test]
    fn additions_accumulate_until_they_expire() {
        let lost = LostTasks::default();
        let worker = NodeId::new("w").unwrap();

        lost.insert(&worker, vec![task(1)]);
        lost.insert(&worker, vec![task(2)]);
        assert!(lost.contains(&worker, &task(1)) && !lost.contains(&worker, &task(3)));
        assert!(matches!(lost.take_writes(0)[..], [(_, Some(_))]));

        assert_eq!(lost.take_writes(KEPT_MS), []);
        assert_eq!(lost.take_writes(KEPT_MS + 1), [(worker.clone(), None)]);
        assert!(!lost.contains(&worker, &task(2)));
    }
}
