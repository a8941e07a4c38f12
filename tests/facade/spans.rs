//! A custom tracer that records the spans of calls.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use phalanx::TraceParent;
use phalanx::seams::{Span, SpanInfo, SpanKind, Tracer};

/// A [`Tracer`] that records the kinds of the spans that have ended.
#[derive(Clone, Default)]
pub struct Spans(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    begun: u64,
    ended: BTreeSet<SpanKind>,
}

impl Spans {
    /// Returns the kinds of the spans that have ended.
    #[must_use]
    pub fn ended(&self) -> BTreeSet<SpanKind> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).ended.clone()
    }
}

impl Tracer for Spans {
    fn begin(&self, info: &SpanInfo<'_>) -> Option<Box<dyn Span>> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.begun += 1;
        let trace_id = info.parent.map_or([1; 16], |parent| parent.trace_id());
        let trace = TraceParent::new(trace_id, state.begun.to_be_bytes(), true).ok()?;
        Some(Box::new(RecordedSpan { trace, kind: info.kind, spans: self.clone() }))
    }
}

struct RecordedSpan {
    trace: TraceParent,
    kind: SpanKind,
    spans: Spans,
}

impl Span for RecordedSpan {
    fn trace(&self) -> TraceParent {
        self.trace
    }

    fn end(&self, _: Option<&str>) {
        self.spans.0.lock().unwrap_or_else(PoisonError::into_inner).ended.insert(self.kind);
    }
}
