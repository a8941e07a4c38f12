//! Distributed tracing: tracks the current span, and defines the interface for recording spans.
//!
//! A traced call carries its [`TraceParent`](phalanx_base::TraceParent) from node to node, as do the events
//! that result from it. If a node has a [`Tracer`], it creates a span for each step of the call, and later
//! steps become children of that span. No span outlives a call: a task's work is parented to the span of its
//! start, which ends once the task has begun.

mod call;
mod scope;
mod tracer;

pub(crate) use call::CallTrace;
#[cfg(feature = "tokio")]
pub(crate) use call::{class_of, verb_of};
pub use scope::current_trace;
pub(crate) use scope::{EventScopes, Scope};
pub use tracer::{Span, SpanInfo, SpanKind, Tracer};
