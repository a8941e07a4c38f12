//! Operations on schedules.
//!
//! Like those on [batches](super::batches), they run in the caller, and the node authorizes and audits each request.

mod lost_files;
mod views;

use std::time::Duration;

use phalanx::OperatorRole::Run;
use phalanx::{BatchErrorKind, RunOutcome};
use phalanx_commands::form::BatchForm;
use phalanx_commands::server::apply_schedule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::lost_files::ListSchedulesWithLostFiles;
pub use self::views::{ScheduleProblemView, ScheduleRunView, ScheduleTotalsView, ScheduleView};
use super::batches::BatchView;
use super::{ApiOperation, Context, Entry, Method, Notice, Spec};
use crate::forms::ApiError;

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListSchedules>(),
    Entry::of::<DescribeSchedule>(),
    Entry::of::<ApplySchedule>(),
    Entry::of::<RunSchedule>(),
    Entry::of::<PauseSchedule>(),
    Entry::of::<ResumeSchedule>(),
    Entry::of::<RemoveSchedule>(),
];

/// List the schedules with their next ticks and latest runs, sorted by name.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSchedules {
    /// The pagination cursor: only schedules whose names sort after this one.
    pub after: Option<String>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

impl ApiOperation for ListSchedules {
    const SPEC: Spec = Spec::get("list_schedules", "schedules").in_caller();
    type Response = Vec<ScheduleView>;

    async fn run(self, cx: &Context) -> Result<Vec<ScheduleView>, ApiError> {
        let (limit, mut views) = (self.limit.unwrap_or(usize::MAX), Vec::<ScheduleView>::new());
        while views.len() <= limit {
            let after = views.last().map(|last| &last.name).or(self.after.as_ref()).cloned();
            let page = cx.batches().schedules().list_after(after.unwrap_or_default()).await?;
            if page.is_empty() {
                break;
            }
            views.extend(page.iter().map(ScheduleView::from));
        }

        if views.iter().any(|view| view.stale) {
            cx.notify(Notice::Stale);
        }
        let has_more = views.len() > limit;
        views.truncate(limit);
        let next = views.last().filter(|_| has_more).map(|last| last.name.clone());
        cx.notify(Notice::Page { total: None, next });
        Ok(views)
    }
}

/// Get a schedule with its template, its next five ticks, and its recent runs with their outcomes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeSchedule {
    /// The name of the schedule.
    pub name: String,
}

impl ApiOperation for DescribeSchedule {
    const SPEC: Spec = Spec::get("describe_schedule", "schedule").in_caller();
    type Response = ScheduleView;

    async fn run(self, cx: &Context) -> Result<ScheduleView, ApiError> {
        let status = cx.batches().schedules().describe(&self.name).await?;
        if status.is_stale {
            cx.notify(Notice::Stale);
        }
        let template = match cx.batches().status(status.template, Duration::ZERO).await {
            Ok(template) => Some(BatchView::from(&template)),
            // The schedule has just been replaced or removed.
            Err(error) if error.kind() == BatchErrorKind::NotFound => None,
            Err(error) => return Err(error.into()),
        };
        Ok(ScheduleView { template, ..ScheduleView::from(&status) })
    }
}

/// Create or update a schedule: a batch or pipeline with `name` and `every`. It runs with the caller's permissions.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ApplySchedule(pub BatchForm);

phalanx_base::opaque_debug!(ApplySchedule);

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AppliedSchedule {
    /// The schedule, or null after a dry run.
    pub schedule: Option<ScheduleView>,
    pub warnings: Vec<String>,
}

impl ApiOperation for ApplySchedule {
    const SPEC: Spec = Spec::new("apply_schedule", Method::Put, "schedule", Run).in_caller().with_json();
    type Response = AppliedSchedule;

    async fn run(self, cx: &Context) -> Result<AppliedSchedule, ApiError> {
        let (status, warnings) = apply_schedule(cx.batches(), self.0).await?;
        Ok(AppliedSchedule { schedule: status.as_ref().map(ScheduleView::from), warnings })
    }
}

/// Start a run of a schedule now, even if it is paused. Fails if the overlap policy forbids another run.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunSchedule {
    /// The name of the schedule.
    pub name: String,
}

impl ApiOperation for RunSchedule {
    const SPEC: Spec = Spec::post("run_schedule", "schedule/run", Run).in_caller();
    type Response = ScheduleRunView;

    async fn run(self, cx: &Context) -> Result<ScheduleRunView, ApiError> {
        Ok(ScheduleRunView::from(&cx.batches().schedules().run(&self.name).await?))
    }
}

/// Skip a schedule's ticks until it is resumed. Unfinished runs continue.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseSchedule {
    /// The name of the schedule.
    pub name: String,
}

impl ApiOperation for PauseSchedule {
    const SPEC: Spec = Spec::post("pause_schedule", "schedule/pause", Run).in_caller();
    type Response = ScheduleView;

    async fn run(self, cx: &Context) -> Result<ScheduleView, ApiError> {
        Ok(ScheduleView::from(&cx.batches().schedules().pause(&self.name).await?))
    }
}

/// Resume a paused schedule, and acknowledge its failed and missed runs.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeSchedule {
    /// The name of the schedule.
    pub name: String,
}

impl ApiOperation for ResumeSchedule {
    const SPEC: Spec = Spec::post("resume_schedule", "schedule/resume", Run).in_caller();
    type Response = ScheduleView;

    async fn run(self, cx: &Context) -> Result<ScheduleView, ApiError> {
        Ok(ScheduleView::from(&cx.batches().schedules().resume(&self.name).await?))
    }
}

/// Remove a schedule and its history. The batches of its runs are kept.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveSchedule {
    /// The name of the schedule.
    pub name: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedSchedule {
    pub name: String,
    pub removed: bool,
}

impl ApiOperation for RemoveSchedule {
    const SPEC: Spec = Spec::new("remove_schedule", Method::Delete, "schedule", Run).in_caller();
    type Response = RemovedSchedule;

    async fn run(self, cx: &Context) -> Result<RemovedSchedule, ApiError> {
        // The removal succeeds for any name, so that it can be repeated. A mistyped name must still be reported.
        let schedules = cx.batches().schedules();
        let runs = schedules.describe(&self.name).await?.runs;
        schedules.remove(&self.name).await?;
        for batch in
            runs.into_iter().filter(|run| run.outcome == RunOutcome::Running).filter_map(|run| run.batch)
        {
            cx.warn(format!("run {batch} continues; stop it with `phalanx batch cancel {batch}`"));
        }
        Ok(RemovedSchedule { name: self.name, removed: true })
    }
}
