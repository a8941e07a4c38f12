//! The control node's side of worker sessions, without I/O: [`ShardCore`] and its proxies.
//!
//! A [`Proxy`] is the control node's end of one worker's session. It claims, redirects or hands over the
//! worker as the [`Steward`](crate::Steward) ownership policy decides, forwards calls, and passes events to
//! their handler. Proxies are independent of each other. A shard routes input to them and manages their
//! timers, so that one async task can drive thousands.
//!
//! After any `handle_…` call, drain [`ShardCore::poll_transmit`], [`ShardCore::poll_ending`] and
//! [`ShardCore::poll_event`]. Call [`ShardCore::handle_timeout`] once the time from
//! [`ShardCore::poll_timeout`] has passed. The caller supplies the current time.

mod absence;
mod block_reason;
mod blockers;
mod boots;
mod calls;
mod change_log;
mod claim;
mod drain;
mod event_logs;
mod events;
mod failover;
mod handover;
mod heartbeat;
mod hosting;
mod in_flight;
mod incoming_handover;
mod limits;
mod loss;
mod mass;
mod missing;
mod notices;
mod outgoing_handover;
mod placement;
mod proxy;
mod shard;

pub use block_reason::BlockReason;
pub use drain::{BLOCKED_NAMED_MAX, Blocked, DrainProgress};
pub use mass::{LossCounts, MASS_KNOWN_MIN, MASS_WINDOW, MassChange, MassFailure};
pub use missing::{MISSED_TASKS_MAX, MissedTask, MissedWorker};
pub(crate) use notices::{BatchDetails, Naming, Notices};
pub use proxy::{Proxy, WorkerLink};
pub use shard::{Forgotten, ShardCore};

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Fence, Generation, NodeId, NodeStatus, TraceParent};

use self::change_log::ChangeLog;
use crate::counts::HandoverCounts;
use crate::exit_status::TaskEnding;
use crate::lifecycle::EndSummary;
use crate::outcome::Outcome;
use crate::ownership::WorkerHistory;
use crate::session::LinkNumber;
use crate::transmit::Transmit;
use crate::wire::{
    CallId, ClassId, Declined, EventBody, Frame, Instance, Message, Offer, TaskId, Verb, Wanted, rule,
};

/// The reason why a worker's link ended, as far as the control node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkEnd {
    /// The cause is unknown. The worker may be alive and may reconnect.
    Lost,
    /// The worker announced that it is stopping.
    Left,
    /// The worker's process exited without leaving gracefully.
    Gone,
    /// This node closed the link to make the worker reconnect, so the worker will be back shortly.
    Renewed,
}

/// A call to a worker, as submitted to the worker's proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyCall {
    /// The call's ID.
    pub id: CallId,
    /// The generation of the worker process that the call is addressed to.
    pub generation: Generation,
    /// The time at which the caller stops waiting.
    pub deadline: Instant,
    /// The operation that the call requests.
    pub verb: Verb,
}

/// An action or notification that a [`ShardCore`] passes to its I/O driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlEvent {
    /// Open the lane on which the worker sends its events.
    OpenEventLane(LinkNumber),
    /// Deliver a call's outcome to its caller.
    Reply(CallId, Outcome),
    /// Pass this batch to the class's event handler in order, then call `handle_handled`.
    Handle(Handle),
    /// A worker's status has changed. The status is `NotConnected` if its link is lost.
    Status {
        /// The worker whose status changed.
        worker: NodeId,
        /// The worker's current status.
        status: NodeStatus,
        /// The fencing token under which this node hosts the worker, or `None` if it does not host it.
        hosted: Option<Fence>,
    },
    /// A worker has new labels.
    Labelled(NodeId),
    /// A task has started on a worker. Emitted once, when this node first learns of the task.
    TaskStarted {
        /// The worker that runs the task.
        worker: NodeId,
        /// The task that started.
        task: TaskId,
        /// The task's job class.
        class: ClassId,
        /// The job instance and attempt that the task runs, if it belongs to a job.
        instance: Option<Instance>,
    },
    /// A task whose start was reported has ended.
    TaskEnded {
        /// The worker that ran the task.
        worker: NodeId,
        /// The task that ended.
        task: TaskId,
        /// The task's job class.
        class: ClassId,
        /// The job instance and attempt that the task ran, if it belonged to a job.
        instance: Option<Instance>,
        /// A summary of how the task ended.
        end: EndSummary,
    },
    /// This node no longer receives the worker's events. The driver must drop the event handler states of the
    /// worker's tasks.
    Forgotten(NodeId),
    /// The number of duplicate events that were detected by their sequence numbers and dropped.
    Redelivered(u64),
    /// Ask the worker's current owner to offer the worker to this node.
    Want {
        /// The current owner, according to the worker.
        from: NodeId,
        /// The handover request to send.
        wanted: Wanted,
    },
    /// Offer a worker to another control node.
    Offer {
        /// The control node that should take over the worker.
        to: NodeId,
        /// The handover offer to send.
        offer: Offer,
        /// The tasks whose handler states must be added to the offer, because they are too large for the
        /// worker to store.
        states_of: Vec<TaskId>,
    },
    /// Decline a handover offer, so that the current owner keeps hosting the worker.
    Decline {
        /// The control node that made the offer.
        to: NodeId,
        /// The decline message to send.
        declined: Declined,
    },
    /// Close a link because its peer violated the protocol or timed out.
    CloseLink(LinkNumber, &'static str),
}

/// A batch of entries from one task's event log, to be passed to the event handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handle {
    /// The worker that runs the task.
    pub worker: NodeId,
    /// The generation of the worker process that runs the task.
    pub generation: Generation,
    /// The task that emitted the events.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// If set, the handler must discard its state and restart from this checkpoint, because another node has
    /// handled events in the meantime.
    pub restore: Option<Option<Bytes>>,
    /// The event log entries to handle, each paired with the first sequence number that it covers.
    pub entries: Vec<(u64, EventBody)>,
}

/// The classes whose events this node handles.
#[derive(Debug, Clone, Default)]
struct HandledClasses {
    /// `None` means all classes.
    classes: Option<Arc<SortedSet<ClassId>>>,
    /// The classes whose handlers await the ends of their tasks, with the absence after which a task is lost.
    lost_after: Arc<SortedMap<ClassId, Duration>>,
}

impl HandledClasses {
    fn has(&self, class: &ClassId) -> bool {
        self.classes.as_ref().is_none_or(|classes| classes.contains(class))
    }

    fn lost_after(&self, class: &ClassId) -> Option<Duration> {
        self.lost_after.get(class).copied()
    }
}

/// The maximum number of queued exit statuses. This queue and the queue of traced batches are bounded because
/// an I/O driver written for an older version never polls them.
const EXIT_STATUSES_MAX: usize = 1_024;
const TRACED_BATCHES_MAX: usize = 1_024;

/// The traces of the events in a batch, by sequence number.
pub(crate) type EventTraces = Vec<(u64, TraceParent)>;

/// An action for this crate's own I/O driver. [`ControlEvent`] is released, and cannot gain variants.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DriverRequest {
    /// Drop the futures of the event handlers that run for this boot of a worker.
    CancelHandlers(NodeId, Generation),
    /// Query the tasks of a worker that has restarted, and pass them to [`ShardCore::handle_survivors`].
    ListSurvivors(NodeId, Generation),
    /// Stop a task that has been declared lost, because its worker has returned.
    StopLost(NodeId, Generation, TaskId),
}

/// The output of the proxies that the I/O driver has not yet acted on. The driver drains it after each call.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    transmits: VecDeque<Transmit>,
    events: VecDeque<ControlEvent>,
    /// `None` if the driver does not poll for requests.
    requests: Option<VecDeque<DriverRequest>>,
    /// The exit statuses that workers reported. Each status is queued before the event that reports the end
    /// of its task.
    exit_statuses: VecDeque<(NodeId, TaskId, TaskEnding)>,
    /// The trace of the message that is being processed.
    trace: Option<TraceParent>,
    /// The traces of the event batches queued for handlers.
    traces: VecDeque<(NodeId, TaskId, EventTraces)>,
    /// The details of the queued batches whose handlers await ends, in the order of the batches.
    details: VecDeque<(TaskId, BatchDetails)>,
    /// Cumulative counts of handover outcomes. Unlike the queues, these are never drained.
    handovers: HandoverCounts,
    /// The workers for which [`ShardCore::hosted`] may return something new. This is never drained either.
    changes: ChangeLog,
    history: Option<Arc<dyn WorkerHistory>>,
}

impl Effects {
    fn send(&mut self, link: LinkNumber, message: impl Into<Message>) {
        self.transmit(link, message.into().to_frame());
    }

    #[inline]
    fn transmit(&mut self, link: LinkNumber, frame: Frame) {
        let lane = rule(frame.kind).expect("every message kind has a rule in the wire table").lane;
        self.transmits.push_back(Transmit { link, lane, frame });
    }

    fn event(&mut self, event: ControlEvent) {
        self.events.push_back(event);
    }

    fn request(&mut self, request: DriverRequest) {
        if let Some(requests) = &mut self.requests {
            requests.push_back(request);
        }
    }

    fn exit_status(&mut self, worker: NodeId, task: TaskId, exit_status: TaskEnding) {
        if self.exit_statuses.len() == EXIT_STATUSES_MAX {
            self.exit_statuses.pop_front();
        }
        self.exit_statuses.push_back((worker, task, exit_status));
    }

    /// Queues the trace contexts for the next batch of events that is passed to the task's event handler.
    fn traces(&mut self, worker: NodeId, task: TaskId, traces: EventTraces) {
        if self.traces.len() == TRACED_BATCHES_MAX {
            self.traces.pop_front();
        }
        self.traces.push_back((worker, task, traces));
    }
}

#[cfg(test)]
mod tests;
