//! The request to stop an attempt, and the grace period that follows it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use tokio::sync::Notify;

/// The time between SIGTERM and SIGKILL for an item that is cancelled, or whose worker stops.
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// The runner's request to stop one attempt. The attempt has ended as soon as it has no [`StopListener`].
#[derive(Debug, Clone, Default)]
pub struct StopSignal(Arc<State>);

/// Keeps a stopped attempt alive. A launcher holds one while the item's program runs, and for at most
/// [`STOP_GRACE`] after the request.
#[derive(Debug)]
pub struct StopListener(Arc<State>);

/// Every attempt has one, so it is cheaper to create and drop than a `watch` channel.
#[derive(Debug, Default)]
struct State {
    is_requested: AtomicBool,
    listeners: AtomicUsize,
    changed: Notify,
}

impl State {
    /// Waits until a stop was requested and at most `listeners_max` listeners are left.
    async fn wait(&self, listeners_max: usize) {
        loop {
            let changed = self.changed.notified();
            if self.is_requested.load(SeqCst) && self.listeners.load(SeqCst) <= listeners_max {
                return;
            }
            changed.await;
        }
    }
}

impl StopSignal {
    /// Asks the attempt to stop.
    pub fn request(&self) {
        self.0.is_requested.store(true, SeqCst);
        self.0.changed.notify_waiters();
    }

    /// Returns whether a stop was requested.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.0.is_requested.load(SeqCst)
    }

    /// Returns whether the attempt has a listener, and thus a running program.
    #[must_use]
    pub fn has_listener(&self) -> bool {
        self.0.listeners.load(SeqCst) > 0
    }

    /// Returns a listener, which also sees an earlier request.
    #[must_use]
    pub fn listen(&self) -> StopListener {
        self.0.listeners.fetch_add(1, SeqCst);
        StopListener(self.0.clone())
    }

    /// Waits until a stop was requested and no listener is left.
    pub async fn completed(&self) {
        self.0.wait(0).await;
    }
}

impl StopListener {
    /// Waits for the request. Cancellation safe.
    pub async fn requested(&mut self) {
        self.0.wait(usize::MAX).await;
    }
}

impl Drop for StopListener {
    fn drop(&mut self) {
        self.0.listeners.fetch_sub(1, SeqCst);
        if self.0.is_requested.load(SeqCst) {
            self.0.changed.notify_waiters();
        }
    }
}
