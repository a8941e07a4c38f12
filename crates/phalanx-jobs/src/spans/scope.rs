//! The span in which work runs: its own span, or its parent's if no tracer created one.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use phalanx_base::{NodeId, TraceParent};

use super::tracer::{Span, SpanInfo, SpanKind, Tracer};
use crate::outcome::{Outcome, TaskEnd};
use crate::wire::TaskId;

thread_local! {
    /// The trace context of the handler that is being polled on this thread.
    static CURRENT: Cell<Option<TraceParent>> = const { Cell::new(None) };
}

/// Returns the trace and span of the currently running request, task or event handler.
///
/// Returns `None` outside a handler, or if the handler's call is not traced. Calls that a handler makes join
/// its trace automatically, but async tasks and threads that it spawns do not.
#[must_use]
pub fn current_trace() -> Option<TraceParent> {
    CURRENT.get()
}

/// The trace context of a piece of work, with its span if one is being recorded.
pub(crate) struct Scope {
    trace: TraceParent,
    span: Option<Box<dyn Span>>,
}

/// A guard that restores the previous trace context when dropped, even during a panic.
struct Restore(Option<TraceParent>);

impl Drop for Restore {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

impl Scope {
    /// Begins a span if the tracer wants to record it, and otherwise uses the parent's context. Returns
    /// `None` if there is neither a span nor a parent.
    pub(crate) fn begin(tracer: Option<&Arc<dyn Tracer>>, info: &SpanInfo<'_>) -> Option<Self> {
        let span = tracer.and_then(|tracer| tracer.begin(info));
        let trace = span.as_ref().map(|span| span.trace()).or(info.parent)?;
        Some(Self { trace, span })
    }

    pub(crate) fn trace(&self) -> TraceParent {
        self.trace
    }

    /// Runs `work` inside the span.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let _restore = Restore(CURRENT.replace(Some(self.trace)));
        let Some(span) = &self.span else { return work() };
        let mut work = Some(work);
        let mut done = None;
        let mut once = || {
            if let Some(work) = work.take() {
                done = Some(work());
            }
        };
        span.within(&mut once);
        // If the tracer did not call the closure, run it here, outside the tracer's context.
        once();
        done.expect("the closure was called at least once")
    }

    /// Polls a future to completion inside the span.
    pub(crate) async fn instrument<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| self.run(|| future.as_mut().poll(cx))).await
    }

    pub(crate) fn end(&self, failure: Option<&str>) {
        if let Some(span) = &self.span {
            span.end(failure);
        }
    }

    /// Ends a call's span with the call's outcome.
    pub(crate) fn end_with(&self, outcome: &Outcome) {
        let Some(span) = &self.span else { return };
        match outcome {
            Outcome::Done(_) => span.end(None),
            Outcome::Failed(_) => span.end(Some(CLASS_ERROR)),
            Outcome::Aborted(reason) | Outcome::NotExecuted(reason) | Outcome::Unknown(reason) => {
                span.end(Some(&reason.to_string()));
            }
        }
    }

    /// Ends the span that records a task's end.
    pub(crate) fn end_with_task(&self, end: &TaskEnd) {
        let Some(span) = &self.span else { return };
        match end {
            TaskEnd::Done(_) => span.end(None),
            TaskEnd::Failed(_) => span.end(Some(CLASS_ERROR)),
            TaskEnd::Stopped => span.end(Some("it was told to stop")),
            TaskEnd::Aborted(reason) => span.end(Some(&reason.to_string())),
            TaskEnd::Lost => span.end(Some("it was lost with its worker")),
            TaskEnd::Killed => span.end(Some("it was killed")),
        }
    }
}

/// The failure message of a span whose handler returned the job class's own error type. The message is
/// generic because only the caller can decode such an error.
const CLASS_ERROR: &str = "its handler returned an error";

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Scope").field(&self.trace).finish()
    }
}

/// The trace contexts of the traced events in a batch. Most batches have none.
pub(crate) struct EventScopes {
    pub(crate) tracer: Option<Arc<dyn Tracer>>,
    pub(crate) class: String,
    pub(crate) traces: Vec<(u64, TraceParent)>,
}

impl EventScopes {
    /// Runs an event's handler inside a span of the event's trace, if it has one.
    pub(crate) async fn instrument<F: Future>(
        scopes: Option<&Self>,
        (sequence, worker, task): (u64, &NodeId, &TaskId),
        handling: F,
    ) -> F::Output {
        let found = scopes.and_then(|scopes| {
            let (_, parent) = scopes.traces.iter().find(|(number, _)| *number == sequence)?;
            let info = SpanInfo {
                parent: Some(*parent),
                class: Some(&scopes.class),
                task: Some(task),
                ..SpanInfo::new(SpanKind::Event, "event", worker)
            };
            Scope::begin(scopes.tracer.as_ref(), &info)
        });
        let Some(scope) = found else { return handling.await };
        let handled = scope.instrument(handling).await;
        scope.end(None);
        handled
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    fn trace(span: u8) -> TraceParent {
        TraceParent::new([1; 16], [span; 8], true).unwrap()
    }

    /// A faulty span whose `within` never calls its closure.
    struct FaultySpan;

    impl Span for FaultySpan {
        fn trace(&self) -> TraceParent {
            trace(3)
        }
        fn within(&self, _: &mut dyn FnMut()) {}
        fn end(&self, _: Option<&str>) {}
    }

    #[test]
    fn outer_span_is_restored_after_inner_span() {
        let scope = |span| Scope { trace: trace(span), span: None };
        let seen = scope(1).run(|| (scope(2).run(current_trace), current_trace()));
        assert_eq!((seen, current_trace()), ((Some(trace(2)), Some(trace(1))), None));
        let panicked = catch_unwind(AssertUnwindSafe(|| scope(1).run(|| panic!("on purpose"))));
        assert!(panicked.is_err() && current_trace().is_none());
    }

    #[test]
    fn work_runs_once_even_if_tracer_skips_it() {
        let scope = Scope { trace: trace(3), span: Some(Box::new(FaultySpan)) };
        let mut runs = 0;
        assert_eq!(scope.run(|| std::mem::replace(&mut runs, 1)), 0);
        assert_eq!(runs, 1);
    }
}
