//! Tests that a node's spans join the application's trace.

use opentelemetry::trace::{Span as _, TraceContextExt, Tracer as _, TracerProvider as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::SdkTracerProvider;
use phalanx_jobs::Tracer;
use phalanx_telemetry::OpenTelemetry;

#[test]
fn current_application_span_is_found() {
    let provider = SdkTracerProvider::builder().build();
    let tracer = provider.tracer("program");
    let ours = OpenTelemetry::new(tracer.clone());
    assert_eq!(ours.current(), None);
    let mut span = tracer.start("order");
    span.set_attribute(KeyValue::new("table", 7));
    let context = Context::new().with_span(span);
    let (trace_id, span_id) = {
        let span = context.span();
        (span.span_context().trace_id().to_bytes(), span.span_context().span_id().to_bytes())
    };
    let _entered = context.attach();
    let current = ours.current().unwrap();
    assert_eq!((current.trace_id(), current.span_id(), current.is_sampled()), (trace_id, span_id, true));
}

#[test]
fn no_span_is_current_without_a_provider() {
    assert_eq!(phalanx_telemetry::tracer().current(), None);
}
