//! The JSON views of jobs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use phalanx::{Count, EndedAttempt, InstanceName, InstanceRecord, JobSpec, Jobs, LostPolicy, ProgramExit};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::tasks::ProgramExitView;
use crate::forms::{health, program, shown, when};
use crate::{JobDetails, JobLine};

/// The run time of each instance's task in milliseconds, as reported by its worker.
pub type RunTimes = BTreeMap<InstanceName, u64>;

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobSummary {
    pub name: String,
    #[serde(flatten)]
    pub ownership: JobOwnership,
    pub status: String,
    pub running: u32,
    /// The desired number of instances, or null for a per-node job.
    pub desired: Option<u32>,
    pub class: String,
    pub version: u64,
    /// Why the job is not running as specified.
    pub waits: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobDescription {
    pub name: String,
    #[serde(flatten)]
    pub ownership: JobOwnership,
    pub status: String,
    /// Why the job is not running as specified.
    pub waits: Option<String>,
    pub version: u64,
    /// The version that last replaced the job's tasks.
    pub task_version: u64,
    pub class: String,
    /// The program and its arguments, or the image and its command. Empty if the operator may not run the class.
    pub program: Vec<String>,
    pub count: JobCount,
    pub r#where: String,
    /// The resources that each task reserves, such as cores=2,gpu=1.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub needs: String,
    /// The health check's definition. Null if the operator may not run the class, or if the class defines the check.
    pub health: Option<HealthCheckView>,
    /// Whether the tasks have a health check, even if `health` is null. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_health_check: bool,
    pub stopped: bool,
    pub stop_grace_seconds: f64,
    pub restart: RestartPolicyView,
    pub on_lost: LostPolicyView,
    pub update: UpdatePolicyView,
    pub instances: Vec<JobInstance>,
    /// The number of instances that did not fit in `instances`.
    pub more: u32,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct JobOwnership {
    /// The user who created the job. Absent if the application or a version before 0.1.14 did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Whether the job has `shared = true`, so that other users may change it. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
}

impl From<&JobSpec> for JobOwnership {
    fn from(spec: &JobSpec) -> Self {
        Self { owner: spec.owner(), shared: spec.is_shared() }
    }
}

/// A number of instances, or `per-node`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum JobCount {
    Number(u32),
    Keyword(String),
}

impl From<Count> for JobCount {
    fn from(count: Count) -> Self {
        match count {
            Count::Exactly(count) => Self::Number(count),
            Count::PerNode => Self::Keyword("per-node".to_owned()),
        }
    }
}

impl fmt::Display for JobCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(count) => count.fmt(f),
            Self::Keyword(keyword) => keyword.fmt(f),
        }
    }
}

/// A health check, which has one of `command`, `port` and `http`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct HealthCheckView {
    pub command: Option<Vec<String>>,
    pub port: Option<u16>,
    /// The named port that the check probes. Absent for other checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port_name: Option<String>,
    pub http: Option<String>,
    pub every_seconds: f64,
    pub timeout_seconds: f64,
    pub failures_max: u32,
    pub start_period_seconds: f64,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RestartPolicyView {
    pub when: String,
    pub pause_initial_seconds: f64,
    pub pause_max_seconds: f64,
    pub restarts_max: Option<u32>,
    pub window_seconds: f64,
}

/// The treatment of a task whose worker is lost. If both values are null, the task is kept.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LostPolicyView {
    pub stop_after_seconds: Option<f64>,
    pub replace_after_seconds: Option<f64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UpdatePolicyView {
    pub max_parallel: u32,
    pub healthy_after_seconds: f64,
    pub progress_deadline_seconds: f64,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobInstance {
    pub instance: String,
    pub state: String,
    pub attempt: u64,
    pub node: Option<String>,
    pub task: Option<String>,
    pub running_ms: Option<u64>,
    /// Whether the task passed its latest health check. Null without a check, or if the result is unknown.
    #[serde(default)]
    pub healthy: Option<bool>,
    pub task_version: u64,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The latest attempts that have ended, oldest first, without those refused for lack of capacity.
    pub ended: Vec<JobAttempt>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobAttempt {
    pub attempt: u64,
    pub state: String,
    pub node: Option<String>,
    pub task_version: u64,
    /// Whether the cluster ended the attempt, to scale down, update, move or stop the job.
    pub was_asked: bool,
    /// Whether the attempt counts toward the restart limit.
    pub counts: bool,
    /// Whether the task may still be running on a lost worker.
    pub may_run: bool,
    pub reason: String,
    /// The end of the attempt's output. Empty without permission to read it.
    pub last_lines: Vec<String>,
    #[serde(flatten)]
    pub exit: ProgramExitView,
}

impl JobSummary {
    #[must_use]
    pub fn new(job: &JobLine, waits: Option<String>) -> Self {
        let JobLine { name, version, class, desired, running, status } = job.clone();
        Self {
            name: name.to_string(),
            ownership: JobOwnership::default(),
            status,
            running,
            desired,
            class,
            version,
            waits,
        }
    }
}

impl JobDescription {
    #[must_use]
    pub fn new(details: &JobDetails, run_times: &RunTimes, waits: Option<String>) -> Self {
        let JobDetails { spec, status, instances, more } = details;
        let (stop_after_seconds, replace_after_seconds) = match spec.on_lost {
            LostPolicy::Keep => (None, None),
            LostPolicy::StopAfter(after) => (Some(after.as_secs_f64()), None),
            LostPolicy::Replace { lost_after } => (None, Some(lost_after.as_secs_f64())),
        };
        Self {
            name: spec.name.to_string(),
            ownership: spec.into(),
            status: status.clone(),
            waits,
            version: spec.version,
            task_version: spec.task_version,
            class: format!("{}/{}", spec.class.name, spec.class.version),
            program: program(spec),
            count: spec.count.into(),
            r#where: spec.requirements.selector.of_labels().to_string(),
            needs: spec.requirements.needed().to_string(),
            health: health(spec),
            has_health_check: crate::forms::has_health_check(spec),
            stopped: spec.stopped,
            stop_grace_seconds: spec.stop_grace.as_secs_f64(),
            restart: RestartPolicyView {
                when: when(spec.restart.when).to_owned(),
                pause_initial_seconds: spec.restart.pause_initial.as_secs_f64(),
                pause_max_seconds: spec.restart.pause_max.as_secs_f64(),
                restarts_max: spec.restart.restarts_max,
                window_seconds: spec.restart.window.as_secs_f64(),
            },
            on_lost: LostPolicyView { stop_after_seconds, replace_after_seconds },
            update: UpdatePolicyView {
                max_parallel: spec.update.max_parallel,
                healthy_after_seconds: spec.update.healthy_after.as_secs_f64(),
                progress_deadline_seconds: spec.update.progress_deadline.as_secs_f64(),
            },
            instances: instances.iter().map(|record| JobInstance::new(record, run_times)).collect(),
            more: *more,
        }
    }
}

impl JobInstance {
    fn new(record: &InstanceRecord, run_times: &RunTimes) -> Self {
        let place = record.place.as_ref();
        Self {
            instance: record.instance.to_string(),
            state: record.state.to_string(),
            attempt: record.attempt.0,
            node: place.map(|place| place.node.to_string()),
            task: place.zip(Jobs::task(record)).map(|(place, task)| shown(&place.node, &task)),
            running_ms: run_times.get(&record.instance).copied(),
            healthy: None,
            task_version: record.task_version,
            failures: record.failures,
            ended: record.ended.iter().filter(|ended| !ended.found_no_room()).map(JobAttempt::from).collect(),
        }
    }
}

impl From<&EndedAttempt> for JobAttempt {
    fn from(ended: &EndedAttempt) -> Self {
        Self {
            attempt: ended.attempt.0,
            state: ended.state.to_string(),
            node: ended.node.as_ref().map(ToString::to_string),
            task_version: ended.task_version,
            was_asked: ended.was_asked,
            counts: ended.counts,
            may_run: ended.may_run,
            reason: ended.reason.clone(),
            last_lines: ended.last_lines.clone(),
            exit: ProgramExit::told_in(&ended.reason).into(),
        }
    }
}

impl fmt::Display for HealthCheckView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let probe = match (&self.command, self.port, &self.http) {
            #[cfg(any(feature = "process", feature = "docker"))]
            (Some(command), ..) => phalanx_drivers::health::Probe::Command(command.clone()).to_string(),
            (_, Some(port), _) => format!("port {port}"),
            (.., Some(http)) => format!("http {http}"),
            _ => self.port_name.as_ref().map_or("a check".to_owned(), |name| format!("port {name}")),
        };
        let every = Duration::try_from_secs_f64(self.every_seconds).unwrap_or(Duration::MAX);
        let every = humantime::format_duration(every);
        write!(f, "{probe} every {every}; failure threshold: {}", self.failures_max)
    }
}
