//! The error that a node returns for an operator's request.

use serde::{Deserialize, Serialize};

/// A node's report that it did not carry out a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The machine-readable category of the failure.
    pub kind: FailureKind,
    /// A human-readable description of the problem and its remedy.
    pub message: String,
}

/// The category of a [`Failure`]. The variant order is the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The requested node, job or data set does not exist.
    NotFound,
    /// The node refused the request. Nothing has changed, unless the message states otherwise.
    Refused,
    /// The request needs a control node, but was sent to a worker.
    ControlOnly,
    /// The node cannot decode the request, or is too old to support it.
    NotUnderstood,
    /// The node has reached its limit of operator connections, or another node that it needs did not respond.
    Busy,
}

impl Failure {
    /// Creates a failure from its kind and message.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}
