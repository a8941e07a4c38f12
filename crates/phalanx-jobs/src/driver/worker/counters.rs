//! The counters that a worker's driver keeps in addition to those of its core.

use std::sync::Arc;
use std::time::Instant;

use crate::context::RequestShared;
use crate::counts::{ByClass, Durations, TransferCounts, WorkerCounts};
use crate::registry::{BUILTIN_PREFIX, JobHandlers};
use crate::worker::WorkerCore;

/// A request that a handler is processing.
pub(super) struct Request {
    pub(super) life: Arc<RequestShared>,
    /// The index of the class's duration histogram. `None` for built-in classes, which are not measured.
    pub(super) class_index: Option<usize>,
    pub(super) since: Instant,
}

/// The driver's statistics: handler durations by class, and transfer counts in each direction.
pub(super) struct Counters {
    handlers: ByClass<Durations>,
    transfers_in: TransferCounts,
    transfers_out: TransferCounts,
}

impl Counters {
    /// Creates zeroed counters. Each application job class that has a handler gets its counters now, so that
    /// its metrics are reported even before its first call.
    pub(super) fn new(jobs: &JobHandlers, core: &mut WorkerCore) -> Self {
        let mut handlers = ByClass::default();
        for class in jobs.names().iter().filter(|class| !class.name.starts_with(BUILTIN_PREFIX)) {
            handlers.index_of(&class.name);
            core.register_class_counts(&class.name);
        }
        Self { handlers, transfers_in: TransferCounts::default(), transfers_out: TransferCounts::default() }
    }

    /// Returns the index of the duration histogram for `class`.
    pub(super) fn class_index(&mut self, class: &'static str) -> usize {
        self.handlers.index_of_static(class)
    }

    /// Records the duration of a request that was answered or cancelled.
    pub(super) fn record_request(&mut self, now: Instant, request: &Request) {
        if let Some(durations) = request.class_index.and_then(|place| self.handlers.at(place)) {
            durations.note(now.saturating_duration_since(request.since));
        }
    }

    /// Records a finished transfer. `bytes` is its size if it completed, and `None` otherwise.
    pub(super) fn record_transfer(&mut self, is_incoming: bool, bytes: Option<u64>) {
        if is_incoming { &mut self.transfers_in } else { &mut self.transfers_out }.record(bytes);
    }

    /// Returns the combined counts of the driver and the core.
    pub(super) fn snapshot(&self, core: &WorkerCore) -> WorkerCounts {
        let transfers_in = self.transfers_in;
        let transfers_out = self.transfers_out;
        let mut counts = WorkerCounts { transfers_in, transfers_out, ..WorkerCounts::default() };
        for (class, durations) in self.handlers.iter() {
            counts.handlers.insert(class.to_owned(), durations.clone());
        }
        core.report_counts(&mut counts);
        counts
    }
}
