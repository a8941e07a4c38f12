//! Job events for observers. Supervision does not depend on whether the caller reads them.

use std::collections::VecDeque;

use phalanx_base::NodeId;

use crate::name::{JobName, Tag};
use crate::state::InstanceState;

/// The maximum number of unread job events. Beyond it, the oldest are dropped and counted.
pub const EVENTS_MAX: usize = 4_096;

/// The overall status of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum JobStatus {
    /// The job's instances are being started for the first time.
    #[default]
    Placing,
    /// Every instance is running or has succeeded.
    Placed,
    /// The job was placed, but at least one instance is not running.
    Degraded,
    /// Every instance has succeeded, and none will be restarted.
    Complete,
    /// The job is stopped, and none of its tasks is running.
    Stopped,
}

/// A change in a supervised job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobEvent {
    /// An attempt changed state.
    InstanceChanged {
        /// The job, instance and attempt that changed state.
        tag: Tag,
        /// The attempt's previous state.
        from: InstanceState,
        /// The attempt's new state.
        to: InstanceState,
        /// The attempt's worker, if it has one.
        node: Option<NodeId>,
        /// A human-readable reason for the change.
        reason: String,
    },
    /// The overall status of a job changed.
    JobChanged {
        /// The name of the job.
        job: JobName,
        /// The job's new status.
        status: JobStatus,
    },
    /// Some instances of a job cannot be scheduled.
    Waiting {
        /// The name of the job.
        job: JobName,
        /// The number of waiting instances.
        instances: usize,
        /// A human-readable reason, such as how many workers fail which requirement.
        reason: String,
        /// Whether the instances could still be scheduled just by waiting. If not, the job needs another
        /// worker, label or job class.
        may_pass: bool,
    },
    /// A rolling update to a new task version began.
    RolloutStarted {
        /// The name of the job.
        job: JobName,
        /// The task version that is being rolled out.
        task_version: u64,
    },
    /// Another instance of the new task version became healthy.
    RolloutProgressed {
        /// The name of the job.
        job: JobName,
        /// The number of instances that still run an older task version.
        outdated: usize,
    },
    /// A rolling update paused. No further instance is replaced until the job changes again.
    RolloutPaused {
        /// The name of the job.
        job: JobName,
        /// A human-readable reason why the update paused.
        reason: String,
    },
    /// A rolling update completed: every instance runs the new task version and is healthy.
    RolloutComplete {
        /// The name of the job.
        job: JobName,
        /// The task version that was rolled out.
        task_version: u64,
    },
    /// A removed job has no tasks or records left, and the supervisor has dropped it.
    JobRemoved {
        /// The name of the job.
        job: JobName,
    },
    /// Events before the next one were dropped, because the caller did not read them in time.
    Missed {
        /// The number of dropped events.
        count: u64,
    },
}

/// The bounded queue of job events that the caller has not read.
#[derive(Debug, Default)]
pub(crate) struct Events {
    queue: VecDeque<JobEvent>,
    missed: u64,
}

impl Events {
    pub(crate) fn push(&mut self, event: JobEvent) {
        if self.queue.len() >= EVENTS_MAX {
            self.queue.pop_front();
            self.missed += 1;
        }
        self.queue.push_back(event);
    }

    pub(crate) fn pop(&mut self) -> Option<JobEvent> {
        match std::mem::take(&mut self.missed) {
            0 => self.queue.pop_front(),
            count => Some(JobEvent::Missed { count }),
        }
    }
}
