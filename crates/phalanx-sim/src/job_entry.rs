//! History entries about the tasks of jobs, which supplement [`Entry`](crate::Entry).

use std::time::Duration;

use phalanx::{Count, Instance, InstanceName, InstanceState, LostPolicy, NodeId, Tag};
use phalanx_base::Boot;

/// An event in the life of a supervised job.
///
/// The simulator records these entries for its built-in jobs. Record them with
/// [`History::record_job`](crate::History::record_job) to have the job properties checked for your own job
/// class.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobEntry {
    /// The cluster has acknowledged this job, and must keep it running from now on. The job's
    /// tasks never exit on their own.
    Wanted(WantedJob),
    /// A task of a job started.
    Began {
        /// The worker that runs the task.
        worker: Boot,
        /// The task's job, instance and attempt.
        instance: Instance,
    },
    /// A task of a job ended. This entry need not be recorded for a task that dies together with its worker.
    Ended {
        /// The worker that ran the task.
        worker: Boot,
        /// The task's job, instance and attempt.
        instance: Instance,
    },
    /// A task of a job finished its work without being stopped. Precedes the task's [`Ended`](Self::Ended)
    /// entry.
    Succeeded {
        /// The worker that ran the task.
        worker: Boot,
        /// The task's job, instance and attempt.
        instance: Instance,
    },
    /// An operator is about to apply a new version of a job whose previous update has completed or stalled.
    Updating {
        /// The name of the job.
        job: String,
        /// The new version, as the job's tasks report it in [`Health`](Self::Health).
        version: u64,
        /// How many instances the update may replace at a time.
        max_parallel: u32,
    },
    /// A task of a job started and is not healthy yet, or became healthy.
    Health {
        /// The task's job, instance and attempt.
        instance: Instance,
        /// The job version that the task runs.
        version: u64,
        /// Whether the task passes its health check.
        is_healthy: bool,
    },
    /// A control node reported how an attempt ended.
    ToldEnd {
        /// The control node that made the report.
        by: Boot,
        /// The worker that ran the attempt.
        worker: NodeId,
        /// The job, instance and attempt that ended.
        instance: Instance,
        /// The terminal state that the control node reported.
        state: InstanceState,
        /// The reason that the control node reported.
        reason: String,
    },
}

/// The parts of a job spec that the property checkers need.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WantedJob {
    /// The name of the job.
    pub job: String,
    /// The number of tasks that the job should have.
    pub count: Count,
    /// The maximum number of the job's tasks that are allowed to be down at once while workers drain.
    pub max_parallel: u32,
    /// The policy for a task whose worker is lost.
    pub on_lost: LostPolicy,
}

impl WantedJob {
    /// Extracts the checked fields from a job spec.
    #[must_use]
    pub fn of(spec: &phalanx::JobSpec) -> Self {
        Self {
            job: spec.name.to_string(),
            count: spec.count,
            max_parallel: spec.update.max_parallel,
            on_lost: spec.on_lost,
        }
    }
}

/// Converts a tag to the [`Instance`] that a worker sees. Returns `None` if a worker would reject the tag.
pub(crate) fn instance_of(tag: &Tag) -> Option<Instance> {
    let name = match &tag.instance {
        InstanceName::Index(index) => format!("#{index}"),
        InstanceName::Node(node) => node.to_string(),
    };
    Instance::new(tag.job.as_str(), name, tag.attempt.0).ok()
}

/// Time after the last fault within which every job must have all its tasks.
pub(crate) const JOBS_RUNNING_WITHIN: Duration = Duration::from_secs(60);
