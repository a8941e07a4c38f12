//! A hook that reports a worker's decisions as they are made, for checking invariants.
//!
//! Unlike the log, this is meant for programs, such as a simulator that checks a run against the system's
//! guarantees.

use std::time::Duration;

use phalanx_base::{Boot, Fence, Generation};

use crate::wire::{CallId, EventBody, TaskId};

/// A decision that a worker made, as reported to an [`Observer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Observation<'a> {
    /// The worker accepted a control node as its owner.
    Granted {
        /// The worker that accepted a control node as its owner.
        worker: &'a Boot,
        /// The new owner, as authenticated by its link.
        control: &'a Boot,
        /// The fencing token issued to the new owner.
        fence: Fence,
        /// Whether the previous owner handed the worker over.
        given: bool,
    },
    /// The worker lost its owner and has none now.
    Orphaned {
        /// The worker that lost its owner.
        worker: &'a Boot,
    },
    /// The worker started executing a request, a task or a command.
    Begun {
        /// The worker that executes the call.
        worker: &'a Boot,
        /// The call's ID.
        call: &'a CallId,
        /// The generation of the worker process to which the call was addressed.
        generation: Generation,
        /// The fencing token that the call carried.
        fence: Fence,
    },
    /// The owner acknowledged a task's events up to a sequence number.
    Acknowledged {
        /// The worker that runs the task.
        worker: &'a Boot,
        /// The task whose events were acknowledged.
        task: &'a TaskId,
        /// The sequence number of the last handled event.
        through: u64,
    },
}

/// A step in the life of a task or in a node's shutdown, from which the simulator checks how tasks end.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub enum TaskObservation<'a> {
    /// A control node follows the events of a task, and has a handler that awaits its end.
    Followed { control: &'a Boot, worker: &'a Boot, task: &'a TaskId },
    /// A worker has accepted an event that must not be lost.
    Sent { worker: &'a Boot, task: &'a TaskId, sequence: u64 },
    /// A control node passes entries to their handler.
    Dispatched {
        control: &'a Boot,
        worker: &'a Boot,
        task: &'a TaskId,
        entries: &'a [(u64, EventBody)],
        /// The sequence number of the first entry, or of the next one if the batch has only notices.
        first: u64,
        /// Whether the handler continues with an earlier state.
        has_state: bool,
        /// Whether the handler is notified of a lost state first.
        is_loss_reported: bool,
    },
    /// A command got no reply.
    CommandFailed { task: &'a TaskId, is_out_of_order: bool },
    /// A node has begun a graceful shutdown, which may take `limit`.
    Leaving { node: &'a Boot, limit: Duration },
    /// A node abandons this many calls, transfers and deliverable events at the end of its shutdown.
    Left { node: &'a Boot, unfinished: usize },
}

/// A receiver of workers' decisions. It is called on the worker's driver task, so it must not block.
pub trait Observer: Send + Sync + 'static {
    /// Records one decision of a worker.
    fn observe(&self, observation: Observation<'_>);

    /// Records one step in the life of a task. Control nodes and callers report these too.
    #[doc(hidden)]
    fn observe_task(&self, _observation: TaskObservation<'_>) {}
}

/// An [`Observer`] that ignores all observations.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn observe(&self, _: Observation<'_>) {}
}
