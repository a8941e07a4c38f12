//! Worker reports and task listings that the I/O driver passes to the supervisor.

use phalanx_base::{Generation, Labels, NodeId, NodeStatus};
use phalanx_placement::{Class, Metrics};

use crate::end::End;
use crate::name::Tag;
use crate::record::TaskName;

/// The current state of a worker.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeReport {
    /// The name of the worker.
    pub node: NodeId,
    /// The generation of the worker's current process.
    pub generation: Generation,
    /// The worker's status. Reporting `NotConnected` is equivalent to calling
    /// [`handle_node_lost`](crate::Supervisor::handle_node_lost).
    pub status: NodeStatus,
    /// The worker's labels.
    pub labels: Labels,
    /// The job classes that the worker supports.
    pub classes: Vec<Class>,
    /// The worker's resource utilization.
    pub metrics: Metrics,
    /// The number of tasks that the worker is running.
    pub tasks: u32,
}

/// The complete list of a worker's tagged tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// The generation of the worker process that produced the list.
    pub generation: Generation,
    /// The worker's tasks that have a tag.
    pub tasks: Vec<Found>,
}

/// A task in a worker's listing, either running or ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The job, instance and attempt of the task.
    pub tag: Tag,
    /// The worker's name for the task.
    pub task: TaskName,
    /// The task's outcome, or `None` if it is still running.
    pub end: Option<End>,
}
