//! Durable work: batches, queues, pipelines and schedules.
//!
//! The cluster stores a batch and runs its items, whether or not the submitter stays alive. [`Control::batch`]
//! returns a [`BatchBuilder`], which submits a [`Batch`]. [`Control::batches`] returns [`Batches`], which finds a
//! batch by its name.
//!
//! - Queues: [`BatchBuilder::open`] creates or attaches to one. [`Batch::push`] returns a [`PushItem`], which adds
//!   one item, and yields its handle, a [`BatchItem`] with an [`ItemState`].
//! - Progress and results: [`BatchState`], [`BatchProgress`], [`BatchSummary`], [`BatchResults`].
//! - Changes to a submitted batch: [`BatchSettings`].
//! - Quotas and usage: [`Quota`], [`UsageReport`], [`UserUsage`], [`CacheUsage`].
//! - Pipelines: [`PipelineBuilder`], [`PipelineStep`], [`Pipeline`].
//! - Schedules: [`Schedules`], [`Schedule`], [`MissedPolicy`], [`OverlapPolicy`].
//! - The state of a schedule: [`ScheduleStatus`], [`ScheduleState`], [`ScheduleTotals`], [`ScheduleRun`],
//!   [`RunOutcome`], [`ScheduleProblem`], [`ScheduleProblemKind`].
//! - Errors: [`BatchError`], [`BatchErrorKind`], [`ItemError`].
//!
//! [`Control::batch`]: crate::Control::batch
//! [`Control::batches`]: crate::Control::batches

#[doc(inline)]
pub use phalanx_batch::{
    Batch, BatchBuilder, BatchError, BatchErrorKind, BatchItem, BatchProgress, BatchResults, BatchSettings,
    BatchState, BatchSummary, Batches, CacheUsage, ItemError, ItemState, MissedPolicy, OverlapPolicy,
    Pipeline, PipelineBuilder, PipelineStep, PushItem, Quota, RunOutcome, Schedule, ScheduleProblem,
    ScheduleProblemKind, ScheduleRun, ScheduleState, ScheduleStatus, ScheduleTotals, Schedules, UsageReport,
    UserUsage,
};
