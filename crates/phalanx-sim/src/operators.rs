//! Coordinates the simulated operators, which change the cluster while faults are injected and stop before
//! the final checks.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{RwLock, RwLockReadGuard};

/// Tracks the operations that simulated operators have in progress, and whether new ones may start.
#[derive(Debug, Default)]
pub(crate) struct Operators {
    stopping: AtomicBool,
    in_progress: RwLock<()>,
}

/// A guard for one operation of a simulated operator. Drop it once the operation has finished or been undone.
pub(crate) type OperationGuard<'a> = RwLockReadGuard<'a, ()>;

impl Operators {
    /// Returns the guard for a new operation, or `None` once [`stop`](Self::stop) has been called.
    pub(crate) async fn begin_operation(&self) -> Option<OperationGuard<'_>> {
        let operation = self.in_progress.read().await;
        (!self.is_stopping()).then_some(operation)
    }

    /// Returns whether [`stop`](Self::stop) has been called, in which case operations in progress should
    /// finish soon.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Refuses all further operations, and waits for those in progress to finish.
    pub(crate) async fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        drop(self.in_progress.write().await);
    }
}
