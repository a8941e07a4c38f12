//! Polls a job until it is running, has ended, or is gone, and reports its progress.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::ready;
use futures_util::{StreamExt, stream};
use phalanx::{
    CallOptions, Count, InstanceRecord, InstanceState, JobName, JobSpec, JobState, Jobs, RestartWhen, Tag,
};
use phalanx_operator::forms::{ASKED_AT_ONCE_MAX, reason};
use phalanx_operator::{AskError, Client, FailureKind, JobDetails};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::exit::{Exit, Failure};
use crate::output::{Format, errors, print_json_line};

/// How often a job is looked at.
const PAUSE: Duration = Duration::from_millis(500);

/// How long a worker has to say how a task is: one that is lost does not hold up the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// How many instances of each state there are.
fn counted(details: &JobDetails) -> String {
    let mut counts: BTreeMap<InstanceState, usize> = BTreeMap::new();
    details.instances.iter().for_each(|record| *counts.entry(record.state).or_default() += 1);
    let counts: Vec<String> = counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
    if counts.is_empty() { "no instance".to_owned() } else { counts.join(", ") }
}

/// Whether every instance runs the current task version or has succeeded in it, and no update is incomplete.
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
        // The list of instances is incomplete, but the node has counted all of them.
        _ if details.more > 0 => matches!(details.status.as_str(), "placed" | "complete"),
        Count::Exactly(count) => done == count as usize && live <= count as usize,
        Count::PerNode => done > 0 && done == wanted().count(),
    }
}

/// The running attempts of the instances that have not succeeded before.
fn running(details: &JobDetails) -> Vec<Tag> {
    let is_new = |record: &&InstanceRecord| {
        record.state == InstanceState::Running && !record.has_succeeded(&details.spec)
    };
    details.instances.iter().filter(is_new).map(InstanceRecord::tag).collect()
}

/// How many of the tasks that run have not passed their health check, where the job has one.
async fn unwell(client: &Client, details: &JobDetails) -> Result<usize, Failure> {
    if !details.spec.requirements.is_checked() {
        return Ok(0);
    }
    let calls = client.calls().await?;
    let running = details.instances.iter().filter(|record| record.state == InstanceState::Running);
    let asked = running.map(|record| async {
        let Some((place, task)) = record.place.as_ref().zip(Jobs::task(record)) else { return false };
        let options = CallOptions { deadline: ANSWER_TIMEOUT, ..CallOptions::default() };
        calls.worker(&place.node).with(options).task_health(&task).await == Ok(Some(true))
    });
    let answers = stream::iter(asked).buffer_unordered(ASKED_AT_ONCE_MAX);
    Ok(answers.filter(|is_well| ready(!is_well)).count().await)
}

/// How the job was changed since `applied`, if it no longer runs that task.
fn superseded(applied: &JobSpec, details: &JobDetails) -> Option<&'static str> {
    let spec = &details.spec;
    match (applied.stopped, spec.stopped) {
        _ if details.status == "removing" => Some("removed"),
        (false, true) => Some("stopped"),
        (true, false) => Some("started"),
        (false, false) if (&applied.class, &applied.body) != (&spec.class, &spec.body) => {
            Some("given another task")
        }
        _ => None,
    }
}

/// An instance that has failed for good.
fn given_up(details: &JobDetails) -> Option<&InstanceRecord> {
    let spec = &details.spec;
    details.instances.iter().find(|record| !spec.stopped && record.is_wanted(spec) && record.has_failed(spec))
}

/// Polls a job until it runs as `applied` specifies. Fails if another change supersedes that.
pub(super) async fn until_settled(
    client: &mut Client,
    applied: &JobSpec,
    patience: Duration,
    format: Format,
) -> Result<(), Failure> {
    let name = &applied.name;
    let (mut said, mut seen) = (String::new(), Vec::new());
    let watching = async {
        loop {
            let details = client.job(name.clone()).await?;
            if let Some(change) = superseded(applied, &details) {
                return Err(Failure::failed(format!(
                    "job {name} was {change} by another command while this one waited"
                )));
            }
            let unwell = if is_settled(&details) { unwell(client, &details).await? } else { 0 };
            let why = match unwell {
                0 => reason(client, &details).await?,
                unwell => Some(format!("the health check of {unwell} has not passed")),
            };
            if let Some(why) = why.as_ref().filter(|_| details.status == "paused") {
                return Err(Failure::failed(format!(
                    "{name}: {why}; apply a corrected or the previous job file"
                )));
            }
            report(format, &details, why.as_deref(), unwell == 0 && is_settled(&details), &mut said)?;
            // A program that fails at once runs for a moment, too: what runs must do so at the next look.
            let runs = running(&details);
            if is_settled(&details) && unwell == 0 && (runs.is_empty() || runs == seen) {
                return Ok(());
            }
            seen = runs;
            if let Some(record) = given_up(&details) {
                let why = record.end().map(|end| end.reason.clone()).unwrap_or_default();
                let words = format!("{}: it has failed and does not restart: {why}", record.tag());
                return Err(Failure::failed(words));
            }
            sleep(PAUSE).await;
        }
    };
    match timeout(patience, watching).await {
        Ok(ended) => ended,
        Err(_) => Err(timed_out(name, &said, patience)),
    }
}

/// Polls a job until all of its instances have ended. Fails unless all have succeeded.
pub(super) async fn until_ended(
    client: &mut Client,
    name: &JobName,
    limit: Option<Duration>,
    format: Format,
) -> Result<(), Failure> {
    let mut said = String::new();
    let watching = async {
        let mut details = client.job(name.clone()).await?;
        loop {
            let spec = &details.spec;
            if spec.restart.when == RestartWhen::Always {
                let message =
                    format!("job {name} always restarts, so it never ends: use `phalanx job apply --wait`");
                return Err(Failure::new(Exit::Usage, message));
            }
            // A node older than 0.1.13 reports no failed state, and counts results of earlier task versions.
            let is_listed = details.more == 0 && details.status != "removing";
            let computed = is_listed.then(|| JobState::of(spec, &details.instances, None));
            let state = computed.map_or(details.status.as_str(), |state| state.as_str());
            let is_complete = state == "complete" || spec.count == Count::Exactly(0) && state == "placed";
            let why = reason(client, &details).await?;
            report(format, &details, why.as_deref(), is_complete, &mut said)?;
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
            sleep(PAUSE).await;
            details = match client.job(name.clone()).await {
                Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => {
                    return Err(Failure::failed(format!("job {name} was removed")));
                }
                details => details?,
            };
        }
    };
    let Some(limit) = limit else { return watching.await };
    timeout(limit, watching).await.unwrap_or_else(|_| Err(timed_out(name, &said, limit)))
}

fn timed_out(name: &JobName, progress: &str, limit: Duration) -> Failure {
    let limit = humantime::format_duration(limit);
    Failure::failed(format!(
        "{progress}; not done after {limit}, and the cluster goes on: see `phalanx job describe {name}`"
    ))
}

/// Looks until a job that was removed is gone.
pub(super) async fn until_gone(
    client: &mut Client,
    name: &JobName,
    patience: Duration,
) -> Result<(), Failure> {
    let mut left = String::new();
    let watching = async {
        loop {
            match client.job(name.clone()).await {
                Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => return Ok(()),
                looked => left = what_is_left(&looked?),
            }
            sleep(PAUSE).await;
        }
    };
    match timeout(patience, watching).await {
        Ok(ended) => ended,
        Err(_) => Err(Failure::failed(format!("{name}: {left}"))),
    }
}

/// What keeps a job that was removed from being gone.
fn what_is_left(details: &JobDetails) -> String {
    let ended = details.instances.iter().flat_map(|record| &record.ended).filter(|ended| ended.may_run);
    match ended.filter_map(|ended| ended.node.as_ref()).next() {
        Some(node) => format!(
            "a task of it may run on {node}, which is lost: bring it back, or `phalanx node forget {node}` if it will not come back"
        ),
        None => format!("tasks of it still end: {}", counted(details)),
    }
}

/// Reports the job's progress, unless it equals `said`, the previous report.
fn report(
    format: Format,
    details: &JobDetails,
    why: Option<&str>,
    is_done: bool,
    said: &mut String,
) -> Result<(), Failure> {
    let updating = (details.status == "updating").then_some("the update is in progress");
    let cause = why.or(updating).map_or_else(String::new, |cause| format!(": {cause}"));
    let words = format!("{}: {}{cause}", details.spec.name, counted(details));
    if *said == words {
        return Ok(());
    }
    *said = words;
    match format {
        Format::Json => {
            let running = details.instances.iter().filter(|record| record.state == InstanceState::Running);
            let form = json!({"name": details.spec.name.as_str(), "status": details.status, "running": running.count(), "waits": why});
            print_json_line(&form)
        }
        Format::Table => {
            errors::say_progress(said, is_done);
            Ok(())
        }
    }
}
