//! The reasons why a worker's handover is blocked during a drain.

use std::fmt;
use std::time::Instant;

use phalanx_base::NodeId;

use crate::ownership::{MOVES_IN_FLIGHT_MAX, MOVES_PER_SECOND};
use crate::wire::{ClassId, TaskId};

/// The reason why a draining control node has not yet handed over a worker. Each variant's message says what
/// to do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockReason {
    /// An event handler is still running, so it is not yet known from which event the worker's next owner
    /// must resume.
    Handler {
        /// The task whose events are being handled.
        task: TaskId,
        /// The task's class, which identifies the event handler.
        class: ClassId,
    },
    /// The worker has no link to its next owner.
    NotLinked {
        /// The next owner.
        receiver: NodeId,
    },
    /// The next owner declined the handover offer.
    OfferDeclined {
        /// The control node that was to become the worker's next owner.
        receiver: NodeId,
    },
    /// The current owner has offered to hand the worker over, but the next owner has not claimed the worker
    /// yet.
    OfferUnanswered {
        /// The next owner.
        receiver: NodeId,
    },
    /// No other control node can take the worker. The drain does not wait for such a worker.
    NoReceiver,
    /// The worker has just started its session and has not yet reported the positions of its event logs.
    Resuming,
    /// The worker is connecting to the control node that will own it next. That node has not requested the
    /// handover yet.
    Calling {
        /// The next owner.
        receiver: NodeId,
    },
    /// The worker has moved, but calls sent over its old link are still in flight.
    CallsUnderWay {
        /// The number of calls in flight.
        calls: usize,
    },
    /// The handover is queued behind the rate limit on moves.
    Pace,
}

impl fmt::Display for BlockReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handler { task, class } => write!(
                f,
                "the handler of {}'s events has not returned for task {task}: let it return, or the \
                 worker is released and its unacknowledged events are redelivered to the next owner",
                class.name
            ),
            Self::NotLinked { receiver } => write!(
                f,
                "the worker has no link to {receiver}: check that it can reach an address that \
                 {receiver} advertises"
            ),
            Self::OfferDeclined { receiver } => write!(
                f,
                "{receiver} does not consider itself the worker's owner: the handover is retried once \
                 both nodes see the same control nodes"
            ),
            Self::OfferUnanswered { receiver } => write!(
                f,
                "{receiver} was offered the worker and has not claimed it: check that {receiver} is \
                 healthy and connected to this node and to the worker"
            ),
            Self::NoReceiver => {
                write!(f, "no other control node can take the worker: start one, or let one join")
            }
            Self::Resuming => {
                write!(f, "the worker has not yet reported the positions of its event logs: wait a moment")
            }
            Self::Calling { receiver } => {
                write!(f, "the worker is connecting to {receiver}, which will then ask for it: wait a moment")
            }
            Self::CallsUnderWay { calls } => {
                write!(
                    f,
                    "the worker has moved but still has calls in flight ({calls}): wait up to ten seconds"
                )
            }
            Self::Pace => write!(
                f,
                "the handover is queued: at most {MOVES_PER_SECOND} workers move per second, and \
                 {MOVES_IN_FLIGHT_MAX} at a time"
            ),
        }
    }
}

/// The reason why a worker's handover is blocked, and when that began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Blocker {
    pub(super) reason: BlockReason,
    pub(super) since: Instant,
}
