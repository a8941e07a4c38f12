//! Polls a job until it is running, has ended, or has been removed, and reports its progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::ready;
use futures_util::{StreamExt, stream};
use phalanx::{
    CallOptions, Count, InstanceRecord, InstanceState, JobName, JobSpec, JobState, Jobs, RestartWhen,
};
use phalanx_operator::forms::{ASKED_AT_ONCE_MAX, has_health_check, reason};
use phalanx_operator::{AskError, Client, FailureKind, JobDetails};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::stability::{Sample, Stability};
use crate::exit::{Exit, Failure};
use crate::output::{Format, errors, print_json_line};

/// Interval between polls of a job.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for a task health query, so that a lost worker does not delay the others.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Summarizes a job's instances by state, such as "2 running, 1 pending".
fn state_counts(details: &JobDetails) -> String {
    let mut counts: BTreeMap<InstanceState, usize> = BTreeMap::new();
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
async fn shortest_run_time(client: &Client, details: &JobDetails) -> Duration {
    let Ok(calls) = client.calls().await else { return Duration::ZERO };
    let queries = running(details).map(|record| async {
        let (place, task) = record.place.as_ref().zip(Jobs::task(record))?;
        let options = CallOptions { deadline: HEALTH_TIMEOUT, ..CallOptions::default() };
        Some(calls.worker(&place.node).with(options).task_details(&task).await.ok()??.running_ms)
    });
    let times: BTreeSet<_> = stream::iter(queries).buffer_unordered(ASKED_AT_ONCE_MAX).collect().await;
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
async fn count_unhealthy(client: &Client, details: &JobDetails) -> Result<usize, Failure> {
    if !details.spec.requirements.is_checked() {
        return Ok(0);
    }
    let calls = client.calls().await?;
    let running = details.instances.iter().filter(|record| record.state == InstanceState::Running);
    let queries = running.map(|record| async {
        let Some((place, task)) = record.place.as_ref().zip(Jobs::task(record)) else { return false };
        let options = CallOptions { deadline: HEALTH_TIMEOUT, ..CallOptions::default() };
        calls.worker(&place.node).with(options).task_health(&task).await == Ok(Some(true))
    });
    let responses = stream::iter(queries).buffer_unordered(ASKED_AT_ONCE_MAX);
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

pub(super) fn is_same_task(one: &JobSpec, other: &JobSpec) -> bool {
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
pub(super) async fn until_settled(
    client: &mut Client,
    applied: &JobSpec,
    limit: Duration,
    format: Format,
) -> Result<(), Failure> {
    let name = &applied.name;
    let (mut last_report, mut stability) = (String::new(), Stability::default());
    let watching = async {
        loop {
            let details = client.job(name.clone()).await?;
            if let Some(change) = superseded(applied, &details) {
                return Err(Failure::failed(format!(
                    "job {name} was {change} by another command while this one was waiting"
                )));
            }
            let unhealthy = if is_settled(&details) { count_unhealthy(client, &details).await? } else { 0 };
            let cause = match unhealthy {
                0 => reason(client, &details).await?,
                unhealthy => Some(format!(
                    "waiting for the {} of {}",
                    if has_health_check(&details.spec) { "health check" } else { "download" },
                    crate::output::plural(unhealthy, "task")
                )),
            };
            let is_reverting = cause.as_ref().is_some_and(|cause| cause.contains("reverting to version"));
            if let Some(cause) = cause.as_ref().filter(|_| details.status == "paused" && !is_reverting) {
                return Err(Failure::failed(format!(
                    "{name}: {cause}; apply a corrected job file, or run `phalanx job rollback {name}`"
                )));
            }
            let sample = sample(&details, unhealthy);
            let (is_ready, period) =
                (sample.ready.is_some(), humantime::format_duration(sample.healthy_after));
            let is_stable = stability.record(sample, shortest_run_time(client, &details)).await;
            let is_early = stability.is_too_early();
            let cause = cause.or_else(|| is_early.then(|| format!("waiting until healthy for {period}")));
            report(format, &details, cause.as_deref(), is_ready && !is_early, &mut last_report)?;
            if is_stable {
                return Ok(());
            }
            if let Some(record) = failed_instance(&details).filter(|_| !is_reverting) {
                let cause = record.end().map(|end| end.reason.clone()).unwrap_or_default();
                let attempt = crate::output::attempt_name(record.tag());
                return Err(Failure::failed(format!("{attempt} failed and will not restart: {cause}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    match timeout(limit, watching).await {
        Ok(ended) => ended,
        Err(_) if stability.is_healthy_so_far() => {
            errln!("{name} is healthy so far, but --wait ended before its healthy-after period");
            Ok(())
        }
        Err(_) => Err(timed_out(name, &last_report, limit)),
    }
}

/// Polls a job until all of its instances have ended. Fails unless all have succeeded.
pub(super) async fn until_ended(
    client: &mut Client,
    name: &JobName,
    limit: Option<Duration>,
    format: Format,
) -> Result<(), Failure> {
    let mut last_report = String::new();
    let watching = async {
        let mut details = client.job(name.clone()).await?;
        loop {
            let spec = &details.spec;
            if spec.restart.when == RestartWhen::Always {
                let message = format!(
                    "job {name} always restarts, so it never ends: use `phalanx job apply --wait` \
                     instead"
                );
                return Err(Failure::new(Exit::Usage, message));
            }
            // Compute the state locally: a node older than 0.1.13 never reports `failed`, and counts the
            // results of earlier task versions.
            let is_listed = details.more == 0 && details.status != "removing";
            let computed = is_listed.then(|| JobState::of(spec, &details.instances, None));
            let state = computed.map_or(details.status.as_str(), |state| state.as_str());
            let is_complete = state == "complete" || spec.count == Count::Exactly(0) && state == "placed";
            let cause = reason(client, &details).await?;
            report(format, &details, cause.as_deref(), is_complete, &mut last_report)?;
            let problem = match state {
                _ if is_complete => return Ok(()),
                "failed" => Some(format!("has failed: see `phalanx job logs {name}`")),
                "stopping" | "stopped" => Some("was stopped".to_owned()),
                "removing" => Some("was removed".to_owned()),
                _ => None,
            };
            if let Some(problem) = problem {
                return Err(Failure::failed(format!("job {name} {problem}")));
            }
            sleep(POLL_INTERVAL).await;
            details = match client.job(name.clone()).await {
                Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => {
                    return Err(Failure::failed(format!("job {name} was removed")));
                }
                details => details?,
            };
        }
    };
    let Some(limit) = limit else { return watching.await };
    timeout(limit, watching).await.unwrap_or_else(|_| Err(timed_out(name, &last_report, limit)))
}

fn timed_out(name: &JobName, progress: &str, limit: Duration) -> Failure {
    let limit = humantime::format_duration(limit);
    Failure::failed(format!(
        "{progress}; timed out after {limit}, but the cluster keeps working on the job: see `phalanx \
         job describe {name}`"
    ))
}

/// Polls a removed job until it has disappeared from the cluster.
pub(super) async fn until_gone(client: &mut Client, name: &JobName, limit: Duration) -> Result<(), Failure> {
    let mut blocker = String::new();
    let watching = async {
        loop {
            match client.job(name.clone()).await {
                Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => return Ok(()),
                result => blocker = removal_blocker(&result?),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    match timeout(limit, watching).await {
        Ok(ended) => ended,
        Err(_) => Err(Failure::failed(format!("{name}: {blocker}"))),
    }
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
    format: Format,
    details: &JobDetails,
    wait_reason: Option<&str>,
    is_done: bool,
    last_report: &mut String,
) -> Result<(), Failure> {
    let updating = (details.status == "updating").then_some("the update is in progress");
    let cause = wait_reason.or(updating).map_or_else(String::new, |cause| format!("; {cause}"));
    let message = format!("{}: {}{cause}", details.spec.name, state_counts(details));
    if *last_report == message {
        return Ok(());
    }
    *last_report = message;
    match format {
        Format::Json => {
            let running = details.instances.iter().filter(|record| record.state == InstanceState::Running);
            let view = json!({"name": details.spec.name.as_str(), "status": details.status, "running": running.count(), "waits": wait_reason});
            print_json_line(&view)
        }
        Format::Table => {
            errors::print_progress(last_report, is_done);
            Ok(())
        }
    }
}
