//! The values with which a worker or a login checks a control node's history of the cluster state.

use serde::{Deserialize, Serialize};

/// The size limit of a request about the cluster state, and of its response.
pub const STATE_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The epoch that a worker or a login remembers: the latest with several voters, or else the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Anchor {
    /// The ID of the first epoch.
    pub origin: u64,
    /// The number of epochs before this one, and its ID.
    pub epoch: (u64, u64),
    /// The time of the latest decision of an operator that the holder has seen.
    pub decided_ms: u64,
}

/// A control node's response to an [`Anchor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// The node continues that history, or an operator has chosen its own. The holder remembers this anchor instead.
    Follow(Option<Anchor>),
    /// The node may only lag. The holder follows it, and keeps its anchor.
    Undecided,
    /// The node has another history, or none. The holder takes no orders from it, and sends it no writes.
    Refuse,
}
