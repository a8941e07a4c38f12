//! The context of a request handler, and request cancellation.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use futures_util::task::AtomicWaker;
use phalanx_base::{Boot, NodeId, Spawn, TraceParent};

use super::{BlockingPanicked, Refusal, blocking};
use crate::outcome::{Outcome, Reason};
use crate::spans::Scope;
use crate::wire::CallId;

/// The state shared by the worker's I/O driver, a request handler and the async task that polls it.
#[derive(Debug, Default)]
pub(crate) struct RequestShared {
    pub(crate) refusal: Refusal,
    is_cancelled: AtomicBool,
    poller: AtomicWaker,
    /// The request's span, if it is traced.
    scope: Option<Box<Scope>>,
}

impl RequestShared {
    /// Creates the shared state of a request, with its span if it is traced.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the I/O driver starts spans"))]
    pub(crate) fn within(scope: Option<Scope>) -> Self {
        Self { scope: scope.map(Box::new), ..Self::default() }
    }

    /// Runs `work` within the request's span.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.scope {
            None => work(),
            Some(scope) => scope.run(work),
        }
    }

    /// Ends the request's span with the handler's outcome.
    pub(crate) fn end(&self, outcome: &Outcome) {
        if let Some(scope) = &self.scope {
            scope.end_with(outcome);
        }
    }

    /// Cancels the request, which makes the polling task drop the handler.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the I/O driver cancels requests"))]
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        // Waking synchronizes with the woken task, so it sees the store above.
        self.poller.wake();
    }

    /// Drives the handler through `poll` and returns its result, or `None` if the request is cancelled first.
    /// The waker is registered only after the first poll, because most handlers complete immediately.
    pub(crate) async fn unless_cancelled<T>(
        &self,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Option<T> {
        let mut is_registered = false;
        poll_fn(|cx| {
            if is_registered {
                self.poller.register(cx.waker());
            }
            if self.is_cancelled.load(Ordering::Relaxed) {
                return Poll::Ready(None);
            }
            if let Poll::Ready(value) = poll(cx) {
                return Poll::Ready(Some(value));
            }
            if !std::mem::replace(&mut is_registered, true) {
                self.poller.register(cx.waker());
            }
            // The request may have been cancelled before the waker was registered.
            if self.is_cancelled.load(Ordering::Relaxed) { Poll::Ready(None) } else { Poll::Pending }
        })
        .await
    }
}

/// The context passed to a request handler.
///
/// # Examples
///
/// ```
/// use phalanx_jobs::{AnyError, JobHandler, RequestContext, job_class};
///
/// job_class! { struct Sort = "sort", version 1 { request: Vec<u64> => Vec<u64>, error: AnyError } }
///
/// struct Sorter;
///
/// impl JobHandler<Sort> for Sorter {
///     async fn request(&self, cx: RequestContext, mut values: Vec<u64>) -> Result<Vec<u64>, AnyError> {
///         // Run CPU-bound work where it does not delay other handlers.
///         let sort = move || {
///             values.sort_unstable();
///             values
///         };
///         Ok(cx.blocking(sort).await?)
///     }
/// }
/// ```
pub struct RequestContext {
    pub(crate) call: CallId,
    pub(crate) worker: NodeId,
    pub(crate) deadline: Instant,
    pub(crate) shared: Arc<RequestShared>,
    pub(crate) spawn: Arc<dyn Spawn>,
}

phalanx_base::opaque_debug!(RequestContext);

impl RequestContext {
    /// Returns the name of this node, the worker that runs the request.
    #[must_use]
    pub fn worker(&self) -> &NodeId {
        &self.worker
    }

    /// Returns the name and generation of the control node at which the request entered the cluster.
    #[must_use]
    pub fn caller(&self) -> &Boot {
        &self.call.caller
    }

    /// Returns the request's trace and this handler's span, if the request is traced. Calls that the handler
    /// makes join the trace automatically.
    #[must_use]
    pub fn trace(&self) -> Option<TraceParent> {
        self.shared.scope.as_ref().map(|scope| scope.trace())
    }

    /// Returns the time at which the handler is dropped if it has not replied.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Runs blocking work on a dedicated thread pool and waits for its result. Dropping the future does not
    /// stop the work.
    ///
    /// # Errors
    /// Returns [`BlockingPanicked`] if the work panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        blocking(self.spawn.as_ref(), work).await
    }

    /// Rejects the request as unsupported. The future never completes, because the handler is dropped. Call
    /// this before causing any side effect.
    pub async fn refuse<T>(self) -> T {
        self.shared.refusal.set().await
    }

    /// Rejects the request with a message that the caller reads with [`Reason::handler_refusal`]. Use this if
    /// the class's error type cannot express the failure, since the error type of a released class cannot
    /// change. The future never completes, because the handler is dropped.
    pub async fn refuse_because<T>(self, why: String) -> T {
        // Keep the first reason.
        let _ = self.shared.refusal.reason.set(Reason::refused_by_handler(&why));
        self.shared.refusal.set().await
    }
}
