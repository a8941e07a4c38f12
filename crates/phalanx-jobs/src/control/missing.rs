//! Details of a missing worker: one that was hosted here and disconnected without leaving gracefully.

use std::time::{Duration, Instant};

use phalanx_base::{Fence, Generation, Labels, NodeId};

use super::Proxy;
use crate::wire::{ClassId, Instance, TaskId};

/// The maximum number of tasks listed for a missing worker, to keep the report readable. The rest are only
/// counted.
pub const MISSED_TASKS_MAX: usize = 16;

/// A missing worker: its link was lost while this node hosted it, and it had not announced that it would
/// stop.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissedWorker {
    /// The worker's name.
    pub worker: NodeId,
    /// The generation of the worker's last known process.
    pub generation: Generation,
    /// The fencing token under which this node hosted the worker.
    pub fence: Fence,
    /// The time since the worker's link was lost.
    pub lost_for: Duration,
    /// The number of running tasks in the worker's last report.
    pub tasks: u32,
    /// The worker's last known labels.
    pub labels: Labels,
    /// The job classes that the worker supported.
    pub classes: Vec<ClassId>,
    /// Up to [`MISSED_TASKS_MAX`] of the tasks that were running on the worker.
    pub running: Vec<MissedTask>,
}

/// A task that was running on a missing worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissedTask {
    /// The task's ID.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// The job instance and attempt that the task ran, if it belongs to a job.
    pub instance: Option<Instance>,
}

impl Proxy {
    /// Stops counting the worker as missing if another control node hosts it under a later grant than this node had.
    /// An earlier grant only means that the other node has yet to notice its own loss.
    pub(super) fn handle_rehosted(&mut self, generation: Generation, fence: Fence) {
        let own = self.boots.current().map(|logs| (logs.generation(), self.last_fence));
        if own < Some((generation, fence))
            && let Some(loss) = &mut self.loss
        {
            loss.is_missed = false;
        }
    }

    /// Returns the worker's details if it disconnected without leaving gracefully. Returns `None` for the
    /// worker that is built into a control node, because the membership protocol tracks control nodes.
    pub(crate) fn missed(&self, now: Instant) -> Option<MissedWorker> {
        let loss = self.loss.filter(|loss| loss.is_missed && !self.is_control_node())?;
        let logs = self.boots.current()?;
        let running = logs.running().take(MISSED_TASKS_MAX);
        Some(MissedWorker {
            worker: self.worker.clone(),
            generation: logs.generation(),
            fence: self.last_fence,
            lost_for: now.saturating_duration_since(loss.at),
            tasks: self.reported.tasks,
            labels: self.reported.labels.clone(),
            classes: self.reported.classes.clone(),
            running: running
                .map(|(task, class, instance)| MissedTask {
                    task: task.clone(),
                    class: class.clone(),
                    instance: instance.cloned(),
                })
                .collect(),
        })
    }
}
