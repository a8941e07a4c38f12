//! The state of this node's claim on a worker.

use std::time::Instant;

use phalanx_base::Fence;

use crate::ownership::{Handover, Stage};

/// The state of this node's claim to host a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Claim {
    /// This node has not claimed the worker.
    None,
    /// This node has redirected the worker to another owner, or has released it to find its owner by itself.
    Redirected,
    /// This node has sent the worker an `Attach` request to become its owner. If the worker refused it, the
    /// request is retried at `retry_at`.
    Attaching { retry_at: Option<Instant> },
    /// The worker accepted this node as its host and issued this fencing token.
    Active(Fence),
    /// This node hosts the worker with this fencing token, and is handing the worker over to another control
    /// node.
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

    /// Returns whether this node may pass the worker's events to its event handlers. This stops during a
    /// handover, once the next owner is about to resume the events where this node left off.
    pub(super) fn serves_events(&self) -> bool {
        match self {
            Self::Active(_) => true,
            Self::HandingOver(_, handover) => handover.stage() == Stage::Calling,
            Self::None | Self::Redirected | Self::Attaching { .. } => false,
        }
    }

    /// Returns whether the worker must send heartbeats to this node. A redirected worker need not. Neither
    /// need the built-in worker of another control node, unless this node owns it. The links of such workers
    /// have their own keep-alive.
    pub(super) fn expects_heartbeats(&self) -> bool {
        !matches!(self, Self::None | Self::Redirected)
    }
}
