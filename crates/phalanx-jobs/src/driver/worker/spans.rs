//! Tracing spans for the work that a worker does for traced calls.

use std::sync::Arc;
use std::time::Instant;

use phalanx_base::{Boot, NodeId, TraceParent};

use crate::driver::now;
use crate::outcome::TaskEnd;
use crate::spans::{Scope, SpanInfo, SpanKind, Tracer};
use crate::wire::{CallId, TaskId};
use crate::worker::WorkerCore;

/// A factory for a worker's spans.
#[derive(Clone)]
pub(super) struct Spans {
    pub(super) worker: NodeId,
    tracer: Option<Arc<dyn Tracer>>,
}

impl Spans {
    pub(super) fn new(worker: &Boot, tracer: Option<Arc<dyn Tracer>>) -> Self {
        Self { worker: worker.node.clone(), tracer }
    }

    /// Begins the span for the work that `call` requests. Returns `None` if the call is not traced, which is
    /// the usual case.
    pub(super) fn begin(
        &self,
        core: &mut WorkerCore,
        call: &CallId,
        verb: &'static str,
        class: Option<&str>,
    ) -> Option<Scope> {
        let parent = Some(core.trace_of(call)?);
        let info = SpanInfo { parent, class, ..SpanInfo::new(SpanKind::Work, verb, &self.worker) };
        let scope = Scope::begin(self.tracer.as_ref(), &info)?;
        core.set_trace(call, scope.trace());
        Some(scope)
    }

    /// Starts tracking a new task so that its end can be recorded in `trace`.
    pub(super) fn track_task(&self, trace: TraceParent, class: String) -> TracedTask {
        TracedTask { spans: self.clone(), trace, class, since: now() }
    }
}

/// The tracing state of a task that was started within a trace. No span covers the task's whole lifetime.
/// Instead, a separate span is created when the task ends, and it records the task's duration.
pub(super) struct TracedTask {
    spans: Spans,
    trace: TraceParent,
    class: String,
    since: Instant,
}

impl TracedTask {
    /// Records the span for the task's end.
    pub(super) fn record_end(self, task: &TaskId, end: &TaskEnd) {
        let info = SpanInfo {
            parent: Some(self.trace),
            class: Some(&self.class),
            task: Some(task),
            lasted: Some(now().saturating_duration_since(self.since)),
            ..SpanInfo::new(SpanKind::End, "ended", &self.spans.worker)
        };
        if let Some(scope) = Scope::begin(self.spans.tracer.as_ref(), &info) {
            scope.end_with_task(end);
        }
    }
}
