//! The cluster event types, and the subscription that reads them.

use bytes::Bytes;
use phalanx_base::{Fence, NodeId, NodeStatus};
use phalanx_jobs::wire::{ClassId, Instance, TaskId};
use phalanx_jobs::{EndSummary, WorkerChange};
use phalanx_membership::MemberEvent;
use tokio::sync::watch;

use super::event_log::{EventLog, Read};

/// An event in the cluster, as observed by one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterEvent {
    /// The state of a control node or the roster changed.
    Member(MemberEvent),
    /// The status of a worker that this node hosts or hosted changed. On a worker, this reports its own
    /// status.
    Worker {
        /// The worker whose status changed.
        worker: NodeId,
        /// The worker's new status.
        status: NodeStatus,
        /// The fencing token under which this node hosts the worker, or `None` if it does not host the
        /// worker.
        hosted: Option<Fence>,
    },
    /// The labels of a worker that this node hosts changed.
    Labelled {
        /// The worker whose labels changed.
        worker: NodeId,
    },
    /// A task is running on a worker. Each control node that hosts the worker reports this once, when it
    /// starts the task or first learns of it. The event is therefore repeated after the worker moves to
    /// another control node. Use the task's ID to detect duplicates.
    TaskStarted {
        /// The worker that runs the task.
        worker: NodeId,
        /// The task's ID.
        task: TaskId,
        /// The task's job class.
        class: ClassId,
        /// The job, instance and attempt of the task, if it belongs to a job.
        instance: Option<Instance>,
    },
    /// A task that was reported as started has ended. The control node that hosts the worker at that time
    /// reports this. It is never reported for a worker that is permanently lost.
    TaskStopped {
        /// The worker that ran the task.
        worker: NodeId,
        /// The task's ID.
        task: TaskId,
        /// The task's job class.
        class: ClassId,
        /// The job, instance and attempt of the task, if it belonged to a job.
        instance: Option<Instance>,
        /// How the task ended, including the message if it panicked.
        end: EndSummary,
    },
    /// Task events were delivered again after a lost link or a worker's move, and were dropped as duplicates.
    Redelivered {
        /// The number of duplicates.
        count: u64,
    },
    /// More than half of the workers that this node hosts (at least four) were lost within 30 seconds without
    /// stopping gracefully. A network failure is the likely cause, so they are probably still running.
    /// Reported once per mass failure.
    MassFailure {
        /// The number of lost workers.
        lost: usize,
        /// The number of workers that this node knew, including the lost ones.
        known: usize,
    },
    /// Most of the workers that were lost in a mass failure have returned, or have been gone long enough to
    /// be forgotten.
    MassFailureEnded,
    /// Two or more other control nodes went down within ten seconds without leaving gracefully, which
    /// suggests a network partition. Each side that observes this reports it. A side without a majority is
    /// certain of the partition, and also reports [`MemberEvent::PartitionOccurred`].
    PartitionSuspected {
        /// The control nodes that went down. Nodes that go down later are not included.
        away: Vec<NodeId>,
    },
    /// All control nodes that went down in a [suspected partition](ClusterEvent::PartitionSuspected) have
    /// returned or been removed.
    PartitionEnded,
    /// A job that this node supervises changed.
    Job(phalanx_supervision::JobEvent),
    /// A control node broadcast an application-defined message with
    /// [`Control::publish`](crate::Control::publish).
    User {
        /// The control node that published the message.
        from: NodeId,
        /// The name under which the message was published.
        name: String,
        /// The body of the message.
        payload: Bytes,
    },
    /// Events were evicted from the log before this subscriber read them, because it was too slow or resumed
    /// too late.
    Missed {
        /// The number of missed events.
        count: u64,
    },
    /// A notice that events may have been lost. The subscriber asked to resume from an event number that this
    /// node has not issued since it last started, so any number of events may be missing before the next one.
    Gap {
        /// The event number from which the subscriber tried to resume.
        after: u64,
    },
}

impl ClusterEvent {
    /// Returns the size of the event's application-defined name and payload, or 0 for other events.
    pub(crate) fn payload_bytes(&self) -> usize {
        match self {
            Self::User { name, payload, .. } => name.len() + payload.len(),
            _ => 0,
        }
    }
}

impl From<MemberEvent> for ClusterEvent {
    fn from(event: MemberEvent) -> Self {
        match event {
            MemberEvent::Missed(count) => Self::Missed { count },
            event => Self::Member(event),
        }
    }
}

impl From<WorkerChange> for ClusterEvent {
    fn from(change: WorkerChange) -> Self {
        match change {
            WorkerChange::Status { worker, status, hosted } => Self::Worker { worker, status, hosted },
            WorkerChange::Labelled { worker } => Self::Labelled { worker },
            WorkerChange::Redelivered { count } => Self::Redelivered { count },
            WorkerChange::MassFailure { lost, known } => Self::MassFailure { lost, known },
            WorkerChange::MassFailureEnded => Self::MassFailureEnded,
            WorkerChange::TaskStarted { worker, task, class, instance } => {
                Self::TaskStarted { worker, task, class, instance }
            }
            WorkerChange::TaskEnded { worker, task, class, instance, end } => {
                Self::TaskStopped { worker, task, class, instance, end }
            }
        }
    }
}

/// An event with its sequence number on the reporting node. Numbers increase, also across restarts of a node
/// that keeps its store. Each node numbers its events independently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NumberedEvent {
    /// The event's sequence number, which is below 2^53.
    pub number: u64,
    /// When the node learned of the event, in milliseconds since the Unix epoch by its clock.
    pub unix_ms: u64,
    /// The event itself.
    pub event: ClusterEvent,
}

/// A subscription to one node's cluster events, in order. Each subscription has its own position, and a slow
/// one blocks nothing: the node buffers the last 16,384 events and reports how many were missed.
///
/// # Examples
///
/// ```
/// use phalanx::ClusterEvent;
///
/// # async fn example(control: phalanx::Control) -> Result<(), Box<dyn std::error::Error>> {
/// let mut events = control.subscribe();
/// while let Some(event) = events.next().await {
///     match event {
///         ClusterEvent::Worker { worker, status, .. } => println!("{worker} is {status}"),
///         ClusterEvent::TaskStarted { worker, task, .. } => println!("{worker} started {task}"),
///         ClusterEvent::Missed { count } => eprintln!("missed {count} events"),
///         _ => {}
///     }
/// }
/// # Ok(()) }
/// ```
pub struct ClusterEvents {
    log: EventLog,
    last: watch::Receiver<u64>,
    after: u64,
}

phalanx_base::opaque_debug!(ClusterEvents);

impl ClusterEvents {
    pub(crate) fn new(log: EventLog, last: watch::Receiver<u64>, after: u64) -> Self {
        Self { log, last, after }
    }

    /// Waits for the next event. Returns `None` once the node has stopped. Cancellation safe.
    pub async fn next(&mut self) -> Option<ClusterEvent> {
        Some(self.next_numbered().await?.event)
    }

    /// Waits for the next event and its number, which can be passed to
    /// [`subscribe_since`](crate::Control::subscribe_since). Returns `None` once the node has stopped.
    /// Cancellation safe.
    pub async fn next_numbered(&mut self) -> Option<NumberedEvent> {
        loop {
            self.last.mark_unchanged();
            match self.log.read(self.after) {
                Read::Event(event) => {
                    self.after = event.number;
                    return Some(event);
                }
                Read::Closed => return None,
                // This subscription keeps the sender alive, so `changed` cannot fail.
                Read::Empty => drop(self.last.changed().await),
            }
        }
    }
}
