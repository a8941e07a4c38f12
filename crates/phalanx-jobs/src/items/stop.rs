//! The request to stop an attempt, and the grace period that follows it.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The time between SIGTERM and SIGKILL for an item that is cancelled, or whose worker stops.
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// The runner's request to stop one attempt. The attempt has ended as soon as it has no [`StopListener`].
#[derive(Debug, Clone, Default)]
pub struct StopSignal(Arc<State>);

/// Keeps a stopped attempt alive. A launcher holds one while the item's program or handler runs.
#[derive(Debug)]
pub struct StopListener(Arc<State>);

/// The terms on which a handler must stop. A program always gets [`STOP_GRACE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopTerms {
    /// When the handler's future is dropped.
    pub deadline: Instant,
    /// Whether the worker is stopping, so that the result of a handler that finishes its work is still wanted.
    pub wants_result: bool,
}

/// Every attempt has one, so it is cheaper to create and drop than a `watch` channel.
#[derive(Debug, Default)]
struct State {
    is_requested: AtomicBool,
    terms: Mutex<Option<StopTerms>>,
    is_unaffected: AtomicBool,
    listeners: AtomicUsize,
    changed: Notify,
}

impl State {
    fn terms(&self) -> Option<StopTerms> {
        *self.terms.lock().unwrap_or_else(PoisonError::into_inner)
    }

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
    /// Cancels the attempt.
    pub fn request(&self) {
        self.request_with(StopTerms { deadline: Instant::now() + STOP_GRACE, wants_result: false });
    }

    /// Asks the attempt to stop. A further request can only bring the deadline forward.
    pub fn request_with(&self, terms: StopTerms) {
        let mut current = self.0.terms.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = current.get_or_insert(terms);
        kept.deadline = kept.deadline.min(terms.deadline);
        drop(current);

        self.0.is_requested.store(true, SeqCst);
        self.0.changed.notify_waiters();
    }

    /// Declares that no request to stop has affected the attempt's outcome.
    pub(crate) fn mark_unaffected(&self) {
        self.0.is_unaffected.store(true, SeqCst);
    }

    /// Returns whether the attempt's outcome is the same as without a request to stop.
    #[must_use]
    pub fn is_unaffected(&self) -> bool {
        self.0.is_unaffected.load(SeqCst)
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

    /// Waits for terms other than the `known` ones. Cancellation safe.
    pub(crate) async fn next_terms(&self, known: Option<StopTerms>) -> StopTerms {
        loop {
            let changed = self.0.changed.notified();
            match self.0.terms() {
                Some(terms) if Some(terms) != known => return terms,
                _ => changed.await,
            }
        }
    }

    /// Waits until the attempt's outcome is no longer wanted.
    pub(crate) async fn abandoned(&self) {
        let mut terms = self.next_terms(None).await;
        while terms.wants_result {
            tokio::select! {
                biased;
                next = self.next_terms(Some(terms)) => terms = next,
                () = sleep_until(terms.deadline) => return,
            }
        }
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
