//! The built-in operations that every worker supports. They form an ordinary job class, for which each worker
//! has a handler.
//!
//! [`WorkerHandle`](crate::WorkerHandle) has a method for each operation. The class is public so that other
//! tools can call it directly.

use phalanx_base::{Boot, Labels, NodeStatus};
use serde::{Deserialize, Serialize};

use crate::class::{JobClass, Nothing};
use crate::lifecycle::{EndSummary, TaskState};
use crate::wire::{ClassId, Instance, TaskId};

/// The job class of the built-in operations.
#[derive(Debug)]
pub enum Operations {}

impl JobClass for Operations {
    const NAME: &'static str = "phalanx.node";
    const VERSION: u32 = 1;
    type Request = Operation;
    type Reply = OperationReply;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

/// A built-in request that reads or changes a worker's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Gets the worker's identity, status, labels and job classes.
    Info,
    /// Gets the worker's status.
    Status,
    /// Lists one page of up to [`TASKS_PAGE_MAX`] unfinished tasks, ordered by ID.
    Tasks {
        /// The last task of the previous page, or `None` for the first page.
        after: Option<TaskId>,
    },
    /// Gets the worker's labels.
    Labels,
    /// Replaces the worker's labels until it restarts.
    SetLabels(Labels),
    /// Makes the worker accept new tasks.
    Ready,
    /// Makes the worker refuse new tasks.
    Standby,
    /// Makes the worker refuse new tasks and stop its running ones, except those that outlive its process.
    Stop {
        /// The time that tasks get to stop before they are killed, in milliseconds.
        grace_ms: u64,
    },
    /// Gets the worker's progress in stopping its tasks. Older workers do not support this and report it as
    /// malformed.
    Stopping,
    /// Gets the details of one running or finished task.
    Task {
        /// The task to describe.
        task: TaskId,
    },
    /// Lists one page of up to [`ENDED_TASKS_PAGE_MAX`] finished tasks that the worker retains, ordered by
    /// ID.
    EndedTasks {
        /// The last task of the previous page, or `None` for the first page.
        after: Option<TaskId>,
    },
}

/// The maximum number of tasks in one reply to [`Operation::Tasks`].
pub const TASKS_PAGE_MAX: usize = 1_024;

/// The maximum number of tasks in one reply to [`Operation::EndedTasks`]. It is lower than `TASKS_PAGE_MAX`
/// because each entry may carry a panic message.
pub const ENDED_TASKS_PAGE_MAX: usize = 512;

/// The reply to an [`Operation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationReply {
    /// The reply to [`Operation::Info`].
    Info(NodeInfo),
    /// The reply to [`Operation::Status`], or the new status after [`Operation::Ready`],
    /// [`Operation::Standby`] or [`Operation::Stop`].
    Status(NodeStatus),
    /// The reply to [`Operation::Tasks`].
    Tasks {
        /// One page of unfinished tasks, ordered by ID.
        tasks: Vec<TaskInfo>,
        /// Whether more tasks follow this page.
        more: bool,
    },
    /// The reply to [`Operation::Labels`], or the new labels after [`Operation::SetLabels`].
    Labels(Labels),
    /// The reply to [`Operation::Stopping`].
    Stopping(StopProgress),
    /// The reply to [`Operation::Task`]. `None` if the task is unknown or already forgotten.
    Task(Option<TaskDetails>),
    /// The reply to [`Operation::EndedTasks`].
    EndedTasks {
        /// One page of finished tasks, ordered by ID.
        tasks: Vec<EndedTask>,
        /// Whether more tasks follow this page.
        more: bool,
    },
}

/// The maximum number of tasks listed in the reply to [`Operation::Stopping`], which is meant for people to
/// read. Further tasks are only counted; [`Operation::Tasks`] lists them all.
pub const STOPPING_NAMED_MAX: usize = 16;

/// A worker's progress in stopping its tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopProgress {
    /// The worker's status: `Stopping` while any task that must stop with the worker is still running, then
    /// `Stopped`.
    pub status: NodeStatus,
    /// The number of running tasks.
    pub tasks: u32,
    /// The number of running tasks that were asked to stop.
    pub told: u32,
    /// Up to [`STOPPING_NAMED_MAX`] running tasks, starting with those that have the most time left.
    pub named: Vec<StoppingTask>,
}

/// A running task in a worker's [`StopProgress`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppingTask {
    /// The task's ID.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// The milliseconds left until the task is killed. `None` if it was not asked to stop.
    pub ends_in_ms: Option<u64>,
}

/// A worker's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The worker's name and generation.
    pub boot: Boot,
    /// The worker's status.
    pub status: NodeStatus,
    /// The number of running tasks.
    pub tasks: u32,
    /// The worker's labels.
    pub labels: Labels,
    /// The job classes that the worker has handlers for, including the built-in ones.
    pub classes: Vec<ClassId>,
    /// The version of this library that the worker was built with.
    pub version: String,
}

/// A summary of an unfinished task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskInfo {
    /// The task's ID.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<Instance>,
    /// The task's current state.
    pub state: TaskState,
}

/// A summary of a finished task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedTask {
    /// The task's ID.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// The job, instance and attempt that the task belonged to, if any.
    pub instance: Option<Instance>,
    /// How long the task ran, in milliseconds.
    pub ran_ms: u64,
    /// The time since the task ended, in milliseconds.
    pub ended_ms_ago: u64,
    /// How the task ended.
    pub end: EndSummary,
}

/// A worker's record of a running or finished task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDetails {
    /// The task's ID.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<Instance>,
    /// The task's current state.
    pub state: TaskState,
    /// How long the task has run, in milliseconds. For a task that is still `Starting`, how long it has
    /// waited.
    pub running_ms: u64,
    /// The time since the task ended, in milliseconds. `None` if it has not ended.
    pub ended_ms_ago: Option<u64>,
    /// How the task ended. `None` if it has not ended.
    pub end: Option<EndSummary>,
    /// The task's last log lines, oldest first, up to [`LOG_LINES_MAX`](crate::LOG_LINES_MAX).
    pub log: Vec<String>,
}
