//! Generates trace and span IDs from the node's source of randomness.

use std::fmt;
use std::sync::Arc;

use opentelemetry::trace::{SpanId, TraceId};
use opentelemetry_sdk::trace::IdGenerator;
use phalanx_base::Entropy;

pub(super) struct Ids(pub(super) Arc<dyn Entropy>);

impl fmt::Debug for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ids")
    }
}

impl IdGenerator for Ids {
    fn new_trace_id(&self) -> TraceId {
        TraceId::from(self.0.bits128())
    }

    fn new_span_id(&self) -> SpanId {
        SpanId::from(self.0.bits64())
    }
}
