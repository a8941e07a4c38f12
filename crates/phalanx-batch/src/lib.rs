#![doc = include_str!("../README.md")]

mod catalog;
mod client;
mod compat;
mod engine;
mod model;
mod output;
mod publisher;
mod reuse;
mod routes;
mod schedule;
mod server;
mod store;

pub use client::{Batch, BatchBuilder, BatchProgress, BatchResults, Batches, ItemError, Schedules};
pub use client::{BatchItem, ItemState, PushItem};
pub use client::{BatchSettings, BatchSummary, Pipeline, PipelineBuilder, PipelineStep};
pub use model::BatchState;
pub use model::error::{BatchError, BatchErrorKind};
pub use model::quota::{Quota, UsageReport, UserUsage};
pub use model::schedule::{
    MissedPolicy, OverlapPolicy, RunOutcome, Schedule, ScheduleProblem, ScheduleProblemKind, ScheduleRun,
    ScheduleState, ScheduleStatus, ScheduleTotals,
};
pub use model::storage::CacheUsage;

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::catalog::stored_batch_feature;
    pub use crate::catalog::{BatchEnd, ItemLoss};
    pub use crate::client::{
        ALL_ITEMS, Addition, CLEANUP_TIMEOUT, Chunks, ResultPage, ResultReader, ResultSink, TAIL_BYTES,
        Until, Writer, Written, read_results,
    };
    pub use crate::compat::ItemFiles;
    pub use crate::engine::{Allocation, RunnerHandle, RunnerLoad};
    pub use crate::engine::{Demand, FutureWorkers, Supply};
    pub use crate::model::artifact::{ArtifactRequest, HASHES_MAX};
    pub use crate::model::backend::*;
    pub use crate::model::backup::{Audit, AuditCursor, BackupRequest, FileHolder, Hold};
    pub use crate::model::environment::HIDDEN_VALUE;
    pub use crate::model::feature::SHARED_VALUES;
    pub use crate::model::flow::{Joined, ReadsTick, SourceOrder, TICK_VARIABLE, Temporary};
    pub use crate::model::in_place::{
        DirectoryReport, InPlace, InputDirectory, ListedInput, OtherFiles, PROTECTED_INPUTS, SavedTotals,
    };
    pub use crate::model::options::*;
    pub use crate::model::pattern::Patterns;
    pub use crate::model::pipeline::{STEPS_MAX, StepError, StepPlan, plan_pipeline};
    pub use crate::model::quota::{JobDemand, JobReservation};
    pub use crate::model::removal::{CopyProgress, FileLosses, Handover};
    pub use crate::model::retention::{Expired, Retention};
    pub use crate::model::revision::{Amendment, AttemptSettings, Patch, RetryPolicy};
    pub use crate::model::route::{Place, Route};
    pub use crate::model::s3::{S3Files, S3Input, S3Url};
    pub use crate::model::schedule::ScheduleRequest;
    pub use crate::model::storage::*;
    pub use crate::model::timetable::Timetable;
    pub use crate::model::*;
    pub use crate::output::{
        Destination, Directory, FileHashes, FileLookup, Finding, FindingKind, HashKind, Listed, LocalOutputs,
        Outcome, Output, REPLACED, Rules, STEPS, STEPS_MARKER, SaveError, SaveTime, WholeFile, blocking,
        create_side_directory, has_unusable_name, is_kept_aside, is_same_directory, list_outputs,
        recorded_results, replaced_path,
    };
    pub use crate::reuse::{
        CacheSalt, DryRun, ItemKeys, Refresh, RefreshId, ResultKey, ResultScope, ResultStore, StoredResult,
        WorkIdentity, stored_contents,
    };
    pub use crate::routes::shared::{Selection, Walk, origin_of};
    pub use crate::server::artifacts::{JobTables, retain_artifacts};
    pub use crate::server::{BatchService, Removals, start_on_control, start_on_worker};
    pub use crate::store::is_storage_worker;
    pub use crate::store::pipe::{Pipe, PipeError};
    pub use crate::store::{send_input, with_direct_transfers};

    /// Returns the private messages between nodes, for fuzzing.
    #[must_use]
    pub fn codecs() -> Vec<phalanx_base::fields::Codec> {
        [crate::engine::CODECS, &crate::store::CODECS.concat()].concat()
    }
}
