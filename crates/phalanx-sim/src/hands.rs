//! Coordinates the simulated operators, which change the cluster while faults are injected and stop before
//! the final checks.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{RwLock, RwLockReadGuard};

/// Tracks the operations that simulated operators have in progress, and whether new ones may start.
#[derive(Debug, Default)]
pub(crate) struct Hands {
    rest: AtomicBool,
    at_work: RwLock<()>,
}

/// A guard for one operation of a simulated operator. Drop it once the operation has finished or been undone.
pub(crate) type Work<'a> = RwLockReadGuard<'a, ()>;

impl Hands {
    /// Returns the guard for a new operation, or `None` once [`stop`](Self::stop) has been called.
    pub(crate) async fn work(&self) -> Option<Work<'_>> {
        let work = self.at_work.read().await;
        (!self.are_resting()).then_some(work)
    }

    /// Returns whether [`stop`](Self::stop) has been called, in which case operations in progress should
    /// finish soon.
    pub(crate) fn are_resting(&self) -> bool {
        self.rest.load(Ordering::Relaxed)
    }

    /// Refuses all further operations, and waits for those in progress to finish.
    pub(crate) async fn rest(&self) {
        self.rest.store(true, Ordering::Relaxed);
        drop(self.at_work.write().await);
    }
}
