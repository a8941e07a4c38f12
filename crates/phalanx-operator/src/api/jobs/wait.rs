//! Polls a job until it is running, has ended, or has been removed, and reports its progress.

use std::time::Duration;

use futures_util::future::ready;
use futures_util::{StreamExt, stream};
use phalanx::{
    CallOptions, Count, InstanceRecord, InstanceState, JobName, JobSpec, JobState, Jobs, NodeId, RestartWhen,
};
use phalanx_base::sorted::{SortedMap, SortedSet};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::history::GetJobHistory;
use super::stability::{Sample, Stability};
use crate::JobDetails;
use crate::api::{ApiOperation, Context, Notice, Spec, Text};
use crate::compat::revert_cause;
use crate::forms::{
    ASKED_AT_ONCE_MAX, ApiError, TimeSpan, has_health_check, instance_name, pause_reason, reason,
};

/// Interval between polls of a job.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for a task health query, so that a lost worker does not delay the others.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Wait until a job reaches a goal. Fails as soon as it cannot.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitForJob {
    pub name: Text<JobName>,
    #[serde(skip)]
    pub goal: JobGoal,
    pub timeout: Option<Text<TimeSpan>>,
}

#[derive(Debug, Default)]
pub enum JobGoal {
    /// The job runs as this spec says, and is healthy.
    Settled(Box<JobSpec>),
    /// Every instance has succeeded.
    #[default]
    Ended,
    /// The removed job has disappeared.
    Gone,
}

impl ApiOperation for WaitForJob {
    const SPEC: Spec = Spec::get("wait_for_job", "job/wait").in_caller();
    type Response = ();

    async fn run(self, cx: &Context) -> Result<(), ApiError> {
        let limit = self.timeout.map_or(Duration::MAX, |limit| **limit);
        match self.goal {
            JobGoal::Settled(applied) => until_applied(cx, &applied, limit).await,
            JobGoal::Ended => until_ended(cx, &self.name, limit).await,
            JobGoal::Gone => until_gone(cx, &self.name, limit).await,
        }
    }
}

/// Like [`until_settled`], but follows an automatic revert, which is a failure.
async fn until_applied(cx: &Context, applied: &JobSpec, limit: Duration) -> Result<(), ApiError> {
    let (name, started) = (&applied.name, Instant::now());
    let settled = until_settled(cx, applied, limit).await;
    if settled.is_ok() || !applied.requirements.auto_reverts() {
        return settled;
    }
    let Ok(current) = cx.job(name.clone()).await.map(|details| details.spec) else { return settled };
    let history = cx.invoke(GetJobHistory { name: Text(name.clone()) }).await.unwrap_or_default();
    let entry =
        history.into_iter().find(|it| it.version == current.version && !is_same_task(applied, &current));
    let Some(why) = entry.and_then(|entry| entry.revert_reason) else { return settled };
    let outcome = match until_settled(cx, &current, limit.saturating_sub(started.elapsed())).await {
        Ok(()) => "is running".to_owned(),
        Err(_) => format!("is not running yet: see `phalanx job describe {name}`"),
    };
    let (why, version) = (revert_cause(&why), current.version);
    Err(ApiError::failed(format!("the update of {name} was reverted: {why}; version {version} {outcome}")))
}

/// Summarizes a job's instances by state, such as "2 running, 1 pending".
fn state_counts(details: &JobDetails) -> String {
    let mut counts: SortedMap<InstanceState, usize> = SortedMap::new();
    details.instances.iter().for_each(|record| *counts.entry(record.state).or_default() += 1);
    let counts: Vec<String> = counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
    if counts.is_empty() { "no instances".to_owned() } else { counts.join(", ") }
}

/// Returns whether no update is in progress, and every instance is running the current task version or has
/// succeeded with it.
fn is_settled(details: &JobDetails) -> bool {
    let spec = &details.spec;
    let is_done = |record: &&InstanceRecord| {
        record.state == InstanceState::Running && record.task_version == spec.task_version
            || record.has_succeeded(spec)
    };
    let wanted = || details.instances.iter().filter(|record| record.is_wanted(spec));
    let done = wanted().filter(is_done).count();
    let live = details.instances.iter().filter(|record| record.state.is_live()).count();
    match spec.count {
        _ if spec.stopped => live == 0,
        _ if matches!(details.status.as_str(), "updating" | "paused" | "unknown") => false,
        // The instance list is truncated, but the status that the node reports covers all instances.
        _ if details.more > 0 => matches!(details.status.as_str(), "placed" | "complete"),
        Count::Exactly(count) => done == count as usize && live <= count as usize,
        Count::PerNode => done > 0 && done == wanted().count(),
    }
}

/// Returns the running attempts of the instances that have not already succeeded.
fn running(details: &JobDetails) -> impl Iterator<Item = &InstanceRecord> {
    let records = details.instances.iter();
    records.filter(|record| record.state == InstanceState::Running && !record.has_succeeded(&details.spec))
}

/// Returns how long the newest task has run. A task whose worker does not respond counts as just started.
async fn shortest_run_time(cx: &Context, details: &JobDetails) -> Duration {
    let Ok(calls) = cx.calls().await else { return Duration::ZERO };
    let queries = running(details).map(|record| async {
        let (place, task) = record.place.as_ref().zip(Jobs::task(record))?;
        let options = CallOptions { deadline: HEALTH_TIMEOUT, ..CallOptions::default() };
        Some(calls.worker(&place.node).with(options).task_details(&task).await.ok()??.running_ms)
    });
    let times: SortedSet<_> =
        stream::iter(Vec::from_iter(queries)).buffer_unordered(ASKED_AT_ONCE_MAX).collect().await;
    Duration::from_millis(times.first().copied().flatten().unwrap_or(0))
}

fn sample(details: &JobDetails, unhealthy: usize) -> Sample {
    let is_ready = unhealthy == 0 && is_settled(details);
    Sample {
        ready: is_ready.then(|| running(details).map(InstanceRecord::tag).collect()),
        fails_check: unhealthy > 0,
        failures: details.instances.iter().map(|record| u64::from(record.failures)).sum(),
        healthy_after: details.spec.update.healthy_after,
    }
}

/// Counts the running tasks that have not passed their health check. Returns 0 if the job has no health
/// check.
async fn count_unhealthy(cx: &Context, details: &JobDetails) -> Result<usize, ApiError> {
    if !details.spec.requirements.is_checked() {
        return Ok(0);
    }
    let calls = cx.calls().await?;
    let running = details.instances.iter().filter(|record| record.state == InstanceState::Running);
    let queries = running.map(|record| async {
        let Some((place, task)) = record.place.as_ref().zip(Jobs::task(record)) else { return false };
        let options = CallOptions { deadline: HEALTH_TIMEOUT, ..CallOptions::default() };
        calls.worker(&place.node).with(options).task_health(&task).await == Ok(Some(true))
    });
    let responses = stream::iter(Vec::from_iter(queries)).buffer_unordered(ASKED_AT_ONCE_MAX);
    Ok(responses.filter(|is_healthy| ready(!is_healthy)).count().await)
}

/// Checks whether another command has removed, stopped, started or replaced the job since the spec `applied`
/// was submitted. If so, returns a description of that change.
fn superseded(applied: &JobSpec, details: &JobDetails) -> Option<&'static str> {
    let spec = &details.spec;
    match (applied.stopped, spec.stopped) {
        _ if details.status == "removing" => Some("removed"),
        (false, true) => Some("stopped"),
        (true, false) => Some("started"),
        (false, false) if !is_same_task(applied, spec) => Some("changed to run a different task"),
        _ => None,
    }
}

fn is_same_task(one: &JobSpec, other: &JobSpec) -> bool {
    (&one.class, &one.body, one.requirements.needed())
        == (&other.class, &other.body, other.requirements.needed())
}

/// Returns an instance that has failed and will not restart, if there is one.
fn failed_instance(details: &JobDetails) -> Option<&InstanceRecord> {
    let spec = &details.spec;
    details.instances.iter().find(|record| !spec.stopped && record.is_wanted(spec) && record.has_failed(spec))
}

/// Polls a job until it has run as `applied` specifies for `healthy-after`, or until `limit` if that comes
/// first. Fails if another change supersedes that spec.
async fn until_settled(cx: &Context, applied: &JobSpec, limit: Duration) -> Result<(), ApiError> {
    let name = &applied.name;
    let (mut last_report, mut stability) = (String::new(), Stability::default());
    let watching = async {
        loop {
            let details = cx.job(name.clone()).await?;
            if let Some(change) = superseded(applied, &details) {
                return Err(ApiError::failed(format!(
                    "job {name} was {change} by another command while this one was waiting"
                )));
            }
            let unhealthy = if is_settled(&details) { count_unhealthy(cx, &details).await? } else { 0 };
            let cause = match unhealthy {
                0 => reason(cx, &details).await?,
                unhealthy => Some(format!(
                    "waiting for the {} of {unhealthy} {}",
                    if has_health_check(&details.spec) { "health check" } else { "download" },
                    if unhealthy == 1 { "task" } else { "tasks" }
                )),
            };
            let pause = pause_reason(cx, &details).await?;
            let reverts = |why| details.spec.requirements.auto_reverts() && phalanx::is_reverting(why);
            // A pause that has ended since the poll is no verdict either.
            let is_reverting = details.status == "paused" && pause.as_deref().is_none_or(reverts);
            if let Some(cause) = cause.as_ref().filter(|_| pause.is_some() && !is_reverting) {
                return Err(ApiError::failed(format!(
                    "{name}: {cause}; apply a corrected job file, or run `phalanx job rollback {name}`"
                )));
            }
            let sample = sample(&details, unhealthy);
            let (is_ready, period) =
                (sample.ready.is_some(), humantime::format_duration(sample.healthy_after));
            let is_stable = stability.record(sample, shortest_run_time(cx, &details)).await;
            let is_early = stability.is_too_early();
            let cause = cause.or_else(|| is_early.then(|| format!("waiting until healthy for {period}")));
            report(cx, &details, cause.as_deref(), is_ready && !is_early, &mut last_report);
            if is_stable {
                return Ok(());
            }
            if let Some(record) = failed_instance(&details).filter(|_| !is_reverting) {
                let cause = record.end().map(|end| end.reason.clone()).unwrap_or_default();
                let attempt =
                    format!("{} attempt {}", instance_name(name, &record.instance), record.attempt.0);
                return Err(ApiError::failed(format!("{attempt} failed and will not restart: {cause}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    match timeout(limit, watching).await {
        Ok(ended) => ended,
        Err(_) if stability.is_healthy_so_far() => {
            cx.warn(format!("{name} is healthy so far, but --wait ended before its healthy-after period"));
            Ok(())
        }
        Err(_) => Err(timed_out(name, &last_report, limit)),
    }
}

/// Polls a job until all of its instances have ended. Fails unless all have succeeded.
async fn until_ended(cx: &Context, name: &JobName, limit: Duration) -> Result<(), ApiError> {
    let mut last_report = String::new();
    let watching = async {
        let mut details = cx.job(name.clone()).await?;
        loop {
            let spec = &details.spec;
            if spec.restart.when == RestartWhen::Always {
                let message = format!(
                    "job {name} always restarts, so it never ends: use `phalanx job apply --wait` \
                     instead"
                );
                return Err(ApiError::usage(message));
            }
            // The status `paused` or `updating` can hide that the instances have ended.
            let is_listed = details.more == 0 && details.status != "removing";
            let computed = is_listed.then(|| JobState::of(spec, &details.instances, None));
            let state = computed.map_or(details.status.as_str(), |state| state.as_str());
            let is_complete = state == "complete" || spec.count == Count::Exactly(0) && state == "placed";
            let cause = reason(cx, &details).await?;
            report(cx, &details, cause.as_deref(), is_complete, &mut last_report);
            let problem = match state {
                _ if is_complete => return Ok(()),
                "failed" => Some(format!("has failed: see `phalanx job logs {name}`")),
                "stopping" | "stopped" => Some("was stopped".to_owned()),
                "removing" => Some("was removed".to_owned()),
                _ => None,
            };
            if let Some(problem) = problem {
                return Err(ApiError::failed(format!("job {name} {problem}")));
            }
            sleep(POLL_INTERVAL).await;
            details = cx
                .find_job(name)
                .await?
                .ok_or_else(|| ApiError::failed(format!("job {name} was removed")))?;
        }
    };
    timeout(limit, watching).await.unwrap_or_else(|_| Err(timed_out(name, &last_report, limit)))
}

fn timed_out(name: &JobName, progress: &str, limit: Duration) -> ApiError {
    let progress = if progress.is_empty() { "the job's state has not been read yet" } else { progress };
    let limit = humantime::format_duration(limit);
    ApiError::failed(format!(
        "{progress}; timed out after {limit}, but the cluster keeps working on the job: see `phalanx \
         job describe {name}`"
    ))
}

/// Polls a removed job until it has disappeared from the cluster.
async fn until_gone(cx: &Context, name: &JobName, limit: Duration) -> Result<(), ApiError> {
    let mut blocker = String::new();
    let watching = async {
        while let Some(details) = cx.find_job(name).await? {
            blocker = removal_blocker(&details);
            sleep(POLL_INTERVAL).await;
        }
        if blocker.is_empty() {
            // A lost job has no record, so only the workers know of its tasks.
            blocker = "its tasks may still be running".to_owned();
            let mut workers: Vec<_> = cx.nodes().await?.nodes.into_iter().map(|node| node.node).collect();
            workers = with_tasks(cx, name, workers, false).await?;
            while let Some(worker) = workers.first()
                && cx.find_job(name).await?.is_none()
            {
                blocker = format!("one of its tasks may still be running on {worker}");
                sleep(POLL_INTERVAL).await;
                workers = with_tasks(cx, name, workers, true).await?;
            }
        }
        Ok(())
    };
    timeout(limit, watching).await.unwrap_or_else(|_| Err(ApiError::failed(format!("{name}: {blocker}"))))
}

/// Returns those of `workers` that run a task of a job. One that does not respond counts if it `had_tasks`.
async fn with_tasks(
    cx: &Context,
    job: &JobName,
    workers: Vec<NodeId>,
    had_tasks: bool,
) -> Result<Vec<NodeId>, ApiError> {
    let calls = &cx.calls().await?;
    let queries = stream::iter(workers).map(|node| async move {
        let options = CallOptions { deadline: HEALTH_TIMEOUT, ..CallOptions::default() };
        let has_tasks = calls.worker(&node).with(options).tasks().await.map_or(had_tasks, |tasks| {
            let mut instances = tasks.into_iter().filter_map(|task| task.instance);
            instances.any(|it| it.job() == job.as_str() && Jobs::is_supervised(&it, &node))
        });
        has_tasks.then_some(node)
    });
    Ok(queries.buffer_unordered(ASKED_AT_ONCE_MAX).filter_map(ready).collect().await)
}

/// Explains why a removed job has not disappeared yet.
fn removal_blocker(details: &JobDetails) -> String {
    let ended = details.instances.iter().flat_map(|record| &record.ended).filter(|ended| ended.may_run);
    match ended.filter_map(|ended| ended.node.as_ref()).next() {
        Some(node) => format!(
            "one of its tasks may still be running on the lost worker {node}: bring the worker back, or \
             run `phalanx node forget {node}` if it will not return"
        ),
        None => format!("its tasks are still stopping: {}", state_counts(details)),
    }
}

/// Reports the job's progress, unless it is the same as `last_report`.
fn report(
    cx: &Context,
    details: &JobDetails,
    wait_reason: Option<&str>,
    is_done: bool,
    last_report: &mut String,
) {
    let updating = (details.status == "updating").then_some("the update is in progress");
    let cause = wait_reason.or(updating).map_or_else(String::new, |cause| format!("; {cause}"));
    let message = format!("{}: {}{cause}", details.spec.name, state_counts(details));
    if std::mem::replace(last_report, message.clone()) != message {
        let running =
            details.instances.iter().filter(|record| record.state == InstanceState::Running).count();
        let (name, status) = (details.spec.name.as_str(), &details.status);
        let json = json!({"name": name, "status": status, "running": running, "waits": wait_reason});
        cx.notify(Notice::Progress { json, lines: vec![message], is_last: is_done });
    }
}
