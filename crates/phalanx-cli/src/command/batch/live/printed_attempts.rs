//! Finds the attempts whose output was printed while they ran, but did not become their item's result.

use phalanx::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::LiveAttempt;

pub(super) struct PrintedAttempt {
    pub(super) index: u64,
    pub(super) worker: NodeId,
    pub(super) live: LiveAttempt,
}

impl PrintedAttempt {
    /// Compares the runs, because the number of an attempt is used again after a stop of its worker.
    fn is(&self, worker: &NodeId, live: &LiveAttempt) -> bool {
        self.worker == *worker && self.live.run == live.run
    }
}

#[derive(Default)]
pub(super) struct PrintedAttempts {
    /// The attempts that may still become a result, by the index of their item.
    undecided: SortedMap<u64, Vec<PrintedAttempt>>,
    discarded: Vec<PrintedAttempt>,
}

impl PrintedAttempts {
    /// Records that an attempt prints. Returns whether it is new, and follows another one that is still undecided.
    pub(super) fn insert(&mut self, index: u64, worker: &NodeId, live: LiveAttempt) -> bool {
        let attempts = self.undecided.entry(index).or_default();
        if attempts.iter().any(|it| it.is(worker, &live)) {
            return false;
        }
        attempts.push(PrintedAttempt { index, worker: worker.clone(), live });
        attempts.len() > 1
    }

    /// Records that an attempt is being repeated.
    pub(super) fn discard(&mut self, index: u64, worker: &NodeId, live: &LiveAttempt) {
        if let Some(attempts) = self.undecided.get_mut(&index) {
            self.discarded.extend(attempts.extract_if(.., |it| it.is(worker, live)));
        }
    }

    /// Records that an item has ended on `worker`, and discards all of its attempts except the `last` one.
    pub(super) fn end_item(&mut self, index: u64, worker: &NodeId, last: Option<LiveAttempt>) {
        let attempts = self.undecided.remove(&index).unwrap_or_default();
        self.discarded
            .extend(attempts.into_iter().filter(|it| last.is_none_or(|last| !it.is(worker, &last))));
    }

    pub(super) fn take_discarded(&mut self) -> Vec<PrintedAttempt> {
        std::mem::take(&mut self.discarded)
    }
}
