//! Hints about which control node actually hosts a worker. In contrast, [`Owners`](super::Owners) determines
//! which one should.

use std::future::pending;
use std::time::Instant;

use futures_util::future::BoxFuture;
use phalanx_base::NodeId;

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
}

/// A [`Directory`] without entries. A call tries the control node that should host the worker, and then all
/// the others.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoDirectory;

impl Directory for NoDirectory {
    fn location(&self, _: &NodeId) -> Option<NodeId> {
        None
    }
}
