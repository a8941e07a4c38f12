//! The messages with which a control node lists all workers: it requests pages of hosted workers from every
//! other control node.

use phalanx_base::{Fence, Generation, Labels, NodeId, NodeStatus, Usage};
use serde::{Deserialize, Serialize};

use super::ClassId;

/// A request for one page of the workers that a control node hosts, ordered by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The request's ID. Replies may arrive out of order, so they repeat it.
    pub question: u64,
    /// The last worker of the previous page, or `None` for the first page.
    pub after: Option<NodeId>,
}

/// The reply to [`List`]: one page of hosted workers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// The ID of the request that this page answers.
    pub question: u64,
    /// The workers on this page, ordered by name.
    pub workers: Vec<HostedWorker>,
    /// Whether more workers follow this page.
    pub more: bool,
}

/// An owner's information about a worker that it hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedWorker {
    /// The worker's name.
    pub worker: NodeId,
    /// The generation of the worker process, which increases each time the worker starts.
    pub generation: Generation,
    /// The fencing token under which the worker is hosted. If two nodes list the same worker, the one with
    /// the higher token is current.
    pub fence: Fence,
    /// The worker's status.
    pub status: NodeStatus,
    /// The number of running tasks in the worker's latest report.
    pub tasks: u32,
    /// The worker's labels.
    pub labels: Labels,
    /// The job classes that the worker has handlers for.
    pub classes: Vec<ClassId>,
    /// The worker's latest reported resource usage.
    pub usage: Usage,
}

/// The size in bytes at which a page of workers is full. One more entry of maximum size still fits within the
/// frame size limit.
pub const PAGE_BYTES_MAX: usize = 512 << 10;
