//! Counters, traces and observers.

pub use phalanx_base::TraceParent;

pub use crate::control::LossCounts;
pub use crate::counts::{CallCounts, ControlCounts, Durations, HandoverCounts, TransferCounts, WorkerCounts};
pub use crate::observer::{NoObserver, Observation, Observer};
pub use crate::spans::{Span, SpanInfo, SpanKind, Tracer, current_trace};
