//! The messages with which control nodes find out where a worker is hosted.

use phalanx_base::{Fence, Generation, NodeId};
use serde::{Deserialize, Serialize};

/// A query whether the receiving control node hosts the given worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locate(pub NodeId);

/// The reply to [`Locate`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Located {
    /// The worker that the query was about.
    pub worker: NodeId,
    /// Whether the sender hosts the worker.
    pub hosting: Hosting,
}

/// Whether a control node hosts a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hosting {
    /// The node has never seen the worker, or has forgotten it.
    Unknown,
    /// The node hosted the worker's proxy, but the link was lost.
    NotConnected,
    /// The worker is being handed over: its proxy is about to move to the queried node, or has just left that
    /// node.
    Between,
    /// The node hosts the worker's proxy.
    Hosted {
        /// The fencing token under which the worker is hosted. If two nodes claim to host it, the one with
        /// the higher token is current.
        fence: Fence,
        /// The generation of the worker's process.
        generation: Generation,
    },
}
