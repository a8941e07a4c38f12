//! Operations that create, change and remove jobs.

use phalanx::OperatorRole::Run;
use phalanx::{Control, Count, JobName, JobSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::file::{FILE_BYTES_MAX, spec_in_body};
use crate::JobDetails;
use crate::api::{ApiOperation, Context, Method, Requirement, Spec, Text};
use crate::forms::ApiError;
use crate::job::change_failure;

/// The versions of a job after a change.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobVersion {
    pub name: String,
    pub version: u64,
    /// The version that last replaced the job's tasks.
    pub task_version: u64,
}

impl From<JobSpec> for JobVersion {
    fn from(spec: JobSpec) -> Self {
        Self { name: spec.name.to_string(), version: spec.version, task_version: spec.task_version }
    }
}

/// Create or update a job. The request body is a job file, as for `phalanx job apply`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyJob {}

impl ApiOperation for ApplyJob {
    const SPEC: Spec = Spec::new("apply_job", Method::Put, "job", Run).with_body(FILE_BYTES_MAX);
    type Response = JobVersion;

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let spec = spec_in_body(cx)?;
        Ok(cx.client().await?.apply_job(spec).await?.into())
    }
}

/// Change the number of instances of a job.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleJob {
    /// The name of the job.
    pub name: Text<JobName>,
    /// The new number of instances.
    pub to: u32,
}

impl ApiOperation for ScaleJob {
    const SPEC: Spec = Spec::post("scale_job", "job/scale", Run).audited_as("apply_job");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    fn subject(&self) -> String {
        self.name.to_string()
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let mut client = cx.client().await?;
        let spec = client.job(self.name.0).await?.spec;
        if spec.count == Count::PerNode {
            return Err(ApiError::failed(format!(
                "cannot scale {}: it is a per-node job; apply it with a numeric count instead",
                spec.name
            )));
        }
        Ok(client.apply_job(JobSpec { count: Count::Exactly(self.to), ..spec }).await?.into())
    }
}

/// Stop a job's tasks, but keep the job.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopJob {
    /// The name of the job.
    pub name: Text<JobName>,
}

impl ApiOperation for StopJob {
    const SPEC: Spec = Spec::post("stop_job", "job/stop", Run).audited_as("apply_job");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    fn subject(&self) -> String {
        self.name.to_string()
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let mut client = cx.client().await?;
        let spec = client.job(self.name.0).await?.spec;
        Ok(client.apply_job(JobSpec { stopped: true, ..spec }).await?.into())
    }
}

/// Start a stopped job, or retry its failed instances and resume a paused update.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartJob {
    /// The name of the job.
    pub name: Text<JobName>,
}

impl ApiOperation for StartJob {
    const SPEC: Spec = Spec::post("start_job", "job/start", Run).audited_as("apply_job");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    fn subject(&self) -> String {
        self.name.to_string()
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let mut client = cx.client().await?;
        let JobDetails { spec, instances, more, .. } = client.job(self.name.0).await?;
        let may_have_failed = more > 0 || instances.iter().any(|record| record.has_failed(&spec));
        if may_have_failed && !spec.stopped {
            let retried = restarting_node(cx)?.jobs().retry(&spec.name).await;
            return Ok(retried.map_err(|error| change_failure(&error))?.into());
        }
        Ok(client.apply_job(JobSpec { stopped: false, ..spec }).await?.into())
    }
}

/// Run every instance of a job again, as a rolling update.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartJob {
    /// The name of the job.
    pub name: Text<JobName>,
}

impl ApiOperation for RestartJob {
    const SPEC: Spec = Spec::post("restart_job", "job/restart", Run);
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    fn subject(&self) -> String {
        self.name.to_string()
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let restarted = restarting_node(cx)?.jobs().restart(&self.name).await;
        Ok(restarted.map_err(|error| change_failure(&error))?.into())
    }
}

/// Like [`Context::control`], but the error for a node older than 0.1.13 names the workaround.
fn restarting_node(cx: &Context) -> Result<&Control, ApiError> {
    if cx.is_in_node() {
        return cx.control();
    }
    Err(ApiError::failed(
        "this control node cannot restart or retry instances: upgrade it, or use `phalanx job stop` and then \
         `phalanx job start`",
    ))
}

/// Stop a job's tasks and remove the job.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveJob {
    /// The name of the job.
    pub name: Text<JobName>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedJob {
    pub name: String,
    /// Whether the job's tasks are known to have ended. Only `phalanx job rm --wait` waits for that.
    pub gone: bool,
}

impl ApiOperation for RemoveJob {
    const SPEC: Spec = Spec::new("remove_job", Method::Delete, "job", Run);
    type Response = RemovedJob;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    fn subject(&self) -> String {
        self.name.to_string()
    }

    async fn run(self, cx: &Context) -> Result<RemovedJob, ApiError> {
        cx.client().await?.remove_job(self.name.0.clone()).await?;
        Ok(RemovedJob { name: self.name.to_string(), gone: false })
    }
}
