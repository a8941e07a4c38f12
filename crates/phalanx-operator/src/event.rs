//! Cluster events in the form in which a node sends them to operators.

use bytes::Bytes;
use phalanx::{Address, Boot, Fence, Instance, NodeId, NodeStatus, TaskState};
use serde::{Deserialize, Serialize};

/// A numbered cluster event, as a node reports it to operators.
///
/// Numbers are consecutive until the node restarts. An [`EventKind::Missed`] replaces events that the node no
/// longer retains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToldEvent {
    /// The event's sequence number on the reporting node.
    pub number: u64,
    /// The time of the event, in milliseconds since the Unix epoch by the reporting node's clock.
    pub unix_ms: u64,
    /// The type of the event, with its details.
    pub kind: EventKind,
}

/// The type and details of a cluster event. The variant order is the wire format: only append variants, and
/// never remove one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A control node joined the cluster, or restarted.
    Joined {
        /// The name and generation of the control node.
        node: Boot,
        /// The control node's advertised address, if known.
        address: Option<Address>,
    },
    /// A control node that was suspect or down is alive again.
    Up(Boot),
    /// A control node stopped responding, and is suspected of having failed.
    Suspect(Boot),
    /// A control node has been unreachable for so long that it is considered down.
    Down(Boot),
    /// A control node left the cluster gracefully.
    Left(Boot),
    /// A control node was removed from the cluster, or forgotten.
    Removed(Boot),
    /// An operator removed the reporting node from the cluster.
    Expelled,
    /// The reporting node can no longer reach a majority of the control nodes.
    PartitionOccurred,
    /// The reporting node can reach a majority of the control nodes again.
    PartitionHealed,
    /// The roster of control nodes changed.
    RosterUpdated {
        /// The new version of the roster.
        version: u64,
    },
    /// The status of a worker that the reporting node hosts, or used to host, changed.
    Worker {
        /// The name of the worker.
        node: NodeId,
        /// The worker's new status.
        status: NodeStatus,
        /// The fencing token that the worker issued to the node that reports this event. `None` if that node
        /// does not host the worker.
        hosted: Option<Fence>,
    },
    /// A worker's labels changed.
    Labelled {
        /// The name of the worker.
        node: NodeId,
    },
    /// Duplicate task events were received and dropped.
    Redelivered {
        /// The number of duplicate events.
        count: u64,
    },
    /// The reporting node lost most of its workers in a short time.
    MassFailure {
        /// The number of workers that were lost.
        lost: u32,
        /// The number of workers that the node knew.
        known: u32,
    },
    /// A mass failure is over: most of the lost workers have returned or were forgotten.
    MassFailureEnded,
    /// A node broadcast an application-defined message to all nodes.
    User {
        /// The node that sent the message.
        from: NodeId,
        /// The name of the message.
        name: String,
        /// The body of the message.
        payload: Bytes,
    },
    /// The node discarded events before this reader received them.
    Missed {
        /// The number of events that the reader missed.
        count: u64,
    },
    /// A notice of possibly lost events. The reader asked to resume from an event number that belongs to
    /// another node, or that dates from before a restart. The events between that number and the next event
    /// are unknown.
    Gap {
        /// The event number that the reader tried to resume from.
        after: u64,
    },
    /// Two or more other control nodes went down together, which suggests a network partition.
    PartitionSuspected {
        /// The control nodes that became unreachable.
        away: Vec<NodeId>,
    },
    /// All control nodes of a suspected network partition have returned or were removed.
    PartitionEnded,
    /// A task started on a worker that the reporting node hosts.
    TaskStarted(TaskTold),
    /// A task ended on a worker that the reporting node hosts.
    TaskStopped {
        /// The task that ended.
        task: TaskTold,
        /// The task's final state.
        state: TaskState,
        /// A human-readable description of how the task ended.
        reason: String,
    },
    /// A job that the reporting node supervises, or one of its instances, changed.
    Job {
        /// The name of the job.
        job: String,
        /// The attempt that the event concerns, as `job[instance]#attempt`. `None` if it concerns the whole
        /// job.
        attempt: Option<String>,
        /// The worker of the attempt, if it has one.
        node: Option<NodeId>,
        /// A keyword for the change: the new state of the instance or job, or a rollout stage such as
        /// `rollout-started`.
        what: String,
        /// Human-readable details of the change. May be empty.
        reason: String,
    },
}

/// The identity of a task in an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskTold {
    /// The worker that runs the task.
    pub node: NodeId,
    /// The task's ID.
    pub task: String,
    /// The task's job class, as `name/version`.
    pub class: String,
    /// The job, instance and attempt that the task belongs to, or `None` if it is not part of a job.
    pub instance: Option<Instance>,
}
