//! Operations on schedules.
//!
//! Like those on [batches](super::batches), they run in the caller, and the node authorizes and audits each request.

mod lost_files;
mod views;

use std::time::{Duration, UNIX_EPOCH};

use phalanx::OperatorRole::Run;
use phalanx::{BatchErrorKind, RunOutcome};
use phalanx_commands::form::BatchForm;
use phalanx_commands::server::apply_schedule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::lost_files::ListSchedulesWithLostFiles;
pub use self::views::{ScheduleProblemView, ScheduleRunView, ScheduleTotalsView, ScheduleView};
use super::batches::{BatchDefinition, BatchView, definition};
use super::{ApiOperation, Context, Entry, Method, Notice, Spec};
use crate::client::milliseconds;
use crate::forms::ApiError;

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListSchedules>(),
    Entry::of::<DescribeSchedule>(),
    Entry::of::<ShowSchedule>(),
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

/// Get the definition of a schedule as a batch file.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowSchedule {
    /// The name of the schedule.
    pub name: String,
}

impl ApiOperation for ShowSchedule {
    const SPEC: Spec = Spec::new("show_schedule", Method::Get, "schedule/file", Run).in_caller();
    type Response = BatchDefinition;

    async fn run(self, cx: &Context) -> Result<BatchDefinition, ApiError> {
        let template = cx.batches().schedules().describe(&self.name).await?.template;
        definition(cx, &self.name, &cx.batches().status(template, Duration::ZERO).await?).await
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
    /// The past tick that the run stands for, such as 2027-01-31T02:30:00+01:00. Defaults to the current time.
    pub tick: Option<String>,
}

/// Parses an RFC 3339 time, and returns it in Unix milliseconds.
fn parse_tick(text: &str) -> Option<u64> {
    let unix_ms = |utc: &str| {
        let since = humantime::parse_rfc3339(utc).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(milliseconds(since))
    };
    if text.ends_with('Z') {
        return unix_ms(text);
    }

    // A `+` that is not escaped in a query arrives as a space.
    let (local, offset) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let (sign, offset) = offset.split_at_checked(1)?;
    let local_ms = unix_ms(&format!("{local}Z"))?;
    let offset_ms = unix_ms(&format!("1970-01-01T{offset}:00Z"))?;
    match sign {
        "+" | " " => local_ms.checked_sub(offset_ms),
        "-" => local_ms.checked_add(offset_ms),
        _ => None,
    }
}

impl ApiOperation for RunSchedule {
    const SPEC: Spec = Spec::post("run_schedule", "schedule/run", Run).in_caller();
    type Response = ScheduleRunView;

    async fn run(self, cx: &Context) -> Result<ScheduleRunView, ApiError> {
        let schedules = cx.batches().schedules();
        let Some(tick) = &self.tick else {
            return Ok(ScheduleRunView::from(&schedules.run(&self.name).await?));
        };

        let advice = "write a time with its offset, such as 2027-01-31T02:30:00+01:00";
        let tick_ms =
            parse_tick(tick.trim()).ok_or_else(|| ApiError::usage(format!("tick {tick:.64?}: {advice}")))?;
        Ok(ScheduleRunView::from(&schedules.run_tick(&self.name, tick_ms).await?))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tick_is_read_with_any_offset() {
        for text in ["1970-01-02T00:00:00Z", "1970-01-02T05:30:00+05:30", "1970-01-01T16:00:00-08:00"] {
            assert_eq!(parse_tick(text), Some(86_400_000), "{text}");
        }
        for text in ["", "yesterday", "1970-01-02", "1970-01-02T00:00:00", "1970-01-02T00:00:00é0:00"] {
            assert_eq!(parse_tick(text), None, "{text}");
        }
    }
}
