//! Lists a job's earlier versions, and restores one.

use phalanx::OperatorRole::Run;
use phalanx::{JobName, JobSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::changes::{JobVersion, edit_in_node};
use super::views::JobCount;
use super::{is_same_definition, not_found};
use crate::api::{ApiOperation, Context, Requirement, Spec, Text};
use crate::forms::{ApiError, Code, file_of, program, time};
use crate::job_environment::hide_environment;
use crate::service::exclusive_owner;

/// List the last ten versions of a job, newest first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetJobHistory {
    /// The name of the job.
    pub name: Text<JobName>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobHistoryEntry {
    pub version: u64,
    /// The version that last replaced the job's tasks.
    pub task_version: u64,
    /// The time of the change. Null if a release up to 0.1.12 made it.
    pub applied: Option<String>,
    /// `created`, `stopped`, `started`, `new-task`, `restarted`, `scaled`, `resumed`, `reverted` or `updated`.
    /// Null if the version before is no longer retained.
    pub change: Option<String>,
    /// Why the previous version's update failed. Absent unless the change is `reverted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revert_reason: Option<String>,
    pub count: JobCount,
    /// The program and its arguments, or the image and its command. Empty if the operator may not run the class.
    pub program: Vec<String>,
    /// The version as a job file. It lacks the task definition if the operator may not run the class.
    pub file: String,
}

impl ApiOperation for GetJobHistory {
    const SPEC: Spec = Spec::get("get_job_history", "job/history");
    type Response = Vec<JobHistoryEntry>;

    async fn run(self, cx: &Context) -> Result<Vec<JobHistoryEntry>, ApiError> {
        let service = cx.in_node()?;
        let control = service.control()?;
        let versions = control.jobs().history(&self.name);
        if versions.is_empty() {
            return Err(not_found(&self.name));
        }
        let entries = versions.iter().enumerate().map(|(index, version)| {
            let previous = versions.get(index + 1).map(|previous| &previous.spec);
            let mut spec = version.spec.clone();
            service.caller.redact_spec(&mut spec);
            service.hide_private_environment(&mut spec);
            let reverted = version.revert_reason.as_ref().map(|_| "reverted");
            JobHistoryEntry {
                version: spec.version,
                task_version: spec.task_version,
                applied: version.applied_unix_ms.map(time),
                change: reverted.or(change(previous, &version.spec)).map(str::to_owned),
                revert_reason: version.revert_reason.clone(),
                count: spec.count.into(),
                program: program(&spec),
                file: file_of(&spec).text,
            }
        });
        Ok(entries.collect())
    }
}

/// Names the most significant difference between two consecutive versions.
fn change(previous: Option<&JobSpec>, spec: &JobSpec) -> Option<&'static str> {
    let Some(previous) = previous else { return (spec.version == 1).then_some("created") };
    Some(match (previous.stopped, spec.stopped) {
        _ if (&previous.class, &previous.body) != (&spec.class, &spec.body) => "new-task",
        (false, true) => "stopped",
        (true, false) => "started",
        _ if previous.task_version != spec.task_version => "restarted",
        _ if previous.count != spec.count => "scaled",
        _ if previous.is_shared() == spec.is_shared() && is_same_definition(previous, spec) => "resumed",
        _ => "updated",
    })
}

/// Restore an earlier definition of a job, including its count, as a new version.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBackJob {
    /// The name of the job.
    pub name: Text<JobName>,
    /// The version to restore. Defaults to the latest one whose definition differs from the current one.
    pub to: Option<u64>,
}

impl ApiOperation for RollBackJob {
    const SPEC: Spec = Spec::post("roll_back_job", "job/rollback", Run).about("name");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let (jobs, name) = (cx.control()?.jobs(), &self.name.0);
        let mut restored = None;
        let job = edit_in_node(cx, name, |current| {
            let current = current.ok_or_else(|| not_found(name))?;
            let versions = jobs.history(name);
            let reverts = versions.windows(2).filter(|pair| pair[0].revert_reason.is_some());
            let failed: Vec<u64> = reverts.map(|pair| pair[1].spec.task_version).collect();
            let mut specs = versions.into_iter().map(|version| version.spec);
            let spec = specs.find(|spec| match self.to {
                Some(version) => spec.version == version,
                None if failed.contains(&spec.task_version) => false,
                None => spec.version < current.version && !is_same_definition(spec, current),
            });
            let spec = spec.ok_or_else(|| {
                let wanted = self.to.map_or("earlier definition".to_owned(), |to| format!("version {to}"));
                let message = format!("job {name} has no {wanted}: see `phalanx job history {name}`");
                ApiError::new(Code::NotFound, message)
            })?;

            // Rolling back would share the environment of a version that its owner has kept private.
            if hide_environment(&mut spec.clone()) {
                let change =
                    format!("restore version {} of job {name}, whose environment is private", spec.version);
                cx.in_node()?.check_owner(exclusive_owner(&spec), &change)?;
            }

            restored = Some(spec.version);
            Ok(spec.with_ownership_of(current))
        })
        .await?;
        Ok(JobVersion { restored, ..job })
    }
}
