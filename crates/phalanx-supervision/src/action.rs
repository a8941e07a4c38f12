//! The actions that a supervisor asks its I/O driver to perform.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Generation, NodeId};
use phalanx_placement::Class;

use crate::name::Tag;
use crate::record::{InstanceRecord, TaskName};

/// An action that the supervisor asks its I/O driver to perform. Each variant names the method that reports
/// its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Persist this instance record, replacing the previous one. The driver confirms it once with
    /// [`handle_recorded`](crate::Supervisor::handle_recorded). The attempt is not started before that.
    Record(Box<InstanceRecord>),
    /// Delete this instance record from the store. The driver does not confirm it.
    Forget(Box<InstanceRecord>),
    /// Start a task. The driver reports the worker's response once with
    /// [`handle_start_answered`](crate::Supervisor::handle_start_answered), and the task's end with
    /// [`handle_ended`](crate::Supervisor::handle_ended).
    Start {
        /// The job, instance and attempt of the task. The worker includes this tag in its task listings.
        tag: Tag,
        /// The worker to start the task on.
        node: NodeId,
        /// The worker's generation. A worker process of any other generation must not start the task.
        generation: Generation,
        /// The job class of the task.
        class: Class,
        /// The task's input, encoded by its job class.
        body: Bytes,
        /// How long the worker may be without an owner before it stops the task itself.
        stop_after: Option<Duration>,
    },
    /// Ask a task to stop, and kill it after the grace period. The driver responds with
    /// [`handle_ended`](crate::Supervisor::handle_ended), even if the worker does not know the task. The
    /// action is repeated until an end is reported.
    Stop {
        /// The job, instance and attempt of the task to stop.
        tag: Tag,
        /// The worker that runs the task.
        node: NodeId,
        /// The name by which the worker identifies the task.
        task: TaskName,
        /// How long the task has to exit before it is killed.
        grace: Duration,
    },
    /// Request the list of a worker's tasks. The driver responds once with
    /// [`handle_listing`](crate::Supervisor::handle_listing).
    List {
        /// The worker to query.
        node: NodeId,
        /// The sequence number of this request, to be passed back with the response.
        listing: u64,
        /// The tasks that the supervisor expects on the worker. For each one that is no longer running, the
        /// response reports how it ended, if the worker remembers.
        known: Vec<(Tag, TaskName)>,
    },
}
