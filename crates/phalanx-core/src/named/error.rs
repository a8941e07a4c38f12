//! The error of the operations on a name.

use phalanx_base::NodeId;
use phalanx_consensus::StateError;
use phalanx_jobs::{CallError, Reason};
use phalanx_node_core::internal::{FeatureError, RecordError};
use phalanx_placement::NeverPlaceable;

/// An error from a method of [`Named`](super::Named). `E` is the error type of the job class.
///
/// Repeating [`get_or_start`](super::Named::get_or_start) is safe after any error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NamedError<E> {
    /// The name is empty, too long, or has a control character.
    #[error("a task's name must have 1 to 256 bytes, and no control characters")]
    InvalidName,
    /// No task has the name.
    #[error("no task has this name: start one with `get_or_start`")]
    NotRunning,
    /// A task of another version of the class has the name.
    #[error(
        "a task of version {theirs} of this job class has the name, but the caller has version {ours}: \
         stop that task, or wait for its end"
    )]
    OtherVersion {
        /// The caller's version of the job class.
        ours: u32,
        /// The task's version of the job class.
        theirs: u32,
    },
    /// The task that has the name may be running, but its worker does not answer.
    #[error(
        "the task that has this name is on {worker}, which is unreachable ({reason}); the name is freed \
         after its `lost_after`, unless the worker returns"
    )]
    Unreachable {
        /// The task's worker.
        worker: NodeId,
        /// Why the query failed.
        reason: Reason,
    },
    /// The task that has the name was still starting or stopping after 30 seconds.
    #[error("the task that has this name is still starting or stopping: try again later")]
    Busy,
    /// No worker meets the requirements.
    #[error("no worker can take the task: {0}")]
    NeverPlaceable(#[source] NeverPlaceable),
    /// The start or the command failed.
    #[error(transparent)]
    Call(CallError<E>),
    /// A control node, or the chosen worker, is or may be older than 0.1.16. The text names the node.
    #[error("{0}")]
    TooOld(String),
    /// The cluster state, which records the names, is unavailable.
    #[error("cannot read or record the name: {0}")]
    State(#[source] StateError),
}

impl<E> From<RecordError> for NamedError<E> {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::State(error) => Self::State(error),
            RecordError::Conflict => Self::Busy,
            RecordError::Upgrading => Self::TooOld(error.to_string()),
        }
    }
}

impl<E> From<FeatureError> for NamedError<E> {
    fn from(error: FeatureError) -> Self {
        match error {
            FeatureError::Record(error) => error.into(),
            error => Self::TooOld(error.to_string()),
        }
    }
}
