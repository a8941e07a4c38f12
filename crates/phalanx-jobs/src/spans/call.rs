//! The caller's side of a call's trace. Most calls are not traced, and cost only a check.

use std::sync::Arc;

use phalanx_base::{NodeId, TraceParent};

use super::scope::{Scope, current_trace};
use super::tracer::{SpanInfo, SpanKind, Tracer};
use crate::class::BUILTIN_PREFIX;
use crate::outcome::Outcome;
use crate::wire::{TaskId, Verb};

/// The trace that a call belongs to, and the span of its current attempt.
#[derive(Debug, Default)]
pub(crate) struct CallTrace(Option<Box<TraceState>>);

#[derive(Debug)]
struct TraceState {
    /// The trace that the caller specified explicitly.
    explicit: Option<TraceParent>,
    scope: Option<Scope>,
}

impl CallTrace {
    /// Sets the trace that the caller specified explicitly.
    pub(crate) fn set(&mut self, trace: TraceParent) {
        self.0 = Some(Box::new(TraceState { explicit: Some(trace), scope: None }));
    }

    /// Begins the span for the call's first attempt or a retry, if the call is traced.
    pub(crate) fn begin(&mut self, tracer: Option<&Arc<dyn Tracer>>, worker: &NodeId, verb: &Verb) {
        if tracer.is_some() || self.0.is_some() || current_trace().is_some() {
            self.begin_span(tracer, worker, verb);
        }
    }

    fn begin_span(&mut self, tracer: Option<&Arc<dyn Tracer>>, worker: &NodeId, verb: &Verb) {
        let explicit = self.0.as_ref().and_then(|state| state.explicit);
        let parent = explicit.or_else(|| tracer.and_then(|tracer| tracer.current())).or_else(current_trace);
        // Built-in classes and calls to an existing task do not start new traces.
        let class = class_of(verb);
        if parent.is_none() && class.is_none_or(|class| class.starts_with(BUILTIN_PREFIX)) {
            return;
        }
        let info = SpanInfo {
            parent,
            class,
            task: task_of(verb),
            ..SpanInfo::new(SpanKind::Call, verb_of(verb), worker)
        };
        let scope = Scope::begin(tracer, &info);
        self.0 = Some(Box::new(TraceState { explicit, scope }));
    }

    /// Returns the trace context to send with the call.
    pub(crate) fn get(&self) -> Option<TraceParent> {
        let state = self.0.as_deref()?;
        state.scope.as_ref().map(Scope::trace).or(state.explicit)
    }

    /// Ends the call's span with `outcome`.
    pub(crate) fn end(&mut self, outcome: &Outcome) {
        if let Some(scope) = self.0.as_mut().and_then(|state| state.scope.take()) {
            scope.end_with(outcome);
        }
    }
}

/// Returns the name of a call's verb, for use in span names.
pub(crate) fn verb_of(verb: &Verb) -> &'static str {
    match verb {
        Verb::Request { .. } => "request",
        Verb::Start { .. } => "start",
        Verb::Command { .. } => "command",
        Verb::Output { .. } => "output",
        Verb::Stop { .. } => "stop",
        Verb::Kill { .. } => "kill",
    }
}

/// Returns the job class of a request or task start, and `None` for other calls.
pub(crate) fn class_of(verb: &Verb) -> Option<&str> {
    match verb {
        Verb::Request { class, .. } | Verb::Start { class, .. } => Some(&class.name),
        Verb::Command { .. } | Verb::Output { .. } | Verb::Stop { .. } | Verb::Kill { .. } => None,
    }
}

fn task_of(verb: &Verb) -> Option<&TaskId> {
    match verb {
        Verb::Request { .. } | Verb::Start { .. } => None,
        Verb::Command { task, .. }
        | Verb::Output { task }
        | Verb::Stop { task, .. }
        | Verb::Kill { task } => Some(task),
    }
}
