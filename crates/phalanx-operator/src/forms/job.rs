//! JSON views of job lists and job details.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{
    CallOptions, Count, EndedAttempt, InstanceName, InstanceRecord, JobSpec, Jobs, LostPolicy, RestartWhen,
};
use serde_json::{Value, json};

use super::add;
use super::exit_status::exit_told_in;
use super::health::health;
use super::program::program;
use super::task_name::shown;
use super::wait_reason::Waits;
use crate::{Calls, JobDetails, JobLine};

/// The maximum number of a job's tasks whose running time is queried for display. A person is unlikely to
/// read more rows than this.
const QUERIES_MAX: usize = 64;

/// The timeout for querying one worker, so that an unreachable one does not delay the result.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The running time of each instance's task in milliseconds, as reported by its worker.
pub type Ages = BTreeMap<InstanceName, u64>;

/// Queries the workers for the running times of the live instances. Omits an instance whose worker does not
/// respond.
pub async fn ages(calls: &Calls, instances: &[InstanceRecord]) -> Ages {
    let live = instances.iter().filter(|record| record.state.is_live());
    let queries = live.take(QUERIES_MAX).map(|record| async {
        let (place, task) = record.place.as_ref().zip(Jobs::task(record))?;
        let options = CallOptions { deadline: QUERY_TIMEOUT, ..CallOptions::default() };
        let details = calls.worker(&place.node).with(options).task_details(&task).await.ok()??;
        Some((record.instance.clone(), details.running_ms))
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Returns the JSON view of a job list.
pub fn jobs(jobs: &[JobLine], waits: &Waits) -> Value {
    jobs.iter().map(|job| job_row(job, waits.get(&job.name).map(String::as_str))).collect()
}

/// Returns the JSON view of one job in a list, with the reason why it is waiting.
pub fn job_row(job: &JobLine, waits: Option<&str>) -> Value {
    json!({
        "name": job.name.as_str(),
        "status": job.status,
        "running": job.running,
        "desired": job.desired,
        "class": job.class,
        "version": job.version,
        "waits": waits,
    })
}

/// Returns the JSON view of a job's spec, status and instances.
pub fn job(details: &JobDetails, ages: &Ages, waits: Option<&str>) -> Value {
    let mut view = spec(&details.spec);
    let instances = details.instances.iter().map(|record| instance(record, ages));
    let more = json!({
        "status": details.status,
        "waits": waits,
        "instances": instances.collect::<Vec<_>>(),
        "more": details.more,
    });
    add(&mut view, more);
    view
}

fn spec(spec: &JobSpec) -> Value {
    let seconds = |time: std::time::Duration| time.as_secs_f64();
    let (stop_after, replace_after) = match spec.on_lost {
        LostPolicy::Keep => (None, None),
        LostPolicy::StopAfter(after) => (Some(seconds(after)), None),
        LostPolicy::Replace { lost_after } => (None, Some(seconds(lost_after))),
    };
    json!({
        "name": spec.name.as_str(),
        "version": spec.version,
        "task_version": spec.task_version,
        "class": format!("{}/{}", spec.class.name, spec.class.version),
        "program": program(spec),
        "count": match spec.count {
            Count::Exactly(count) => json!(count),
            Count::PerNode => json!("per-node"),
        },
        "where": spec.requirements.selector.of_labels().to_string(),
        "health": health(spec),
        "stopped": spec.stopped,
        "stop_grace_seconds": seconds(spec.stop_grace),
        "restart": {
            "when": when(spec.restart.when),
            "pause_initial_seconds": seconds(spec.restart.pause_initial),
            "pause_max_seconds": seconds(spec.restart.pause_max),
            "restarts_max": spec.restart.restarts_max,
            "window_seconds": seconds(spec.restart.window),
        },
        "on_lost": {"stop_after_seconds": stop_after, "replace_after_seconds": replace_after},
        "update": {
            "max_parallel": spec.update.max_parallel,
            "healthy_after_seconds": seconds(spec.update.healthy_after),
            "progress_deadline_seconds": seconds(spec.update.progress_deadline),
        },
    })
}

/// Returns the name of a restart condition as it is written in a job file.
pub fn when(when: RestartWhen) -> &'static str {
    match when {
        RestartWhen::Never => "never",
        RestartWhen::OnFailure => "on-failure",
        RestartWhen::Always => "always",
    }
}

fn instance(record: &InstanceRecord, ages: &Ages) -> Value {
    let place = record.place.as_ref();
    let task = place.zip(Jobs::task(record)).map(|(place, task)| shown(&place.node, &task));
    json!({
        "instance": record.instance.to_string(),
        "state": record.state.to_string(),
        "attempt": record.attempt.0,
        "node": place.map(|place| place.node.as_str()),
        "task": task,
        "running_ms": ages.get(&record.instance),
        "task_version": record.task_version,
        "failures": record.failures,
        "ended": record.ended.iter().filter(|ended| !ended.found_no_room()).map(ended).collect::<Vec<_>>(),
    })
}

fn ended(ended: &EndedAttempt) -> Value {
    let mut view = json!({
        "attempt": ended.attempt.0,
        "state": ended.state.to_string(),
        "node": ended.node.as_ref().map(|node| node.as_str()),
        "task_version": ended.task_version,
        "was_asked": ended.was_asked,
        "counts": ended.counts,
        "may_run": ended.may_run,
        "reason": ended.reason,
        "last_lines": ended.last_lines,
    });
    add(&mut view, exit_told_in(&ended.reason));
    view
}
