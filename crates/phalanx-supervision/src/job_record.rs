//! The job-wide supervisor state that must survive a failover.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::name::JobName;
use crate::spec::{Count, JobSpec};

/// The state of a rolling update that has not completed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum UpdateState {
    /// Instances are being replaced, or the last ones have not been healthy for long enough.
    InProgress,
    /// No further instance is replaced until the job is applied again.
    Paused {
        /// A human-readable reason why the update paused.
        reason: String,
    },
}

/// A supervisor's persistent state for one job. The driver stores it beside the [instance records](crate::InstanceRecord), and gives it
/// to the next supervisor. Encoded, it is below 64 KiB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    pub(crate) job: JobName,
    /// The version of the spec that was supervised.
    pub(crate) version: u64,
    pub(crate) task: TaskIdentity,
    /// The `stop-after` duration with which the job's tasks were started, which limits how long they run on a
    /// disconnected worker. Does not apply to tasks whose version is unknown.
    pub(crate) stop_after: Option<Duration>,
    pub(crate) update: Option<UpdateState>,
    /// The last spec that was rolled out completely.
    pub(crate) stable: Option<JobSpec>,
}

impl JobRecord {
    /// Returns the last spec that was rolled out completely.
    #[must_use]
    pub fn stable(&self) -> Option<&JobSpec> {
        self.stable.as_ref()
    }

    /// Returns the name of the job.
    #[must_use]
    pub fn job(&self) -> &JobName {
        &self.job
    }

    /// Returns the state of the rolling update to `spec`. Returns `None` if the update has completed, or if
    /// the supervisor has not yet seen the task version of `spec`.
    #[must_use]
    pub fn update(&self, spec: &JobSpec) -> Option<UpdateState> {
        let update = self.update.clone().filter(|_| self.task == TaskIdentity::of(spec) && !spec.stopped)?;
        // Any change to the job resumes a paused update.
        Some(if self.version == spec.version { update } else { UpdateState::InProgress })
    }

    /// Returns the successor of `spec` that reverts its failed update, and the reason, if a revert is due.
    #[doc(hidden)]
    #[must_use]
    pub fn revert(&self, spec: &JobSpec) -> Option<(JobSpec, String)> {
        let Some(UpdateState::Paused { reason }) = self.update(spec) else { return None };
        Some((reverted(spec, self.stable.as_ref()?)?, reason))
    }
}

/// Returns `stable` as the successor of `spec`, if `spec` has auto-revert and another task. The result has the task of
/// `stable`, so it is never reverted in turn. It keeps the number of instances, so that it undoes no scaling.
pub(crate) fn reverted(spec: &JobSpec, stable: &JobSpec) -> Option<JobSpec> {
    let count = match (stable.count, spec.count) {
        (Count::Exactly(_), count @ Count::Exactly(_)) | (count, _) => count,
    };
    (spec.requirements.auto_reverts() && !stable.has_task_of(spec))
        .then(|| JobSpec { count, stopped: false, ..stable.clone() }.with_ownership_of(spec).after(spec))
}

/// A task version number, together with a hash of the task's definition. The hash is needed because the two
/// sides of a network partition can give the same version number to different tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskIdentity {
    pub(crate) version: u64,
    pub(crate) digest: [u8; 32],
}

impl TaskIdentity {
    pub(crate) fn of(spec: &JobSpec) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(blake3::hash(spec.class.name.as_bytes()).as_bytes());
        hasher.update(&spec.class.version.to_le_bytes()).update(&spec.body);
        Self { version: spec.task_version, digest: hasher.finalize().into() }
    }
}
