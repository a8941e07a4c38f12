//! A node's metrics, for Prometheus and similar systems.
//!
//! Metrics are collected only on demand. `common` and `control_node` read each component's counters into the
//! families that `names` defines. `text` formats them, and `remote` fetches them from another node.

#[cfg(feature = "prometheus-client-0_26")]
mod collector;
mod common;
mod control_node;
mod families;
mod names;
mod remote;
#[cfg(test)]
mod tests;
mod text;

use std::fmt;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

use phalanx_base::{NodeStatus, RosterState};
use phalanx_jobs::Spawn;
use tokio::sync::watch;

pub use families::{MetricFamily, MetricKind, MetricSeries, MetricValue};
pub use remote::MetricsError;
pub use text::MetricsFormat;

use crate::control::Handles;
use crate::peering::mesh::DiscoveryView;
use crate::peering::node::Node;
use families::Families;

/// A handle to a node's metrics, from [`Control::metrics`](crate::Control::metrics) or
/// [`Worker::metrics`](crate::Worker::metrics). Cheap to clone. It does not keep the node running.
///
/// ```no_run
/// # use phalanx::{Control, MetricsFormat};
/// # async fn example(control: Control) {
/// let families = control.metrics().read().await;
/// println!("{}", MetricsFormat::Prometheus.write(&families));
/// # }
/// ```
#[derive(Clone)]
pub struct NodeMetrics(Arc<Sources>);

/// The longest that [`NodeMetrics::read_blocking`] blocks its caller.
const BLOCKING_READ_TIMEOUT: Duration = Duration::from_secs(1);

impl fmt::Debug for NodeMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeMetrics")
    }
}

/// The components from which a node's metrics are read.
struct Sources {
    node: Weak<Node>,
    discovery: watch::Receiver<Arc<DiscoveryView>>,
    /// The components of a control node, or `None` on a worker.
    control: Option<Handles>,
}

impl NodeMetrics {
    pub(crate) fn for_control(node: &Arc<Node>, handles: &Handles) -> Self {
        let (node, discovery) = (Arc::downgrade(node), handles.discovery.clone());
        Self(Arc::new(Sources { node, discovery, control: Some(handles.clone()) }))
    }

    pub(crate) fn for_worker(node: &Arc<Node>, discovery: watch::Receiver<Arc<DiscoveryView>>) -> Self {
        Self(Arc::new(Sources { node: Arc::downgrade(node), discovery, control: None }))
    }

    /// Returns the current metrics, sorted by name, or an empty list once the node has stopped. Every family
    /// is present from the start. Cancellation safe.
    pub async fn read(&self) -> Vec<MetricFamily> {
        let Sources { node, discovery, control } = &*self.0;
        let Some(node) = node.upgrade() else { return Vec::new() };
        let mut families = Families::new(control.is_some());
        common::collect_node(&mut families, &node, self.is_ready(&node));
        common::collect_worker(&mut families, &node.worker.counts().await);
        common::collect_links(&mut families, &node, &discovery.borrow().clone());
        if let Some(handles) = control {
            control_node::collect_calls(&mut families, &handles.service.counts().await);
            control_node::collect_cluster(&mut families, handles, &node.boot.node).await;
            control_node::collect_jobs(&mut families, handles, &node.boot.node).await;
            control_node::collect_topics(&mut families, &handles.topics.status_with(0).await);
            control_node::collect_data(&mut families, &handles.data.0.stats.read());
        }
        families.into_list()
    }

    /// Like [`read`](Self::read), for a synchronous registry. Blocks the calling thread, usually for less
    /// than a millisecond. Returns an empty list if the node does not respond within a second.
    #[must_use]
    pub fn read_blocking(&self) -> Vec<MetricFamily> {
        let Some(node) = self.0.node.upgrade() else { return Vec::new() };
        let (sender, families) = sync_channel(1);
        let metrics = self.clone();
        node.spawn.spawn(Box::pin(async move {
            // The caller may have timed out.
            let _ = sender.try_send(metrics.read().await);
        }));
        drop(node);
        families.recv_timeout(BLOCKING_READ_TIMEOUT).unwrap_or_default()
    }

    /// Whether the node is ready. A control node is ready once its cluster has formed and its metadata is in
    /// sync, until it drains. A worker is ready while a control node hosts it.
    fn is_ready(&self, node: &Node) -> bool {
        let Some(handles) = &self.0.control else {
            let view = node.worker.view().borrow().clone();
            return view.owner.is_some() && matches!(view.status, NodeStatus::Ready | NodeStatus::Standby);
        };
        let view = handles.membership.view().borrow().clone();
        let own = view.roster.entries().iter().find(|entry| entry.node == node.boot.node);
        let is_leaving =
            own.is_some_and(|own| matches!(own.state, RosterState::Draining | RosterState::Gone));
        let is_synced = handles.metadata.sync_state().borrow().is_whole;
        handles.formation.borrow().is_formed() && is_synced && !is_leaving
    }
}
