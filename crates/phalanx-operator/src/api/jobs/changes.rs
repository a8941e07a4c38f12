//! Operations that create, change and remove jobs.

use phalanx::OperatorRole::Run;
use phalanx::{Count, JobName, JobSpec};
use phalanx_base::fields;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::file::{FILE_BYTES_MAX, spec_in_body};
use super::{check_version, not_found};
use crate::api::{ApiOperation, Context, Method, Requirement, Spec, Text};
use crate::forms::ApiError;
use crate::service::exclusive_owner;
use crate::{JobDetails, REQUEST_BYTES_MAX};

/// The versions of a job after a change.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobVersion {
    pub name: String,
    pub version: u64,
    /// The version that last replaced the job's tasks.
    pub task_version: u64,
    /// Whether the job already had the requested definition, and has therefore kept its version.
    #[serde(default)]
    pub unchanged: bool,
    /// After a rollback, the version whose definition was restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<u64>,
}

impl From<JobSpec> for JobVersion {
    fn from(spec: JobSpec) -> Self {
        let JobSpec { name, version, task_version, .. } = spec;
        Self { name: name.to_string(), version, task_version, unchanged: false, restored: None }
    }
}

/// Replaces a job's spec with the result of `edit`, atomically. Fails if the operation runs in the caller.
pub(super) async fn edit_in_node(
    cx: &Context,
    name: &JobName,
    mut edit: impl FnMut(Option<&JobSpec>) -> Result<JobSpec, ApiError> + Send,
) -> Result<JobVersion, ApiError> {
    let mut replaced = None;
    let edited = cx.in_node()?.edit_job(name, |current| {
        replaced = current.map(|spec| spec.version);
        edit(current)
    });
    let spec = edited.await?;
    Ok(JobVersion { unchanged: replaced == Some(spec.version), ..spec.into() })
}

/// Modifies an existing job. A node without operations refuses the write after a concurrent change.
async fn modify(
    cx: &Context,
    name: &JobName,
    change: impl Fn(JobSpec) -> Result<JobSpec, ApiError> + Send + Sync,
) -> Result<JobVersion, ApiError> {
    if cx.is_in_node() {
        return edit_in_node(cx, name, |current| change(current.ok_or_else(|| not_found(name))?.clone()))
            .await;
    }
    let mut client = cx.client().await?;
    let spec = change(client.job(name.clone()).await?.spec)?;
    Ok(client.apply_job(spec).await?.into())
}

/// Create or update a job. The request body is a job file, as for `phalanx job apply`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyJob {
    /// Refuse the change unless the job is at this version. 0 means that the job must not exist.
    pub if_version: Option<u64>,
}

impl ApiOperation for ApplyJob {
    const SPEC: Spec = Spec::new("apply_job", Method::Put, "job", Run).with_body(FILE_BYTES_MAX);
    type Response = JobVersion;

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let spec = spec_in_body(cx)?;
        let body = fields::encode(&spec).map_err(ApiError::failed)?;
        let write = WriteJob { name: Text(spec.name), class: spec.class.name, if_version: self.if_version };
        cx.clone().with_body(body.into()).invoke(write).await
    }
}

/// The part of [`ApplyJob`] that runs in the node. The body is the encoded spec and not the file, because the node
/// may be built without the driver that the file names.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct WriteJob {
    name: Text<JobName>,
    class: String,
    if_version: Option<u64>,
}

impl ApiOperation for WriteJob {
    const SPEC: Spec = Spec::new("write_job", Method::Put, "job", Run)
        .audited_as("apply_job")
        .with_body(REQUEST_BYTES_MAX)
        .in_node()
        .about("name");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::JobAndClass(self.name.0.clone(), self.class.clone())
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let spec: JobSpec = fields::decode(&cx.body()).map_err(ApiError::usage)?;
        if !cx.is_in_node() && self.if_version.is_none() {
            return Ok(cx.client().await?.apply_job(spec).await?.into());
        }
        let mut owner = None;
        let edited = edit_in_node(cx, &self.name, |current| {
            owner = current.and_then(exclusive_owner);
            check_version(&self.name, current, self.if_version).map(|()| spec.clone())
        });
        let (job, caller) = (edited.await?, cx.control_and_caller()?.1);
        if let Some(owner) = owner.filter(|owner| !job.unchanged && !caller.is_owner(owner)) {
            cx.warn(format!(
                "job {0} belongs to {owner}; `phalanx job history {0}` shows your change",
                job.name
            ));
        }
        Ok(job)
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
    const SPEC: Spec = Spec::post("scale_job", "job/scale", Run).audited_as("apply_job").about("name");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        modify(cx, &self.name, |spec| {
            if spec.count == Count::PerNode {
                let problem = "it is a per-node job; apply it with a numeric count instead";
                return Err(ApiError::failed(format!("cannot scale {}: {problem}", spec.name)));
            }
            Ok(JobSpec { count: Count::Exactly(self.to), ..spec })
        })
        .await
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
    const SPEC: Spec = Spec::post("stop_job", "job/stop", Run).audited_as("apply_job").about("name");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        modify(cx, &self.name, |spec| Ok(JobSpec { stopped: true, ..spec })).await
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
    const SPEC: Spec = Spec::post("start_job", "job/start", Run).audited_as("apply_job").about("name");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        let JobDetails { spec, instances, more, .. } = cx.job(self.name.0).await?;
        let may_have_failed = more > 0 || instances.iter().any(|record| record.has_failed(&spec));
        if may_have_failed && !spec.stopped {
            return Ok(cx.control()?.jobs().retry(&spec.name).await?.into());
        }
        modify(cx, &spec.name, |spec| Ok(JobSpec { stopped: false, ..spec })).await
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
    const SPEC: Spec = Spec::post("restart_job", "job/restart", Run).about("name");
    type Response = JobVersion;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    async fn run(self, cx: &Context) -> Result<JobVersion, ApiError> {
        Ok(cx.control()?.jobs().restart(&self.name).await?.into())
    }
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
    const SPEC: Spec = Spec::new("remove_job", Method::Delete, "job", Run).about("name");
    type Response = RemovedJob;

    fn permission(&self) -> Requirement {
        Requirement::Job(self.name.0.clone())
    }

    async fn run(self, cx: &Context) -> Result<RemovedJob, ApiError> {
        cx.remove_job(self.name.0.clone()).await?;
        Ok(RemovedJob { name: self.name.to_string(), gone: false })
    }
}
