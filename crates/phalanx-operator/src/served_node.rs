//! A common handle for the control node or worker that serves operators.

use std::sync::Arc;

use phalanx::{
    Boot, ClusterEvents, Control, NodeMetrics, Notice, OperatorCounts, OperatorListener, WireRange, Worker,
};
use tokio::sync::watch;

use crate::NodeNotice;

/// The control node or worker that serves operators' requests. Cheap to clone. The node keeps running while
/// any clone exists.
#[derive(Clone)]
pub enum Operated {
    /// A control node, which handles all requests.
    Control(Control),
    /// A worker, which handles only requests about itself.
    Worker {
        /// The handle of the worker.
        worker: Worker,
        /// The name of the worker's cluster.
        cluster: String,
    },
}

phalanx_base::opaque_debug!(Operated);

impl From<Control> for Operated {
    fn from(control: Control) -> Self {
        Self::Control(control)
    }
}

impl From<&Control> for Operated {
    fn from(control: &Control) -> Self {
        Self::Control(control.clone())
    }
}

impl Operated {
    /// Returns the node's current notices for operators. Usually there are none.
    #[must_use]
    pub fn notices(&self) -> Vec<NodeNotice> {
        self.watch_notices().borrow().iter().map(NodeNotice::from).collect()
    }

    /// Returns the node's metrics, for a monitoring system such as Prometheus.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        match self {
            Self::Control(control) => control.metrics(),
            Self::Worker { worker, .. } => worker.metrics(),
        }
    }

    /// Returns the counters of connected operators and of their changes.
    pub(crate) fn operator_counts(&self) -> Arc<OperatorCounts> {
        match self {
            Self::Control(control) => control.operator_counts(),
            Self::Worker { worker, .. } => worker.operator_counts(),
        }
    }

    pub(crate) fn watch_notices(&self) -> watch::Receiver<Arc<[Notice]>> {
        match self {
            Self::Control(control) => control.notices(),
            Self::Worker { worker, .. } => worker.notices(),
        }
    }

    pub(crate) fn boot(&self) -> &Boot {
        match self {
            Self::Control(control) => control.boot(),
            Self::Worker { worker, .. } => worker.boot(),
        }
    }

    /// Returns the listener for operators who connect over the network. Only control nodes have one.
    pub(crate) fn operators(&self) -> Option<OperatorListener> {
        match self {
            Self::Control(control) => Some(control.operators()),
            Self::Worker { .. } => None,
        }
    }

    /// Returns the highest wire version that the node supports.
    pub(crate) fn wire_max(&self) -> u16 {
        match self {
            Self::Control(control) => control.wire_range().max,
            Self::Worker { .. } => WireRange::SUPPORTED.max,
        }
    }

    /// Subscribes to the node's events. With `since`, the retained events after that number come first.
    pub(crate) fn subscribe(&self, since: Option<u64>) -> ClusterEvents {
        match (self, since) {
            (Self::Control(control), Some(number)) => control.subscribe_since(number),
            (Self::Control(control), None) => control.subscribe(),
            (Self::Worker { worker, .. }, Some(number)) => worker.subscribe_since(number),
            (Self::Worker { worker, .. }, None) => worker.subscribe(),
        }
    }
}
