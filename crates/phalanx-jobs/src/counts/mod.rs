//! Counters and histograms of a node's work, for operators and monitoring systems.
//!
//! Each counter is owned by the async task that does the work, which updates it without locks or atomics.
//! Readers query that task.

mod by_class;
mod calls;
mod durations;
mod reasons;
#[cfg(feature = "tokio")]
mod request;
mod snapshot;

pub(crate) use by_class::ByClass;
#[cfg(feature = "tokio")]
pub(crate) use calls::{CallTally, CallTimer};
pub use durations::Durations;
#[cfg(feature = "tokio")]
pub(crate) use reasons::{REASONS, reason_label};
#[cfg(feature = "tokio")]
pub use request::RequestCounts;
pub(crate) use snapshot::TaskDurations;
pub use snapshot::{CallCounts, ControlCounts, HandoverCounts, TransferCounts, WorkerCounts};
