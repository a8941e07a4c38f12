//! The state of this node's claim on a worker.

use std::time::Instant;

use phalanx_base::Fence;

use crate::ownership::{Handover, Stage};

/// The state of this node's claim to host a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Claim {
    /// This node has not claimed the worker.
    None,
    /// The worker was sent to another owner by a redirect or a release.
    Redirected,
    /// An attach is in flight or, if it was refused, will be retried at `retry_at`.
    Attaching { retry_at: Option<Instant> },
    /// The worker accepted this node as its host and issued this fencing token.
    Active(Fence),
    /// This node hosts the worker under this fence and is handing it over to another control node.
    HandingOver(Fence, Handover),
}

impl Claim {
    /// Returns the worker's current fencing token if this node holds it.
    pub(super) fn fence(&self) -> Option<Fence> {
        match self {
            Self::Active(fence) | Self::HandingOver(fence, _) => Some(*fence),
            Self::None | Self::Redirected | Self::Attaching { .. } => None,
        }
    }

    /// Returns whether events may be dispatched to handlers. Dispatch stops once another node is about to
    /// resume from this node's position.
    pub(super) fn serves_events(&self) -> bool {
        match self {
            Self::Active(_) => true,
            Self::HandingOver(_, handover) => handover.stage() == Stage::Calling,
            Self::None | Self::Redirected | Self::Attaching { .. } => false,
        }
    }

    /// Returns whether the worker must send heartbeats. Two kinds of worker need not, because their links
    /// have their own keep-alive: a redirected worker, and another control node's worker that this node does
    /// not own.
    pub(super) fn expects_heartbeats(&self) -> bool {
        !matches!(self, Self::None | Self::Redirected)
    }
}
