//! The interface for recording spans.

use std::fmt;
use std::time::Duration;

use phalanx_base::{NodeId, TraceParent};

use crate::wire::TaskId;

/// Records the spans of a node. The `phalanx-telemetry` crate has an implementation that exports them to
/// OpenTelemetry.
///
/// The methods are called on the threads that run callers, handlers and call routing, so they must not block.
pub trait Tracer: Send + Sync + 'static {
    /// Returns the application's own span in which the current code runs, if any.
    fn current(&self) -> Option<TraceParent> {
        None
    }

    /// Begins a span. Returns `None` to skip recording it, in which case its children are attached to its
    /// parent.
    fn begin(&self, info: &SpanInfo<'_>) -> Option<Box<dyn Span>>;
}

/// A span that a [`Tracer`] has begun. Dropping it ends it, which happens when its caller goes away.
pub trait Span: Send + Sync + 'static {
    /// Returns the trace context that the span's children use as their parent.
    fn trace(&self) -> TraceParent;

    /// Runs `work` exactly once inside this span, so that the spans that `work` begins become its children.
    /// If the span belongs to a task, this method is also called after the span has ended.
    fn within(&self, work: &mut dyn FnMut()) {
        work();
    }

    /// Ends the span. `failure` describes the error, if there was one.
    fn end(&self, failure: Option<&str>);
}

/// The step of a call's path that a span covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SpanKind {
    /// The whole call, as its caller sees it.
    Call,
    /// The round trip between the worker and the control node that hosts it.
    Relay,
    /// The work on the worker: the handling of a request or command, or the start of a task until it is
    /// running.
    Work,
    /// The end of a task. The span has zero length and records the task's duration.
    End,
    /// The handling of a task's event on a control node.
    Event,
}

/// The description of a span, passed to [`Tracer::begin`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct SpanInfo<'a> {
    /// The step of the call's path that the span covers.
    pub kind: SpanKind,
    /// The parent span. `None` if this span starts a new trace.
    pub parent: Option<TraceParent>,
    /// The operation: `request`, `start`, `command`, `output`, `stop`, `kill`, `ended` or `event`.
    pub verb: &'static str,
    /// The name of the job class, if known.
    pub class: Option<&'a str>,
    /// The worker that the call or event concerns.
    pub worker: &'a NodeId,
    /// The task that the span concerns, if one exists yet.
    pub task: Option<&'a TaskId>,
    /// How long the task ran. Set only for [`SpanKind::End`].
    pub lasted: Option<Duration>,
}

impl<'a> SpanInfo<'a> {
    pub(crate) fn new(kind: SpanKind, verb: &'static str, worker: &'a NodeId) -> Self {
        Self { kind, parent: None, verb, class: None, worker, task: None, lasted: None }
    }
}

/// Formats the verb and the class, as a low-cardinality span name.
impl fmt::Display for SpanInfo<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.class {
            Some(class) => write!(f, "{} {class}", self.verb),
            None => f.write_str(self.verb),
        }
    }
}
