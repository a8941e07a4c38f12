//! Parses job files, and compares or exports a job as one.

use bytes::Bytes;
use phalanx::OperatorRole::Read;
use phalanx::{JobName, JobSpec};
use phalanx_base::saved_text;
use phalanx_commands::text::{file_table, locate_errors};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{JobOwnership, check_version};
use crate::api::{ApiOperation, Context, Spec, Text};
use crate::forms::{ApiError, Size, file_of, is_redacted, job_of};
use crate::job_environment::hide_environment;

/// The size limit of a job file. The cluster would reject a larger job anyway.
pub const FILE_BYTES_MAX: usize = 64 << 10;

/// Parses a job file, in TOML or JSON and in any encoding that editors save.
///
/// # Errors
/// Returns a usage error with one line per problem. Each has `source`, the line number and the key.
pub fn parse_job_file(source: &str, bytes: &[u8]) -> Result<JobSpec, ApiError> {
    parse_job_file_with(source, bytes, |_| Vec::new())
}

/// Like [`parse_job_file`], but `resolve` first edits the file's table, and returns its errors with their keys.
///
/// # Errors
/// Same as [`parse_job_file`].
#[doc(hidden)]
pub fn parse_job_file_with(
    source: &str,
    bytes: &[u8],
    resolve: impl FnOnce(&mut toml::Table) -> Vec<String>,
) -> Result<JobSpec, ApiError> {
    if bytes.len() > FILE_BYTES_MAX {
        let limit = Size(FILE_BYTES_MAX as u64);
        return Err(ApiError::usage(format!("{source}: too large for a job file: the limit is {limit}")));
    }
    let text = saved_text(bytes).map_err(|error| ApiError::usage(format!("{source}: {error}")))?;
    let mut table = file_table(&text)
        .map_err(|(line, message)| ApiError::usage(format!("{source}:{line}: {message}")))?;
    let mut errors = resolve(&mut table);
    match job_of(table) {
        Ok(spec) if errors.is_empty() => return Ok(spec),
        parsed => errors.extend(parsed.err().into_iter().flatten()),
    }
    Err(ApiError::usage(locate_errors(source, &text, &errors)))
}

pub(super) fn spec_in_body(cx: &Context) -> Result<JobSpec, ApiError> {
    parse_job_file("job file", &cx.body())
}

/// Get a job's definition as a job file, including its environment variables.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowJob {
    /// The name of the job.
    pub name: Text<JobName>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobDefinition {
    pub name: String,
    pub class: String,
    #[serde(flatten)]
    pub ownership: JobOwnership,
    /// The job file, in TOML.
    pub file: String,
    /// Whether applying the file reproduces the job exactly.
    pub complete: bool,
    /// Whether the file lacks the task definition, because the operator may not run the job's class.
    pub hidden: bool,
}

impl ApiOperation for ShowJob {
    const SPEC: Spec = Spec::get("show_job", "job/file");
    type Response = JobDefinition;

    async fn run(self, cx: &Context) -> Result<JobDefinition, ApiError> {
        let spec = cx.job(self.name.0).await?.spec;
        let file = file_of(&spec);

        // If hiding the environment changes nothing, the node has hidden it already.
        let mut hidden = spec.clone();
        let lacks_values = hide_environment(&mut hidden) && hidden == spec;
        Ok(JobDefinition {
            name: spec.name.to_string(),
            class: format!("{}/{}", spec.class.name, spec.class.version),
            ownership: (&spec).into(),
            file: file.text,
            complete: file.is_whole && !lacks_values,
            hidden: is_redacted(&spec),
        })
    }
}

/// Compare the job file in the request body with the current job, without changing anything.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiffJob {
    /// Fail unless the job is at this version. 0 means that the job must not exist.
    pub if_version: Option<u64>,
}

/// The effect that applying a job file would have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobEffect {
    Create,
    None,
    Update,
    Start,
    Replace,
    Resume,
    Unknown,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobDiff {
    pub name: String,
    /// `update` keeps the tasks running, `start` starts a stopped job, and `replace` is a rolling update.
    /// `resume` means that the job is unchanged, but its paused update would resume.
    /// `unknown` means that the effect depends on a task definition that the operator may not see.
    pub change: JobEffect,
    /// The current job as a normalized job file. Empty if the job does not exist.
    pub current_file: String,
    /// The submitted job file, normalized. It lacks the task definition if `current_file` hides it.
    pub new_file: String,
    /// The number of tasks that a rolling update would replace at a time.
    pub max_parallel: u32,
}

impl ApiOperation for DiffJob {
    const SPEC: Spec = Spec::post("diff_job", "job/diff", Read).with_body(FILE_BYTES_MAX);
    type Response = JobDiff;

    async fn run(self, cx: &Context) -> Result<JobDiff, ApiError> {
        let new = spec_in_body(cx)?;
        let current = cx.find_job(&new.name).await?;
        // The released reply lacks the job's added fields.
        let is_shared = current.is_some()
            && cx.detached().invoke(ShowJob { name: Text(new.name.clone()) }).await?.ownership.shared;
        let spec = current.as_ref().map(|job| job.spec.clone().with_shared(is_shared));
        let spec = spec.as_ref();
        check_version(&new.name, spec, self.if_version)?;
        let mut diff = JobDiff::new(spec, new);
        if diff.change == JobEffect::None && current.is_some_and(|job| job.status == "paused") {
            diff.change = JobEffect::Resume;
        }
        Ok(diff)
    }
}

impl JobDiff {
    #[must_use]
    pub fn new(current: Option<&JobSpec>, mut new: JobSpec) -> Self {
        let is_hidden = current.is_some_and(|current| is_redacted(current) && current.class == new.class);
        if is_hidden {
            new.body = Bytes::new();
        }
        Self {
            name: new.name.to_string(),
            current_file: current.map(|current| file_of(current).text).unwrap_or_default(),
            new_file: file_of(&new).text,
            max_parallel: new.update.max_parallel,
            change: match current.map_or(JobEffect::Create, |current| effect(current, new)) {
                JobEffect::None | JobEffect::Update if is_hidden => JobEffect::Unknown,
                effect => effect,
            },
        }
    }
}

fn effect(current: &JobSpec, new: JobSpec) -> JobEffect {
    let after = JobSpec { version: current.version, ..new.with_owner(current.owner()).after(current) };
    match after.task_version == current.task_version {
        _ if after == *current => JobEffect::None,
        true if !after.stopped && after.on_lost.stop_after() != current.on_lost.stop_after() => {
            JobEffect::Replace
        }
        true => JobEffect::Update,
        false if current.stopped => JobEffect::Start,
        false => JobEffect::Replace,
    }
}
