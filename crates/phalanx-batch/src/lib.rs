#![doc = include_str!("../README.md")]

mod artifact;
mod artifact_model;
mod attempt_store;
mod backend;
mod backup_model;
mod catalog;
mod client;
mod compat;
mod engine;
mod entry;
mod error;
mod feature;
mod files;
mod flow;
mod in_place;
mod in_place_model;
mod model;
mod options;
mod output;
mod pattern;
mod pipe;
mod pipeline;
mod quota_model;
mod quota_monitor;
mod removal_model;
mod reruns;
mod retention;
mod reuse;
mod revision;
mod s3;
mod s3_model;
mod schedule;
mod schedule_model;
mod server;
mod statistics;
mod storage_model;
mod timetable;

pub use client::{Batch, BatchBuilder, BatchProgress, BatchResults, Batches, ItemError, Schedules};
pub use client::{BatchItem, ItemState, PushItem};
pub use client::{BatchSettings, BatchSummary, Pipeline, PipelineBuilder, PipelineStep};
pub use error::{BatchError, BatchErrorKind};
pub use model::BatchState;
pub use quota_model::{Quota, UsageReport, UserUsage};
pub use schedule_model::{
    MissedPolicy, OverlapPolicy, RunOutcome, Schedule, ScheduleProblem, ScheduleProblemKind, ScheduleRun,
    ScheduleState, ScheduleStatus, ScheduleTotals,
};
pub use storage_model::CacheUsage;

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::artifact::{JobTables, retain_artifacts};
    pub use crate::artifact_model::{ArtifactRequest, HASHES_MAX};
    pub use crate::backend::*;
    pub use crate::backup_model::{Audit, AuditCursor, BackupRequest, FileHolder, Hold};
    pub use crate::catalog::stored_batch_feature;
    pub use crate::catalog::{BatchEnd, ItemLoss};
    pub use crate::client::{
        ALL_ITEMS, Addition, CLEANUP_TIMEOUT, Chunks, ResultPage, ResultReader, ResultSink, TAIL_BYTES,
        Until, Writer, Written, read_results,
    };
    pub use crate::compat::ItemFiles;
    pub use crate::engine::{Allocation, RunnerHandle, RunnerLoad};
    pub use crate::engine::{Demand, FutureWorkers, Supply};
    pub use crate::feature::SHARED_VALUES;
    pub use crate::files::is_storage_worker;
    pub use crate::files::{send_input, with_direct_transfers};
    pub use crate::flow::{Joined, ReadsTick, SourceOrder, TICK_VARIABLE, Temporary};
    pub use crate::in_place::origin_of;
    pub use crate::in_place_model::{DirectoryReport, InPlace, OtherFiles, PROTECTED_INPUTS, SavedTotals};
    pub use crate::model::*;
    pub use crate::options::*;
    pub use crate::output::{
        Destination, Directory, Finding, FindingKind, Listed, LocalOutputs, Outcome, Output, REPLACED, Rules,
        STEPS, STEPS_MARKER, SaveError, SaveTime, WholeFile, blocking, has_unusable_name, is_kept_aside,
        list_outputs,
    };
    pub use crate::pattern::Patterns;
    pub use crate::pipe::{Pipe, PipeError};
    pub use crate::pipeline::{STEPS_MAX, StepError, StepPlan, plan_pipeline};
    pub use crate::quota_model::{JobDemand, JobReservation};
    pub use crate::removal_model::{CopyProgress, FileLosses, Handover};
    pub use crate::retention::{Expired, Retention};
    pub use crate::reuse::{
        CacheSalt, DryRun, ItemKeys, Refresh, ResultKey, ResultScope, ResultStore, StoredResult,
        WorkIdentity, stored_contents,
    };
    pub use crate::revision::{Amendment, AttemptSettings, Patch, RetryPolicy};
    pub use crate::s3_model::{S3Files, S3Input, S3Url};
    pub use crate::schedule_model::ScheduleRequest;
    pub use crate::server::{BatchService, Removals, start_on_control, start_on_worker};
    pub use crate::storage_model::*;
    pub use crate::timetable::Timetable;

    /// Returns the private messages between nodes, for fuzzing.
    #[must_use]
    pub fn codecs() -> Vec<phalanx_base::fields::Codec> {
        [crate::engine::CODECS, &crate::files::CODECS.concat()].concat()
    }
}
