//! Explains why tasks have not moved off a draining worker.

use phalanx::{
    Count, Instance, InstanceName, InstanceRecord, InstanceState, JobName, JobSpec, NodeId, Requirements,
    RestartWhen, TaskId, TaskInfo,
};
use phalanx_base::sorted::{SortedMap, SortedSet};
use serde_json::{Value, json};

use crate::JobDetails;
use crate::api::Context;
use crate::forms::{ApiError, Workers, shown};

/// A task that is still running on a draining worker.
pub struct Staying {
    /// The task's ID.
    pub task: TaskId,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<Instance>,
    /// A human-readable reason why the task has not moved.
    pub why: String,
}

phalanx_base::opaque_debug!(Staying);

impl Staying {
    pub(super) fn describe(&self, node: &NodeId) -> String {
        let (task, why) = (shown(node, &self.task), &self.why);
        match &self.instance {
            Some(instance) => {
                format!("{} ({task}): {why}", crate::forms::instance_name(instance.job(), instance.name()))
            }
            None => format!("{task}: {why}"),
        }
    }

    pub(super) fn to_json(&self, node: &NodeId) -> Value {
        json!({
            "task": shown(node, &self.task),
            "job": self.instance.as_ref().map(Instance::job),
            "instance": self.instance.as_ref().map(Instance::name),
            "why": self.why,
        })
    }
}

/// Fetches the jobs that these instances belong to. Omits jobs that no longer exist.
pub(super) async fn jobs_of(
    cx: &Context,
    instances: impl Iterator<Item = &Instance>,
) -> Result<SortedMap<JobName, JobDetails>, ApiError> {
    let names: SortedSet<JobName> = instances.filter_map(|instance| instance.job().parse().ok()).collect();
    let mut jobs = SortedMap::new();
    for name in names {
        jobs.extend(cx.find_job(&name).await?.map(|job| (name, job)));
    }
    Ok(jobs)
}

/// Explains for each of the tasks why it is still on its draining worker.
///
/// # Errors
/// Fails if the node does not respond.
pub async fn explain(cx: &Context, tasks: Vec<TaskInfo>) -> Result<Vec<Staying>, ApiError> {
    let workers = Workers::new(cx.nodes().await?);
    let jobs = jobs_of(cx, tasks.iter().filter_map(|task| task.instance.as_ref())).await?;
    let why = |instance: &Instance| match jobs.iter().find(|(name, _)| name.as_str() == instance.job()) {
        Some((_, details)) => reason(details, instance, &workers),
        None => "will be stopped shortly, because its job was removed".to_owned(),
    };
    let to_remaining = |TaskInfo { task, instance, .. }: TaskInfo| Staying {
        task,
        why: instance.as_ref().map_or_else(|| "does not belong to a job".to_owned(), why),
        instance,
    };
    Ok(tasks.into_iter().map(to_remaining).collect())
}

/// Returns the record of a numbered instance if it is at a later attempt than `instance`.
pub(super) fn next_attempt<'d>(details: &'d JobDetails, instance: &Instance) -> Option<&'d InstanceRecord> {
    let name = InstanceName::Index(instance.name().strip_prefix('#')?.parse().ok()?);
    let record = details.instances.iter().find(|record| record.instance == name)?;
    (record.attempt.0 > instance.attempt()).then_some(record)
}

/// Explains why a job's task is still running on a draining worker.
fn reason(details: &JobDetails, instance: &Instance, workers: &Workers) -> String {
    let JobSpec { class, requirements, preferences, restart, update, .. } = &details.spec;
    if details.spec.count == Count::PerNode {
        return "belongs to a per-node job, and is stopped after all other work has left".to_owned();
    }
    if restart.when == RestartWhen::Never {
        return "is left to finish, because its restart policy is `never`".to_owned();
    }
    let next = next_attempt(details, instance);
    if let Some(InstanceRecord { state: InstanceState::Running, place: Some(place), .. }) = next {
        return format!("stops once its replacement on {} is healthy", place.node);
    }
    if let Some(full) = next.and_then(InstanceRecord::waits_for) {
        return format!("no other worker has capacity: {full}");
    }
    let requirements = Requirements { class: Some(class.clone()), ..requirements.clone() };
    if let Err(never) = workers.explain(&requirements, preferences).decision {
        return format!("no other worker is eligible: {never}");
    }
    match next.and_then(|record| record.ended.iter().rev().find(|ended| !ended.may_run)) {
        Some(ended) => {
            let node = ended.node.as_ref().map_or(String::new(), |node| format!(" on {node}"));
            format!(
                "did not start on another worker: attempt {}{node} {}: {}",
                ended.attempt, ended.state, ended.reason
            )
        }
        None => {
            format!(
                "is waiting for its turn to move ({} at a time), or for capacity on another worker",
                update.max_parallel
            )
        }
    }
}
