//! Hints about which control node actually hosts a worker. In contrast, [`Owners`](super::Owners) determines
//! which one should.

use std::fmt::Debug;
use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use phalanx_base::{Fence, Generation, NodeId};

use crate::wire::TaskId;

/// A source of hints about where workers' proxies are, such as a table that all control nodes replicate.
/// Correctness does not depend on it: the named node is queried, and a stale entry costs one extra query.
pub trait Directory: Send + Sync + 'static {
    /// Returns the control node that is believed to host the proxy of `worker`. This is called while routing
    /// calls, so it must not block.
    fn location(&self, worker: &NodeId) -> Option<NodeId>;

    /// Resolves once [`location`](Self::location) differs from `_known`. While no control node hosts a
    /// worker, calls to that worker wait on this future, and poll other nodes only occasionally. The default
    /// implementation never resolves.
    fn moved(&self, _worker: &NodeId, _known: Option<&NodeId>) -> BoxFuture<'static, ()> {
        Box::pin(pending())
    }

    /// Returns when the process that is listed as the host of `_worker` last lost another worker to a new host.
    #[doc(hidden)]
    fn last_departure(&self, _worker: &NodeId) -> Option<Instant> {
        None
    }

    /// Returns what the control nodes share about absent workers, if the directory keeps that.
    #[doc(hidden)]
    fn history(self: Arc<Self>) -> Option<Arc<dyn WorkerHistory>> {
        None
    }
}

/// What the control nodes share about absent workers. Without it, a node cannot distinguish an unreachable worker from
/// one that has moved, and never declares its tasks lost. No method may block.
pub trait WorkerHistory: Debug + Send + Sync {
    /// Returns the latest generation of `worker` that a control node has hosted, even if the worker has left since.
    fn last_generation(&self, worker: &NodeId) -> Option<Generation>;

    /// Returns the latest fencing token under which a control node has hosted that generation of `worker`.
    fn last_fence(&self, worker: &NodeId, generation: Generation) -> Option<Fence>;

    /// Records that `tasks` have ended at their handlers, although their worker may be alive and unaware of it.
    fn record_lost(&self, worker: &NodeId, tasks: Vec<TaskId>);

    /// Returns whether any control node has recorded `task` as lost.
    fn is_lost(&self, worker: &NodeId, task: &TaskId) -> bool;
}

/// A [`Directory`] without entries. A call tries the control node that should host the worker, and then all
/// the others. The tasks of an unreachable worker do not expire, because the worker may have moved.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoDirectory;

impl Directory for NoDirectory {
    fn location(&self, _: &NodeId) -> Option<NodeId> {
        None
    }
}
