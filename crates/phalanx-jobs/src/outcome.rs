//! The outcomes of calls and tasks: their wire types, and the errors that callers match on.
//!
//! A call's outcome is a guarantee. Only the worker, or a node that never forwarded the call, may report it
//! as *not executed*. Whenever that is not certain, the outcome is *unknown*.

use bytes::Bytes;
use phalanx_base::{NodeId, NodeStatus};
use serde::{Deserialize, Serialize};

/// The maximum length of a panic message or log line in a [`Reason`], in bytes.
pub const REASON_TEXT_BYTES_MAX: usize = 512;

/// Why a call did not run, was aborted, or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Reason {
    /// No control node knows a worker with that name. A lost worker is forgotten after two minutes.
    #[error("no control node knows this worker: check its name, or wait for it to connect")]
    NotFound,
    /// The worker is known but currently has no link.
    #[error("the worker is not connected: try again after it has reconnected")]
    NotConnected,
    /// The control node that received the call does not host the worker's proxy, or no longer does.
    #[error("this control node does not host the worker: call the worker's owner instead")]
    NotHosted,
    /// The control node to which the call must be forwarded is unreachable.
    #[error("control node {0} cannot be reached: try again after the cluster has detected the failure")]
    OwnerUnreachable(NodeId),
    /// The link was lost after the call was sent.
    #[error("the link was lost while the call was in flight")]
    LinkLost,
    /// The worker does not accept this kind of call in its current status.
    #[error("the worker is {0} and does not accept this call")]
    NotReady(NodeStatus),
    /// The call carried a fencing token that is no longer current.
    #[error("the call came from a control node that no longer hosts the worker")]
    Fenced,
    /// The call was addressed to a different process of the worker, which has since restarted.
    #[error("the worker has restarted since the call was made")]
    OtherGeneration,
    /// The call's deadline passed.
    #[error("the deadline passed")]
    DeadlineExceeded,
    /// The caller cancelled the call or went away.
    #[error("the caller cancelled the call")]
    Cancelled,
    /// A limit was reached. The call can be retried later.
    #[error("{0} has reached its limit: try again later")]
    Busy(Cap),
    /// The worker has no handler for the class.
    #[error("the worker has no handler for this job class: register it there with `.job::<…>(…)`")]
    NoSuchClass,
    /// The worker's handler implements a different version of the class.
    #[error("the worker has version {theirs} of this job class, but the caller has version {ours}")]
    OtherVersion {
        /// The caller's version of the job class.
        ours: u32,
        /// The worker's version of the job class.
        theirs: u32,
    },
    /// The handler does not implement this kind of call, or the handler or a node on the way does not support a
    /// critical extension of a task's start.
    #[error("the handler of this job class does not support this kind of call")]
    NotSupported,
    /// The worker does not know the task, or has already forgotten it.
    #[error("the worker has no such task, or no longer retains it")]
    NoSuchTask,
    /// The task to which the call was addressed has ended.
    #[error("the task has ended")]
    TaskEnded,
    /// The task dropped the command without replying.
    #[error("the task dropped the command without replying")]
    NoReply,
    /// An earlier command from the same task handle did not arrive.
    #[error("an earlier command from this handle did not arrive: resend it before this one")]
    CommandOutOfOrder,
    /// The message exceeds the size limit.
    #[error("a message of {bytes} bytes exceeds the limit of {bytes_max} bytes: send the data as a transfer")]
    TooLarge {
        /// The message's size in bytes.
        bytes: u64,
        /// The size limit in bytes.
        bytes_max: u64,
    },
    /// The message cannot be decoded as the type that its class declares.
    #[error("cannot decode the message: the caller and the worker define its type differently")]
    Malformed,
    /// The job class's code failed, with the given (truncated) message. Either its handler panicked or one of
    /// its types cannot be serialized; see [`PayloadError`](crate::PayloadError).
    #[error("{}", Self::failure_message(.0))]
    Panicked(String),
    /// The call's ID is older than the window of calls that the worker remembers.
    #[error("the worker no longer remembers the outcome of this call")]
    Forgotten,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The worker has already accepted this attempt of the instance, or a later one.
    #[error(
        "the worker has already started this attempt of the instance or a later one: use a higher \
         attempt number"
    )]
    Superseded,
    /// The task was accepted but is waiting for an earlier attempt of its instance to end.
    #[error("the task is waiting for an earlier attempt to end: try again when it is running")]
    TaskStarting,
}

/// The limit that a call reached, reported in [`Reason::Busy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Cap {
    /// The limit on concurrent requests on a worker.
    #[error("the worker's number of running requests")]
    RunningRequests,
    /// The limit on concurrent tasks on a worker.
    #[error("the worker's number of tasks")]
    Tasks,
    /// The limit on pending commands for one task.
    #[error("the task's command queue")]
    Commands,
    /// The limit on a worker's event logs that await acknowledgement.
    #[error("the worker's number of unacknowledged event logs")]
    EventLogs,
    /// The limit on calls in flight on one session.
    #[error("the number of calls in flight to the worker")]
    CallsInFlight,
    /// The capacity of an internal message queue on a node.
    #[error("a node's internal queue")]
    Inbox,
    /// The limit on the callers that a worker remembers.
    #[error("the worker's number of known callers")]
    Callers,
}

/// The outcome of a call, as sent on the wire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The call ran and returned this encoded reply.
    Done(Bytes),
    /// The call ran and failed. The bytes encode an error of the type that its job class defines.
    Failed(Bytes),
    /// The call started but was aborted without a reply.
    Aborted(Reason),
    /// The call never started and never will.
    NotExecuted(Reason),
    /// The call may or may not have started.
    Unknown(Reason),
}

/// The outcome of a task, as sent on the wire. It never changes once it has been reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskEnd {
    /// The task returned this encoded output.
    Done(Bytes),
    /// The task failed. Holds the encoded error, whose type is defined by the task's job class.
    Failed(Bytes),
    /// The task ended because it was asked to stop.
    Stopped,
    /// The task ended without a result, for example because it panicked or did not accept its input.
    Aborted(Reason),
    /// The task was lost because its worker stopped or restarted.
    Lost,
    /// The task was killed.
    Killed,
}

/// The error returned when a request or a command produces no reply.
///
/// # Examples
///
/// ```
/// use phalanx_jobs::{CallError, job_class};
///
/// job_class! { struct Charge = "charge", version 1 { request: u64 => (), error: String } }
///
/// # async fn example(worker: phalanx_jobs::WorkerHandle) -> Result<(), Box<dyn std::error::Error>> {
/// match worker.request::<Charge>(4_200).await {
///     Ok(()) => println!("charged"),
///     Err(CallError::Failed(error)) => println!("declined: {error}"),
///     Err(CallError::NotExecuted(reason)) => println!("not charged, safe to retry: {reason}"),
///     Err(CallError::Aborted(reason) | CallError::Unknown(reason)) => {
///         println!("possibly charged, check before retrying: {reason}");
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError<E> {
    /// The call ran and failed with this error, whose type is defined by the job class.
    #[error("the job failed: {0:?}")]
    Failed(E),
    /// The call started on the worker and was aborted there. It may have had partial effects.
    #[error("the call was aborted on the worker: {0}")]
    Aborted(Reason),
    /// The call never started, so retrying it is safe.
    #[error("the call was not executed: {0}")]
    NotExecuted(Reason),
    /// The call may have started. Retry it only if running it twice is acceptable.
    #[error("the outcome of the call is unknown: {0}")]
    Unknown(Reason),
}

impl<E> CallError<E> {
    /// Returns the reason for the error, or `None` if the handler itself failed with the job class's error
    /// type.
    pub fn reason(&self) -> Option<&Reason> {
        match self {
            Self::Failed(_) => None,
            Self::Aborted(reason) | Self::NotExecuted(reason) | Self::Unknown(reason) => Some(reason),
        }
    }
}

/// The error returned when a task produces no output.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskError<E> {
    /// The task failed with this error, whose type is defined by the job class.
    #[error("the task failed: {0:?}")]
    Failed(E),
    /// The task ended because it was asked to stop.
    #[error("the task was stopped")]
    Stopped,
    /// The task ended without returning a result, for example because it panicked.
    #[error("the task was aborted: {0}")]
    Aborted(Reason),
    /// The task was killed.
    #[error("the task was killed")]
    Killed,
    /// The task was lost because its worker stopped or restarted.
    #[error("the task was lost when its worker stopped or restarted: start it again")]
    Lost,
    /// The task's outcome cannot be determined.
    #[error("the outcome of the task is unknown: {0}")]
    Unknown(Reason),
}

impl Outcome {
    /// The outcome that a control node reports for a call that was in flight when the worker's process
    /// exited. No reply will come. Nodes of version 0.1 take this outcome to mean that the worker is moving
    /// to another control node, so they wait.
    pub(crate) const PROCESS_ENDED: Self = Self::Unknown(Reason::NotHosted);
}

/// Truncates untrusted text to the length that a [`Reason`] may carry.
pub(crate) fn truncate_reason(text: &str) -> String {
    truncate_to(text, REASON_TEXT_BYTES_MAX)
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub(crate) fn truncate_to(text: &str, bytes_max: usize) -> String {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

/// Returns the truncated message of a caught panic.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref::<String>().map(String::as_str));
    truncate_reason(text.unwrap_or("no panic message"))
}
