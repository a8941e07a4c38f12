//! The queue of missing workers whose records have not been written yet.
//!
//! Half of a large cluster may disappear at once. The most recently lost workers are then written first, in
//! small batches. Other control nodes fill the table at the same time, and a worker that would be evicted
//! from it immediately is not written at all.

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use super::{MISSING_MAX, MissingWorker};

/// The maximum number of records written in one batch.
const BATCH_MAX: usize = 256;

/// The missing workers whose records have not been written yet.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    by_age: SortedMap<(u64, NodeId), MissingWorker>,
    since: SortedMap<NodeId, u64>,
}

impl WriteQueue {
    /// Queues a worker. If the queue is full, drops the worker that has been missing longest.
    pub(super) fn add(&mut self, worker: MissingWorker) {
        self.remove(&worker.node);
        self.since.insert(worker.node.clone(), worker.since_unix_ms);
        self.by_age.insert((worker.since_unix_ms, worker.node.clone()), worker);
        if self.by_age.len() > MISSING_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.since.remove(&oldest.node);
        }
    }

    /// Removes a worker that has returned.
    pub(super) fn remove(&mut self, worker: &NodeId) {
        if let Some(since) = self.since.remove(worker) {
            self.by_age.remove(&(since, worker.clone()));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_age.is_empty()
    }

    /// Returns the next batch of missing workers to write to the table, the most recently lost first. If the
    /// table is full, `full_since` is the time of its oldest record. Queued workers that were lost at or
    /// before that time are dropped.
    pub(super) fn next(&mut self, full_since: Option<u64>) -> Vec<MissingWorker> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_MAX
            && let Some((_, worker)) = self.by_age.pop_last()
        {
            if full_since.is_some_and(|oldest| worker.since_unix_ms <= oldest) {
                // All remaining workers are at least as old.
                self.by_age.clear();
                self.since.clear();
                break;
            }
            self.since.remove(&worker.node);
            batch.push(worker);
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::missing;
    use super::*;

    fn lose(waiting: &mut WriteQueue, count: u64) {
        for since in 0..count {
            waiting.add(missing(&format!("w{since}"), since));
        }
    }

    #[test]
    fn most_recent_are_written_first_up_to_capacity() {
        let mut waiting = WriteQueue::default();
        lose(&mut waiting, 25_000);
        assert_eq!(waiting.by_age.len(), MISSING_MAX);
        assert_eq!(waiting.since.len(), MISSING_MAX);
        let batch = waiting.next(None);
        assert_eq!((batch.len(), batch[0].since_unix_ms), (BATCH_MAX, 24_999));
        // Other nodes have filled the table in the meantime.
        let rest = waiting.next(Some(24_700));
        assert_eq!(rest.last().map(|worker| worker.since_unix_ms), Some(24_701));
        assert!(waiting.is_empty() && waiting.since.is_empty());
    }

    #[test]
    fn returned_worker_is_skipped_and_worker_lost_again_is_written_once() {
        let mut waiting = WriteQueue::default();
        lose(&mut waiting, 3);
        waiting.remove(&NodeId::new("w1").unwrap());
        waiting.remove(&NodeId::new("nobody").unwrap());
        waiting.add(missing("w0", 9));
        let written: Vec<_> = waiting.next(None).into_iter().map(|worker| worker.since_unix_ms).collect();
        assert_eq!(written, [9, 2]);
    }
}
