//! The notifications that a control node sends its subscribers about the workers that it hosts.

use phalanx_base::{Fence, NodeId, NodeStatus};

use crate::lifecycle::EndSummary;
use crate::wire::{ClassId, Instance, TaskId};

/// A change to the workers whose proxies this node hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerChange {
    /// A worker's status or hosting changed.
    Status {
        /// The worker's name.
        worker: NodeId,
        /// The worker's new status. `NotConnected` if its link is lost.
        status: NodeStatus,
        /// The fencing token under which this node hosts the worker's proxy, or `None` if it does not host
        /// it.
        hosted: Option<Fence>,
    },
    /// A worker's labels changed.
    Labelled {
        /// The worker's name.
        worker: NodeId,
    },
    /// A task is running on a worker. Each owner reports this once, when it starts the task or first learns
    /// of it, so a new owner reports it again after a move. Use the task ID to detect duplicates.
    TaskStarted {
        /// The worker that runs the task.
        worker: NodeId,
        /// The task's ID.
        task: TaskId,
        /// The task's job class.
        class: ClassId,
        /// The job, instance and attempt that the task belongs to, if any.
        instance: Option<Instance>,
    },
    /// A task that this node reported as started has ended. The worker's current owner reports this once. It
    /// is never reported if the worker is permanently lost.
    TaskEnded {
        /// The worker that ran the task.
        worker: NodeId,
        /// The task's ID.
        task: TaskId,
        /// The task's job class.
        class: ClassId,
        /// The job, instance and attempt that the task belonged to, if any.
        instance: Option<Instance>,
        /// How the task ended. `Lost` if the worker has restarted in the meantime.
        end: EndSummary,
    },
    /// Task events were redelivered after a lost link or a move, and were dropped as duplicates by sequence
    /// number.
    Redelivered {
        /// The number of duplicate events.
        count: u64,
    },
    /// More than half of the workers that this node hosts were lost within 30 seconds without a graceful
    /// shutdown. A network failure is then more likely than a failure of the workers. Reported once, and only
    /// if the node hosted at least four workers. The condition lasts until
    /// [`WorkerChange::MassFailureEnded`].
    MassFailure {
        /// The number of workers that were lost.
        lost: usize,
        /// The total number of workers that this node knows, including the lost ones.
        known: usize,
    },
    /// A mass failure is over: most of the lost workers have returned, or have been gone long enough to be
    /// forgotten.
    MassFailureEnded,
}
