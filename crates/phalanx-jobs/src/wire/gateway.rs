//! The messages between a client that is not a node and the control node through which its calls enter the
//! cluster.
//!
//! A client has no call IDs of its own, because workers remember every caller and thousands of clients may
//! come and go. Instead, the control node assigns the IDs, retries when that is safe, and reports each call's
//! final outcome.

use phalanx_base::{Generation, NodeId};
use serde::{Deserialize, Serialize};

use super::{CallId, Verb};
use crate::outcome::Outcome;

/// A client's call, through a gateway, to any worker in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayCall {
    /// The client's number for the call, which is unique on its stream.
    pub number: u64,
    /// The worker that should run the call.
    pub worker: NodeId,
    /// The generation of the worker process that the call is restricted to, if any. For example, a command is
    /// restricted to the process that runs its task.
    pub bound: Option<Generation>,
    /// The total time allowed for the call, in milliseconds.
    pub remaining_ms: u64,
    /// How long to keep retrying while the worker's ownership is changing, in milliseconds.
    pub patience_ms: u64,
    /// Whether the call can safely run twice.
    pub idempotent: bool,
    /// The requested operation.
    pub verb: Verb,
}

/// A client's message that cancels a gateway call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayCancel {
    /// The client's number for the call to cancel.
    pub number: u64,
}

/// A gateway's reply with the outcome of a client's call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayOutcome {
    /// The client's number for the call.
    pub number: u64,
    /// The call's ID in the cluster. For a call that starts a task, this is also the task's ID.
    pub id: CallId,
    /// The generation of the worker process that the call was sent to, or `None` if it was not sent.
    pub generation: Option<Generation>,
    /// The call's outcome.
    pub outcome: Outcome,
}
