//! The protocol types for missing workers.

use phalanx::{Fence, Generation, Instance, Labels, MissingWorker, NodeId};
use serde::{Deserialize, Serialize};

use crate::convert::class;

/// A worker that disconnected without leaving gracefully and has not returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingNode {
    /// The worker's name.
    pub node: NodeId,
    /// The time when the worker went missing, in milliseconds since the Unix epoch by the clock of the
    /// control node that noticed.
    pub since_unix_ms: u64,
    /// The worker's last known generation, which changes with each restart.
    pub generation: Generation,
    /// The control node that last hosted the worker.
    pub owner: NodeId,
    /// The fencing token that the worker issued to the control node that last hosted it.
    pub fence: Fence,
    /// The number of tasks that the worker was running, if known.
    pub tasks: Option<u32>,
    /// The worker's last known labels.
    pub labels: Labels,
    /// The worker's last known job classes, as `name/version`.
    pub classes: Vec<String>,
    /// The tasks that the worker is known to have been running. The list may be incomplete.
    pub running: Vec<MissingTask>,
}

/// A task that was running on a worker when the worker went missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingTask {
    /// The task's ID, if known.
    pub task: Option<String>,
    /// The task's job class, as `name/version`.
    pub class: String,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<Instance>,
}

impl MissingNode {
    /// Creates a record that has only the worker's name, the time it went missing, and its last owner.
    #[must_use]
    pub fn new(node: NodeId, since_unix_ms: u64, owner: NodeId) -> Self {
        Self {
            node,
            since_unix_ms,
            generation: Generation::from_u64(0),
            owner,
            fence: Fence::default(),
            tasks: None,
            labels: Labels::default(),
            classes: Vec::new(),
            running: Vec::new(),
        }
    }
}

impl MissingTask {
    /// Creates a record from a task's ID, job class and job instance.
    #[must_use]
    pub fn new(task: Option<String>, class: String, instance: Option<Instance>) -> Self {
        Self { task, class, instance }
    }
}

impl From<&MissingWorker> for MissingNode {
    fn from(worker: &MissingWorker) -> Self {
        let running = worker.running.iter().map(|task| MissingTask {
            task: task.task.as_ref().map(ToString::to_string),
            class: class(&task.class),
            instance: task.instance.clone(),
        });
        Self {
            node: worker.node.clone(),
            since_unix_ms: worker.since_unix_ms,
            generation: worker.generation,
            owner: worker.owner.clone(),
            fence: worker.fence,
            tasks: worker.tasks,
            labels: worker.labels.clone(),
            classes: worker.classes.iter().map(class).collect(),
            running: running.collect(),
        }
    }
}
