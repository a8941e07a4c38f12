//! A bounded cache of the exit statuses that workers recently reported. It is needed because this node's
//! events report a task's end without the exit status text.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};

use crate::exit_status::TaskEnding;
use crate::wire::TaskId;

/// The cache's total size: one entry with 256 bytes of text for each of the 16,384 events that a node keeps.
const BYTES_MAX: usize = 16_384 * (ENTRY_BYTES + 256);

/// The size of an entry, excluding its text.
const ENTRY_BYTES: usize = 256;

fn cost(status: &TaskEnding) -> usize {
    status.words.len() + ENTRY_BYTES
}

/// The exit statuses that one worker has reported.
#[derive(Default)]
struct WorkerStatuses {
    statuses: SortedMap<TaskId, TaskEnding>,
    /// The tasks in insertion order, without duplicates.
    order: VecDeque<TaskId>,
    bytes: usize,
}

impl WorkerStatuses {
    fn insert(&mut self, task: TaskId, status: TaskEnding) {
        self.bytes += cost(&status);
        match self.statuses.insert(task.clone(), status) {
            // The status was reported again, for example after a lost link.
            Some(before) => self.bytes -= cost(&before),
            None => self.order.push_back(task),
        }
    }

    fn forget_oldest(&mut self) {
        let oldest = self.order.pop_front().and_then(|task| self.statuses.remove(&task));
        self.bytes -= oldest.as_ref().map_or(0, cost);
    }
}

#[derive(Default)]
struct Table {
    workers: SortedMap<NodeId, WorkerStatuses>,
    /// The workers, ordered by the total size of their entries.
    sizes: SortedSet<(usize, NodeId)>,
    bytes: usize,
}

impl Table {
    fn change(&mut self, worker: &NodeId, change: impl FnOnce(&mut WorkerStatuses)) {
        let mut entry = self.workers.remove(worker).unwrap_or_default();
        self.sizes.remove(&(entry.bytes, worker.clone()));
        self.bytes -= entry.bytes;
        change(&mut entry);
        if entry.bytes > 0 {
            self.bytes += entry.bytes;
            self.sizes.insert((entry.bytes, worker.clone()));
            self.workers.insert(worker.clone(), entry);
        }
    }
}

/// A cache of the most recently reported exit statuses of tasks. When it is full, it evicts the oldest entry
/// of the worker whose entries use the most space.
#[derive(Default)]
pub(super) struct ExitStatuses(Mutex<Table>);

impl ExitStatuses {
    pub(super) fn insert(&self, worker: &NodeId, task: TaskId, status: TaskEnding) {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.change(worker, |entry| entry.insert(task, status));
        while table.bytes > BYTES_MAX
            && let Some((_, largest)) = table.sizes.last().cloned()
        {
            table.change(&largest, WorkerStatuses::forget_oldest);
        }
    }

    pub(super) fn find(&self, worker: &NodeId, task: &TaskId) -> Option<TaskEnding> {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.workers.get(worker)?.statuses.get(task).cloned()
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation};

    use super::*;
    use crate::lifecycle::EndSummary;
    use crate::wire::CallId;

    #[test]
    fn largest_worker_loses_its_own_oldest_entries() {
        let [quiet, loud] = ["quiet", "loud"].map(|name| NodeId::new(name).unwrap());
        let caller = Boot { node: quiet.clone(), generation: Generation::from_u64(1) };
        let task = |sequence| TaskId(CallId { caller: caller.clone(), sequence });
        let status = |why: &str| TaskEnding::new(&EndSummary::Failed, None, Some(why));
        let statuses = ExitStatuses::default();
        for _ in 0..2 {
            statuses.insert(&quiet, task(0), status("first"));
        }
        assert_eq!(statuses.find(&quiet, &task(0)), Some(status("first")));
        assert_eq!(statuses.find(&loud, &task(0)), None, "entries are separate per worker");
        let long = "x".repeat(1_000);
        let count = 2 * BYTES_MAX as u64 / 1_000;
        for sequence in 1..=count {
            statuses.insert(&loud, task(sequence), status(&long));
        }
        assert_eq!(statuses.find(&quiet, &task(0)), Some(status("first")));
        assert_eq!(statuses.find(&loud, &task(count)), Some(status(&long)));
        assert_eq!(statuses.find(&loud, &task(1)), None);
        let table = statuses.0.lock().unwrap();
        assert!(table.bytes <= BYTES_MAX && table.bytes > BYTES_MAX - 2_000);
        assert_eq!(table.bytes, table.workers.values().map(|status| status.bytes).sum::<usize>());
        assert_eq!(table.sizes.len(), 2);
    }
}
