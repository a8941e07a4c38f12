//! A node's metrics, for Prometheus and similar systems.
//!
//! Metrics are collected only on demand. `common` and `control_node` read each component's counters into the
//! families that `names` defines, and each service adds its own. `text` formats them, and `remote` fetches
//! them from another node.

#[cfg(feature = "prometheus-client-0_26")]
mod collector;
mod common;
#[cfg(feature = "control")]
mod control_node;
mod families;
mod names;
#[cfg(target_os = "linux")]
mod process;
mod remote;
mod text;

use std::fmt;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

use phalanx_base::{NodeStatus, RosterState};
use phalanx_jobs::Spawn;

pub use families::{Definition, ExportedBy, Families, MetricFamily, MetricKind, MetricSeries, MetricValue};
pub use remote::MetricsError;
pub use text::MetricsFormat;

use crate::peering::node::Node;

/// A handle to a node's metrics, from `Control::metrics` or
/// `Worker::metrics`. Cheap to clone. It does not keep the node running.
///
/// ```no_run
/// # use phalanx_node_core::{MetricsFormat, NodeMetrics};
/// # async fn example(metrics: NodeMetrics) {
/// let families = metrics.read().await;
/// println!("{}", MetricsFormat::Prometheus.write(&families));
/// # }
/// ```
#[derive(Clone)]
pub struct NodeMetrics(Weak<Node>);

/// The longest that [`NodeMetrics::read_blocking`] blocks its caller.
const BLOCKING_READ_TIMEOUT: Duration = Duration::from_secs(1);

impl fmt::Debug for NodeMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeMetrics")
    }
}

impl NodeMetrics {
    /// Returns the current metrics, sorted by name, or an empty list once the node has stopped. Every family
    /// is present from the start. Cancellation safe.
    pub async fn read(&self) -> Vec<MetricFamily> {
        let Some(node) = self.0.upgrade() else { return Vec::new() };
        let worker = node.worker.counts().await;
        let mut families = Families::new(node.metric_definitions(), worker);
        common::collect_node(&mut families, &node, node.is_ready());
        // A node without a meter, such as a simulated one, does not look at its machine.
        #[cfg(target_os = "linux")]
        if node.environment.meter.is_some() {
            process::collect(&mut families);
        }
        common::collect_worker(&mut families);
        common::collect_links(&mut families, &node, &node.discovery.borrow().clone());
        #[cfg(feature = "control")]
        if let Some(control) = &node.control {
            control_node::collect_calls(&mut families, &control.service.counts().await);
            control_node::collect_cluster(&mut families, control, &node.boot.node).await;
            families.count(names::DISK_RESERVE, &[], control.state.allowance().cap.is_some().into());
            control_node::collect_state(&mut families, &control.state.local_status(), &node.boot.node);
        }
        for service in &node.services {
            service.collect(&mut families).await;
        }
        families.into_list()
    }

    /// Like [`read`](Self::read), for a synchronous registry. Blocks the calling thread, usually for less
    /// than a millisecond. Returns an empty list if the node does not respond within a second.
    #[must_use]
    pub fn read_blocking(&self) -> Vec<MetricFamily> {
        let Some(node) = self.0.upgrade() else { return Vec::new() };
        let (sender, families) = sync_channel(1);
        let metrics = self.clone();
        node.spawn.spawn(Box::pin(async move {
            // The caller may have timed out.
            let _ = sender.try_send(metrics.read().await);
        }));
        drop(node);
        families.recv_timeout(BLOCKING_READ_TIMEOUT).unwrap_or_default()
    }
}

impl Node {
    /// Returns a handle to the node's metrics.
    pub fn metrics(self: &Arc<Self>) -> NodeMetrics {
        NodeMetrics(Arc::downgrade(self))
    }

    /// Returns the definitions of the metrics that this node exports: the kernel's, then those of each
    /// service.
    pub fn metric_definitions(&self) -> impl Iterator<Item = &'static Definition> {
        let all = names::DEFINITIONS.iter().chain(self.services.iter().flat_map(|service| service.metrics()));
        all.filter(|definition| self.is_control() || definition.nodes == ExportedBy::All)
    }

    /// Whether the node is ready. A control node is ready once its cluster has formed and its metadata is in
    /// sync, until it drains. A worker is ready while a control node hosts it.
    fn is_ready(&self) -> bool {
        #[cfg(feature = "control")]
        if let Some(control) = &self.control {
            let view = control.membership.view().borrow().clone();
            let own = view.roster.entries().iter().find(|entry| entry.node == self.boot.node);
            let is_leaving =
                own.is_some_and(|own| matches!(own.state, RosterState::Draining | RosterState::Gone));
            let is_synced = control.records.sync_state().borrow().is_whole;
            return control.formation.borrow().is_formed() && is_synced && !is_leaving;
        }

        let view = self.worker.view().borrow().clone();
        view.owner.is_some() && matches!(view.status, NodeStatus::Ready | NodeStatus::Standby)
    }
}
