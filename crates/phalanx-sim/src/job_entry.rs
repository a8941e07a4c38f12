//! What happens to the tasks of jobs, in entries of their own beside [`Entry`](crate::Entry).

use std::time::Duration;

use phalanx::{Count, Instance, InstanceName, InstanceState, LostPolicy, NodeId, Tag};
use phalanx_base::Boot;

/// Something that happened to a job that the cluster keeps at its number.
///
/// The kit writes these entries for its own jobs. A job class of yours can write them too, by
/// [`History::record_job`](crate::History::record_job): then the promises about jobs are checked for it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobEntry {
    /// The cluster is to keep a job from now on: each control node that runs knows it. Its tasks never end by themselves.
    Wanted(WantedJob),
    /// A task of a job has begun.
    Began {
        /// On which worker.
        worker: Boot,
        /// Which attempt of which instance it is.
        instance: Instance,
    },
    /// A task of a job has ended. Tasks that die with their worker need no such entry.
    Ended {
        /// On which worker.
        worker: Boot,
        /// Which attempt of which instance it was.
        instance: Instance,
    },
    /// A task of a job has finished its work without being stopped. It comes before the task's [`Ended`](Self::Ended).
    Succeeded {
        /// On which worker.
        worker: Boot,
        /// Which attempt of which instance it was.
        instance: Instance,
    },
    /// An operator is about to apply a new version of a job whose previous update has completed or stalled.
    Updating {
        /// The job.
        job: String,
        /// The version, as the job's tasks name it in [`Health`](Self::Health).
        version: u64,
        /// How many instances the update may replace at a time.
        max_parallel: u32,
    },
    /// A task of a job has begun and is not healthy yet, or has become healthy.
    Health {
        /// Which attempt of which instance it is.
        instance: Instance,
        /// The version that it runs.
        version: u64,
        /// Whether it passes its check.
        is_healthy: bool,
    },
    /// A control node has told how an attempt ended.
    ToldEnd {
        /// Which control node.
        by: Boot,
        /// Where the attempt was.
        worker: NodeId,
        /// Which attempt of which instance.
        instance: Instance,
        /// How it ended, as the control node says.
        state: InstanceState,
        /// Why, as the control node says.
        reason: String,
    },
}

/// A job that the cluster keeps at its number, as far as promises go.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WantedJob {
    /// Its name.
    pub job: String,
    /// How many tasks it has.
    pub count: Count,
    /// How many of them may be missing while workers drain.
    pub max_parallel: u32,
    /// What becomes of a task whose worker is lost.
    pub on_lost: LostPolicy,
}

impl WantedJob {
    /// What a spec asks for.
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

/// A tag in the words of a worker; `None` for one that no worker would take.
pub(crate) fn instance_of(tag: &Tag) -> Option<Instance> {
    let name = match &tag.instance {
        InstanceName::Index(index) => format!("#{index}"),
        InstanceName::Node(node) => node.to_string(),
    };
    Instance::new(tag.job.as_str(), name, tag.attempt.0).ok()
}

/// How long a job may take to have its tasks once nothing goes wrong any more.
pub(crate) const KEPT_WITHIN: Duration = Duration::from_secs(60);
