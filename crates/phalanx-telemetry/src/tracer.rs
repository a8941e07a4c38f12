//! A node tracer that creates its spans with OpenTelemetry.

use opentelemetry::global::{self, BoxedTracer};
use opentelemetry::trace::{
    SpanBuilder, SpanContext, SpanId, SpanKind as Kind, Status, TraceContextExt, TraceFlags, TraceId,
    TraceState, Tracer as OtelTracer,
};
use opentelemetry::{Context, KeyValue};
use phalanx_base::TraceParent;
use phalanx_jobs::{Span, SpanInfo, SpanKind, Tracer};

/// The instrumentation scope of a node's spans.
pub(crate) const SCOPE: &str = "phalanx";

/// A node tracer that creates its spans with an OpenTelemetry tracer.
///
/// An application span becomes the parent of a call if it is in the current OpenTelemetry context. For
/// `tracing` spans, that requires the `tracing-opentelemetry` layer. In the same way, spans created in a
/// handler become children of its call's span. The W3C `tracestate` and baggage are not sent to other nodes.
#[derive(Debug, Clone)]
pub struct OpenTelemetry<T>(T);

/// Returns a node tracer that uses the [global provider](global::set_tracer_provider), which must already be
/// set.
#[must_use]
pub fn tracer() -> OpenTelemetry<BoxedTracer> {
    OpenTelemetry(global::tracer(SCOPE))
}

impl<T> OpenTelemetry<T> {
    /// Wraps an OpenTelemetry tracer, for example from a provider other than the global one.
    #[must_use]
    pub fn new(tracer: T) -> Self {
        Self(tracer)
    }
}

impl<T> Tracer for OpenTelemetry<T>
where
    T: OtelTracer<Span: Send + Sync + 'static> + Send + Sync + 'static,
{
    fn current(&self) -> Option<TraceParent> {
        Context::map_current(parent_of)
    }

    fn begin(&self, info: &SpanInfo<'_>) -> Option<Box<dyn Span>> {
        let kind = match info.kind {
            SpanKind::Call => Kind::Client,
            SpanKind::Work => Kind::Server,
            SpanKind::Event => Kind::Consumer,
            _ => Kind::Internal,
        };
        let builder =
            SpanBuilder::from_name(info.to_string()).with_kind(kind).with_attributes(attributes(info));
        let parent = context_of(info.parent);
        let active = ActiveSpan(parent.with_span(self.0.build_with_context(builder, &parent)));
        // Without a provider, the span context is invalid and there is no span.
        parent_of(&active.0).is_some().then(|| Box::new(active) as Box<dyn Span>)
    }
}

fn attributes(info: &SpanInfo<'_>) -> Vec<KeyValue> {
    let mut attributes = vec![KeyValue::new("phalanx.worker", info.worker.to_string())];
    attributes.extend(info.task.map(|task| KeyValue::new("phalanx.task", task.to_string())));
    attributes.extend(info.lasted.map(|lasted| KeyValue::new("phalanx.task.seconds", lasted.as_secs_f64())));
    attributes
}

/// Returns the parent context for a new span. If the parent is the application's current span, its full
/// context is used, including baggage.
fn context_of(parent: Option<TraceParent>) -> Context {
    let Some(parent) = parent else { return Context::new() };
    let current = Context::current();
    if parent_of(&current) == Some(parent) {
        return current;
    }
    let flags = if parent.is_sampled() { TraceFlags::SAMPLED } else { TraceFlags::default() };
    let (trace, span) = (TraceId::from_bytes(parent.trace_id()), SpanId::from_bytes(parent.span_id()));
    Context::new().with_remote_span_context(SpanContext::new(trace, span, flags, true, TraceState::default()))
}

/// Returns the span of a context as a `TraceParent`, or `None` if it has no valid span.
fn parent_of(context: &Context) -> Option<TraceParent> {
    let span = context.span();
    let span = span.span_context();
    TraceParent::new(span.trace_id().to_bytes(), span.span_id().to_bytes(), span.is_sampled()).ok()
}

/// A started span, held in the context that its children use as their parent.
struct ActiveSpan(Context);

impl Span for ActiveSpan {
    fn trace(&self) -> TraceParent {
        parent_of(&self.0).expect("the span context was validated when the span began")
    }

    fn within(&self, work: &mut dyn FnMut()) {
        let _current = self.0.clone().attach();
        work();
    }

    fn end(&self, failure: Option<&str>) {
        let span = self.0.span();
        if let Some(failure) = failure {
            span.set_status(Status::error(failure.to_owned()));
        }
        span.end();
    }
}
