//! Progress reporting for a map.

use std::sync::Arc;

use tokio::sync::watch;

/// The progress of a [`MapTasks`](crate::MapTasks).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MapProgress {
    /// The total number of tasks, if the iterator reports an exact size.
    pub total: Option<u64>,
    /// The number of tasks taken from the iterator. Those that have not ended are running or waiting for a
    /// worker.
    pub begun: u64,
    /// The number of tasks that ended with an output.
    pub done: u64,
    /// The number of tasks that ended without an output.
    pub failed: u64,
    /// The number of task restarts after a worker was lost.
    pub restarts: u64,
}

/// The handle through which a map publishes its progress. Cheap to clone.
#[derive(Clone)]
pub(super) struct ProgressTracker(Arc<watch::Sender<MapProgress>>);

impl ProgressTracker {
    pub(super) fn new(total: Option<u64>) -> Self {
        Self(Arc::new(watch::Sender::new(MapProgress { total, ..MapProgress::default() })))
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut MapProgress)) {
        self.0.send_modify(change);
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<MapProgress> {
        self.0.subscribe()
    }
}
