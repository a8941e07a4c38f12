//! A hook that reports a worker's decisions as they are made, for checking invariants.
//!
//! Unlike the log, this is meant for programs, such as a simulator that checks a run against the system's
//! guarantees.

use phalanx_base::{Boot, Fence, Generation};

use crate::wire::{CallId, TaskId};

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

/// A receiver of workers' decisions. It is called on the worker's driver task, so it must not block.
pub trait Observer: Send + Sync + 'static {
    /// Records one decision of a worker.
    fn observe(&self, observation: Observation<'_>);
}

/// An [`Observer`] that ignores all observations.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn observe(&self, _: Observation<'_>) {}
}
