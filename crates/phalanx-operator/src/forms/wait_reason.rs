//! Explains why a job is not running as specified.

use std::collections::BTreeMap;

use phalanx::{Count, InstanceRecord, InstanceState, JobName, JobSpec, LostPolicy, NodeId, Requirements};
use phalanx_jobs::internal::SecretRef;

use super::error::{ApiError, Code};
use super::workers::Workers;
use crate::api::jobs::GetJobUpdate;
use crate::api::vault::CheckJobSecrets;
use crate::api::{Context, Text};
use crate::{JobDetails, JobLine};

/// The reason why each job is not running as specified, by job name.
pub type Waits = BTreeMap<JobName, String>;

/// The maximum number of jobs in a list for which the reason for their state is looked up. Each lookup takes
/// a request, so the limit is about one screen of jobs.
const REASONS_MAX: usize = 50;

/// Explains what a job is waiting for, or why it has failed. Returns `None` if nothing is wrong.
pub async fn reason(cx: &Context, details: &JobDetails) -> Result<Option<String>, ApiError> {
    explain(cx, details, &mut None).await
}

/// Returns the reason why each of `jobs` is not running as specified. Skips jobs that are placed, complete or
/// stopped, and examines at most 50 of the others.
pub async fn reasons(
    cx: &Context,
    jobs: impl IntoIterator<Item = &JobLine>,
) -> Result<BTreeMap<JobName, String>, ApiError> {
    let is_unsettled = |job: &&JobLine| !matches!(job.status.as_str(), "placed" | "complete" | "stopped");
    let names: Vec<JobName> =
        jobs.into_iter().filter(is_unsettled).take(REASONS_MAX).map(|job| job.name.clone()).collect();
    let (mut reasons, mut workers) = (BTreeMap::new(), None);
    for name in names {
        let Some(details) = cx.find_job(&name).await? else { continue };
        reasons.extend(explain(cx, &details, &mut workers).await?.map(|why| (name, why)));
    }
    Ok(reasons)
}

/// Fetches the worker list into `workers` only if the explanation needs it.
async fn explain(
    cx: &Context,
    details: &JobDetails,
    workers: &mut Option<Workers>,
) -> Result<Option<String>, ApiError> {
    if details.status == "unknown" {
        return Ok(Some(
            "this control node has no majority, so it does not know which tasks are running".to_owned(),
        ));
    }
    if let Some(reason) = pause_reason(cx, details).await? {
        return Ok(Some(format!("the update is paused: {reason}")));
    }
    let unknown = details.instances.iter().find(|record| record.state == InstanceState::Unknown);
    let unknown = unknown.and_then(|record| record.place.as_ref());
    let mut causes = Vec::from_iter(failed(details));
    let may_use_secrets =
        super::is_redacted(&details.spec) || !SecretRef::in_body(&details.spec.body).is_empty();
    if details.status == "updating" && may_use_secrets && !needs_worker(details) {
        let cx = cx.detached();
        causes.extend(Box::pin(cx.invoke(CheckJobSecrets { name: Text(details.spec.name.clone()) })).await?);
    }
    if unknown.is_some() || needs_worker(details) {
        let workers = match workers {
            Some(workers) => workers,
            None => workers.insert(Workers::new(cx.nodes().await?)),
        };
        causes.extend(unknown.map(|place| unreachable(details, &place.node, workers)));
        causes.extend(needs_worker(details).then(|| unplaced(details, workers)));
    }
    Ok((!causes.is_empty()).then(|| causes.join("; ")))
}

/// Returns why a job's update is paused, if it is.
pub(crate) async fn pause_reason(cx: &Context, details: &JobDetails) -> Result<Option<String>, ApiError> {
    if details.status != "paused" {
        return Ok(None);
    }
    match Box::pin(cx.detached().invoke(GetJobUpdate { name: Text(details.spec.name.clone()) })).await {
        Err(error) if error.code == Code::NotFound => Ok(None),
        update => Ok(update?.pause_reason),
    }
}

/// Describes the instances that have failed and will not restart.
fn failed(details: &JobDetails) -> Option<String> {
    let spec = &details.spec;
    let is_failed =
        |record: &&InstanceRecord| !spec.stopped && record.is_wanted(spec) && record.has_failed(spec);
    let mut failed = details.instances.iter().filter(is_failed);
    let first = failed.next()?;
    let (instance, reason) = (super::instance_name(&first.job, &first.instance), &first.end()?.reason);
    if let Some(node) = first.set_aside().and_then(|old| old.node.as_ref()) {
        return Some(format!(
            "instance {instance} stays on {node}, because it failed on another worker: {reason}"
        ));
    }
    Some(match failed.count() {
        0 => format!("instance {instance} has failed and will not restart: {reason}"),
        others => format!("{} instances have failed and will not restart; {instance}: {reason}", others + 1),
    })
}

fn unreachable(details: &JobDetails, node: &NodeId, workers: &Workers) -> String {
    if workers.is_connected(node) {
        return format!("worker {node} has not confirmed the state of its task yet");
    }
    match details.spec.on_lost {
        LostPolicy::Keep => {
            format!("worker {node} is unreachable; if it will not return, run `phalanx node forget {node}`")
        }
        _ => format!("worker {node} is unreachable; its task will be replaced as `on-lost` specifies"),
    }
}

/// Returns the first instance that is waiting for a worker or for its restart backoff. Skips instances that
/// are only between two successful runs.
fn pending(details: &JobDetails) -> Option<&InstanceRecord> {
    let is_waiting = |record: &&InstanceRecord| {
        record.state == InstanceState::Pending && !record.has_succeeded(&details.spec)
    };
    details.instances.iter().find(is_waiting)
}

/// Returns whether any instance of the job is waiting for a worker. An instance that is missing from the list
/// counts too, because a node older than 0.1.13 does not list instances that have never had a worker.
fn needs_worker(details: &JobDetails) -> bool {
    let spec = &details.spec;
    let listed =
        details.instances.iter().filter(|record| record.is_wanted(spec)).count() + details.more as usize;
    let expected = match spec.count {
        Count::Exactly(count) => count as usize,
        Count::PerNode => 1,
    };
    !spec.stopped && details.status != "removing" && (pending(details).is_some() || listed < expected)
}

/// Explains why a pending instance has not started.
fn unplaced(details: &JobDetails, workers: &Workers) -> String {
    let JobSpec { class, requirements, preferences, .. } = &details.spec;
    let requirements = Requirements { class: Some(class.clone()), ..requirements.clone() };
    if let Err(never) = workers.explain(&requirements, preferences).decision {
        return format!("no worker matches: {never}");
    }
    if let Some(shortage) = details.instances.iter().find_map(InstanceRecord::waits_for) {
        return shortage.to_owned();
    }
    let record = pending(details);
    match (record, record.and_then(|record| record.ended.last())) {
        (Some(record), _) if record.replaces_lost => "the worker of the previous attempt is lost".to_owned(),
        (_, Some(last)) if last.was_refused() => format!("a worker refused the task: {}", last.reason),
        (Some(InstanceRecord { failures: failures @ 1.., .. }), Some(last)) => {
            format!(
                "it restarts after a backoff (consecutive failures: {failures}); last failure: {}",
                last.reason
            )
        }
        _ => "an instance is about to start".to_owned(),
    }
}
