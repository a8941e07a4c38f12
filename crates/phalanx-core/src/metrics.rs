//! Metrics and traces.
//!
//! - Metrics: [`Control::metrics`] returns [`NodeMetrics`]. Each [`MetricFamily`] has a [`MetricKind`], and each of
//!   its [`MetricSeries`] has a [`MetricValue`]. [`MetricsFormat`] selects the text format.
//! - Traces: a call carries a [`TraceParent`]. A handler reads it from its context or from [`current_trace`]. A
//!   [`Tracer`] records the spans.
//! - Errors: [`MetricsError`], [`TraceParentError`].
//!
//! [`Control::metrics`]: crate::Control::metrics

#[doc(inline)]
pub use phalanx_base::{TraceParent, TraceParentError};
#[doc(inline)]
pub use phalanx_jobs::{Tracer, current_trace};
#[doc(inline)]
pub use phalanx_node_core::{
    MetricFamily, MetricKind, MetricSeries, MetricValue, MetricsError, MetricsFormat, NodeMetrics,
};
