//! Serves other nodes' requests for this node's metrics. The handler is registered before the node is fully
//! built.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::{JobHandler, Nothing, RequestContext};

crate::builtin_class! {
    /// The class that returns a node's metrics. Its request is empty. Nodes of 0.1.0 lack it.
    pub(crate) MetricsClass = "phalanx.metrics"
}

/// A function that collects and encodes the node's metrics.
type Collect = Box<dyn Fn() -> BoxFuture<'static, Bytes> + Send + Sync>;

/// The handler of metrics requests from other nodes. It refuses them until [`set`](Self::set) is called.
/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct MetricsHandler(Arc<OnceLock<Collect>>);

impl MetricsHandler {
    /// Installs the function that collects the metrics, once the node is fully built.
    pub(crate) fn set(&self, collect: Collect) {
        // This is called only once per node.
        let _ = self.0.set(collect);
    }
}

impl JobHandler<MetricsClass> for MetricsHandler {
    async fn request(&self, cx: RequestContext, _: Bytes) -> Result<Bytes, Nothing> {
        match self.0.get() {
            Some(collect) => Ok(collect().await),
            None => cx.refuse().await,
        }
    }
}
