//! Operations on jobs.

mod changes;
mod file;
mod history;
mod stability;
mod views;
mod wait;

use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{CallOptions, InstanceName, JobChangeError, JobName, JobSpec, Jobs, UpdateState};
use phalanx_base::sorted::SortedMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::changes::WriteJob;
pub use self::changes::{ApplyJob, JobVersion, RemoveJob, RestartJob, ScaleJob, StartJob, StopJob};
pub use self::file::{
    DiffJob, FILE_BYTES_MAX, JobDiff, JobEffect, ShowJob, parse_job_file, parse_job_file_with,
};
pub use self::history::{GetJobHistory, JobHistoryEntry, RollBackJob};
pub use self::views::{
    HealthCheckView, JobCount, JobDescription, JobInstance, JobOwnership, JobSummary, RunTimes,
};
pub use self::wait::{JobGoal, WaitForJob};
use super::{ApiOperation, Context, Entry, Notice, Spec, Text};
use crate::forms::{ApiError, reason, reasons};
use crate::{Calls, JobDetails, JobLine};
pub use phalanx_commands::text::toml_table;

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListJobs>(),
    Entry::of::<DescribeJob>(),
    Entry::of::<GetJobUpdate>(),
    Entry::of::<ShowJob>(),
    Entry::of::<GetJobHistory>(),
    Entry::of::<DiffJob>(),
    Entry::of::<ApplyJob>(),
    Entry::of::<ScaleJob>(),
    Entry::of::<StopJob>(),
    Entry::of::<StartJob>(),
    Entry::of::<RestartJob>(),
    Entry::of::<RollBackJob>(),
    Entry::of::<RemoveJob>(),
];

/// The maximum number of a job's tasks whose run time is queried. A person is unlikely to read more rows.
const QUERIES_MAX: usize = 64;

/// The timeout for querying one worker, so that an unreachable one does not delay the result.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

fn not_found(name: &JobName) -> ApiError {
    JobChangeError::NotFound(name.clone()).into()
}

/// The reason for the status `unknown` in a stale read.
const STALE_REASON: &str = "this control node has no quorum, so it does not know which tasks are running";

/// Brings the node's copy of the records up to date, or else marks the response as stale and returns true. An
/// operation whose result depends on that calls this, and opts out of the dispatch's refresh.
async fn refresh_or_mark_stale(cx: &Context) -> bool {
    let Ok(control) = cx.control() else { return false };
    let is_stale = !control.records().refresh().await;
    if is_stale {
        cx.notify(Notice::Stale);
    }
    is_stale
}

/// Returns whether a job's status describes running tasks, which a stale copy cannot know.
fn depends_on_tasks(status: &str) -> bool {
    !matches!(status, "complete" | "failed" | "stopped" | "removing")
}

/// Returns whether two specs differ at most in their versions and ownership.
fn is_same_definition(a: &JobSpec, b: &JobSpec) -> bool {
    *a == JobSpec { version: a.version, task_version: a.task_version, ..b.clone() }.with_ownership_of(a)
}

/// Checks the condition `if_version`, in which 0 stands for a job that does not exist.
fn check_version(name: &JobName, current: Option<&JobSpec>, expected: Option<u64>) -> Result<(), ApiError> {
    let problem = match (current.map_or(0, |spec| spec.version), expected) {
        (_, None) => return Ok(()),
        (version, Some(expected)) if version == expected => return Ok(()),
        (0, Some(expected)) => format!("does not exist, but version {expected} was expected"),
        (version, Some(0)) => format!("already exists, at version {version}"),
        (version, Some(expected)) => {
            format!("is at version {version}, not {expected}; see `phalanx job history {name}`")
        }
    };
    Err(ApiError::failed(format!("nothing was changed: job {name} {problem}")))
}

/// List the jobs of the cluster, sorted by name.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListJobs {
    /// Only jobs in this state, such as placed.
    pub status: Option<String>,
    /// Only jobs of this job class, such as process/1.
    pub class: Option<String>,
    /// The pagination cursor: only jobs that sort after this name.
    pub after: Option<Text<JobName>>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
    /// Answer from the node's own copy at once, without asking the leader for later changes.
    #[serde(default)]
    pub stale: bool,
}

impl ApiOperation for ListJobs {
    const SPEC: Spec = Spec::get("list_jobs", "jobs");
    type Response = Vec<JobSummary>;

    fn uses_records(&self) -> bool {
        false
    }

    async fn run(self, cx: &Context) -> Result<Vec<JobSummary>, ApiError> {
        let is_stale = !self.stale && refresh_or_mark_stale(cx).await;
        let mut jobs = cx.jobs().await?;
        let is_unknown = |job: &JobLine| is_stale && depends_on_tasks(&job.status);
        jobs.iter_mut().filter(|job| is_unknown(job)).for_each(|job| job.status = "unknown".to_owned());
        jobs.retain(|job| {
            self.status.as_ref().is_none_or(|status| *status == job.status)
                && self.class.as_ref().is_none_or(|class| *class == job.class)
        });
        let (total, limit) = (Some(jobs.len()), self.limit.unwrap_or(usize::MAX));
        jobs.retain(|job| self.after.as_deref().is_none_or(|after| job.name > *after));
        let has_more = jobs.len() > limit;
        jobs.truncate(limit);
        let next = jobs.last().filter(|_| has_more).map(|last| last.name.to_string());
        cx.notify(Notice::Page { total, next });
        let (unknown, known): (Vec<&JobLine>, Vec<&JobLine>) = jobs.iter().partition(|job| is_unknown(job));
        let mut waits = reasons(cx, known).await?;
        waits.extend(unknown.into_iter().map(|job| (job.name.clone(), STALE_REASON.to_owned())));
        let spec = |name: &JobName| cx.control().ok()?.jobs().current_spec(name);
        let summary = |job: &JobLine| JobSummary {
            ownership: spec(&job.name).as_ref().map(Into::into).unwrap_or_default(),
            ..JobSummary::new(job, waits.remove(&job.name))
        };
        Ok(jobs.iter().map(summary).collect())
    }
}

/// Get a job's spec, status and instances.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeJob {
    /// The name of the job.
    pub name: Text<JobName>,
}

impl ApiOperation for DescribeJob {
    const SPEC: Spec = Spec::get("describe_job", "job");
    type Response = JobDescription;

    fn uses_records(&self) -> bool {
        false
    }

    async fn run(self, cx: &Context) -> Result<JobDescription, ApiError> {
        let is_stale = refresh_or_mark_stale(cx).await;
        let mut details = cx.job(self.name.0).await?;
        let waits = if is_stale && depends_on_tasks(&details.status) {
            details.status = "unknown".to_owned();
            Some(STALE_REASON.to_owned())
        } else {
            reason(cx, &details).await?
        };
        if details.instances.iter().any(|record| !record.ended.is_empty()) {
            cx.warn_if_output_hidden(&details.spec.class.name);
        }
        let states = task_states(&cx.calls().await?, &details).await;
        let run_times = states.iter().map(|(name, (running_ms, _))| (name.clone(), *running_ms)).collect();
        let mut description = JobDescription::new(&details, &run_times, waits);
        for (view, record) in description.instances.iter_mut().zip(&details.instances) {
            view.healthy = states.get(&record.instance).and_then(|(_, healthy)| *healthy);
        }
        Ok(description)
    }
}

/// Queries the workers for the run times and the health of the live instances. Omits an instance whose worker does
/// not respond.
async fn task_states(calls: &Calls, job: &JobDetails) -> SortedMap<InstanceName, (u64, Option<bool>)> {
    let live = job.instances.iter().filter(|record| record.state.is_live());
    let queries = live.take(QUERIES_MAX).map(|record| async {
        let (place, task) = record.place.as_ref().zip(Jobs::task(record))?;
        let options = CallOptions { deadline: QUERY_TIMEOUT, ..CallOptions::default() };
        let worker = calls.worker(&place.node).with(options);
        let details = worker.task_details(&task).await.ok()??;
        let healthy = match job.spec.requirements.is_checked() {
            true => worker.task_health(&task).await.ok().flatten(),
            false => None,
        };
        Some((record.instance.clone(), (details.running_ms, healthy)))
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Get the state of a job's rolling update.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetJobUpdate {
    /// The name of the job.
    pub name: Text<JobName>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobUpdate {
    /// Whether an update has started and not completed. That includes a paused one.
    pub in_progress: bool,
    /// Why the update is paused, if it is.
    pub pause_reason: Option<String>,
}

impl ApiOperation for GetJobUpdate {
    const SPEC: Spec = Spec::get("get_job_update", "job/update");
    type Response = JobUpdate;

    async fn run(self, cx: &Context) -> Result<JobUpdate, ApiError> {
        let jobs = cx.control()?.jobs();
        let job = jobs.job(&self.name).await.ok_or_else(|| not_found(&self.name))?;
        Ok(match jobs.update_state(&job).await {
            Some(UpdateState::Paused { reason }) => {
                JobUpdate { in_progress: true, pause_reason: Some(reason) }
            }
            state => JobUpdate { in_progress: state.is_some(), pause_reason: None },
        })
    }
}

#[cfg(all(test, feature = "process"))]
mod tests;
