//! The messages that carry a call from the control node where it enters the cluster to the worker's owner, on
//! to the worker, and back.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, Fence, Generation, NodeId};
use serde::{Deserialize, Serialize};

use super::encoding::encode;
use super::{CallId, ClassId, CommandStream, Frame, Instance, Kind, TaskId};
use crate::outcome::{Outcome, Reason};

/// Converts the time until a call's deadline for the wire. The time is rounded up, because the receiver would otherwise end
/// the call before its deadline.
pub(crate) fn remaining_ms(remaining: Duration) -> u64 {
    let started = u64::from(!remaining.subsec_nanos().is_multiple_of(1_000_000));
    u64::try_from(remaining.as_millis()).map_or(u64::MAX, |whole| whole.saturating_add(started))
}

/// The operation that a call requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    /// A short request that returns one reply.
    Request {
        /// The job class that handles the request.
        class: ClassId,
        /// The encoded request.
        body: Bytes,
    },
    /// Starts a task. The call's ID becomes the task's ID.
    Start {
        /// The task's job class.
        class: ClassId,
        /// The task's encoded input.
        body: Bytes,
        /// What happens to the task when the worker loses its owner.
        on_disconnect: OnDisconnect,
        /// The job, instance and attempt that the task belongs to, if any. The worker refuses the start if it
        /// remembers the same or a later attempt of that instance.
        instance: Option<Instance>,
    },
    /// Sends a command to a running task.
    Command {
        /// The task that receives the command.
        task: TaskId,
        /// The command stream that the command belongs to.
        stream: CommandStream,
        /// The command's position in its stream. Numbers are consecutive and start at 0.
        sequence: u64,
        /// The encoded command.
        body: Bytes,
    },
    /// Waits until a task has ended and returns its outcome.
    Output {
        /// The task to wait for.
        task: TaskId,
    },
    /// Asks a task to stop, and kills it after a grace period.
    Stop {
        /// The task to stop.
        task: TaskId,
        /// The time that the task gets to stop, in milliseconds.
        grace_ms: u64,
    },
    /// Kills a task immediately.
    Kill {
        /// The task to kill.
        task: TaskId,
    },
}

/// What happens to a task when its worker loses its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum OnDisconnect {
    /// The task keeps running.
    #[default]
    Keep,
    /// The task is asked to stop once the worker has had no owner for the given time.
    StopAfter {
        /// How long the task may run without an owner, in milliseconds.
        milliseconds: u64,
    },
}

/// A call that an owner sends to its worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The call's ID.
    pub id: CallId,
    /// The fencing token of the session that carries the call.
    pub fence: Fence,
    /// The generation of the worker process that the call is addressed to. It is set by the node where the
    /// call entered the cluster.
    pub generation: Generation,
    /// The time left until the call's deadline, in milliseconds. Each node converts it to a deadline on its
    /// own clock.
    pub remaining_ms: u64,
    /// The requested operation.
    pub verb: Verb,
}

/// A message that cancels a call on a worker because its caller went away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancel {
    /// The call to cancel.
    pub id: CallId,
}

/// A worker's reply with the outcome of a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutcomeOf {
    /// The call's ID.
    pub id: CallId,
    /// The call's outcome.
    pub outcome: Outcome,
}

impl OutcomeOf {
    /// Returns the message that follows the last real outcome of a worker that shuts down. The calls that are still in
    /// flight on the link were not executed. No call has the sequence number 0, so an older owner ignores this.
    pub(crate) fn farewell(worker: &Boot) -> Self {
        let id = CallId { caller: worker.clone(), sequence: 0 };
        Self { id, outcome: Outcome::NotExecuted(Reason::ShuttingDown) }
    }

    pub(crate) fn is_farewell(&self) -> bool {
        self.id.sequence == 0 && self.outcome == Outcome::NotExecuted(Reason::ShuttingDown)
    }

    /// Encodes an [`OutcomeOf`] frame from borrowed fields, without cloning them.
    pub(crate) fn encode_borrowed(id: &CallId, outcome: &Outcome) -> Frame {
        /// A borrowed form of [`OutcomeOf`] with the same encoding.
        #[derive(Serialize)]
        struct Borrowed<'a> {
            id: &'a CallId,
            outcome: &'a Outcome,
        }
        encode(Kind::Outcome, &Borrowed { id, outcome })
    }
}

/// A call forwarded to the control node that hosts the target worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// The worker that should run the call.
    pub worker: NodeId,
    /// The call's ID.
    pub id: CallId,
    /// The generation of the worker process that the call is addressed to. The control node where the call
    /// entered the cluster sets this field.
    pub generation: Generation,
    /// The time left until the call's deadline, in milliseconds.
    pub remaining_ms: u64,
    /// The requested operation.
    pub verb: Verb,
}

/// A message that cancels a forwarded call because its caller went away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardCancel {
    /// The worker that the call was sent to.
    pub worker: NodeId,
    /// The call to cancel.
    pub id: CallId,
}

/// The reply with the outcome of a forwarded call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardOutcome {
    /// The call's ID.
    pub id: CallId,
    /// The call's outcome.
    pub outcome: Outcome,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn farewell_is_stable() {
        let worker = Boot { node: NodeId::new("w").unwrap(), generation: Generation::from_u64(7) };
        let bytes = [1, b'w', 7, 0, 3, 22];
        assert_eq!(postcard::to_vec(&OutcomeOf::farewell(&worker)).unwrap(), bytes);
        assert!(postcard::from_bytes::<OutcomeOf>(&bytes).unwrap().is_farewell());
    }

    #[test]
    fn deadline_on_the_wire_is_never_early() {
        assert_eq!(remaining_ms(Duration::ZERO), 0);
        assert_eq!(remaining_ms(Duration::from_nanos(1)), 1);
        assert_eq!(remaining_ms(Duration::from_micros(299_924)), 300);
        assert_eq!(remaining_ms(Duration::from_millis(300)), 300);
        assert_eq!(remaining_ms(Duration::MAX), u64::MAX);
    }
}
