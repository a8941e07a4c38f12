//! A control node: it finds the other ones, shares the workers with them, and can be asked for anything.
//!
//! Here it says how it is and what happens. `workers` asks the cluster for its workers and their tasks, `builder` starts a control node,
//! and `leaving` ends it.

mod builder;
mod leaving;
mod provisioning;
mod workers;

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::{Address, Boot, Entropy, NodeId};
use phalanx_data::{DataNameError, DataSet, SetName};
use phalanx_discovery::Resolver;
use phalanx_jobs::{ControlService, GatewayGuard, Stream};
use phalanx_membership::ClusterView;
use phalanx_membership::driver::{MembershipHandle, RemoveFailed};
use phalanx_transport::{ClusterId, WireRange};
use tokio::sync::watch;

use crate::data::DataSets;
use crate::error::ConnectError;
use crate::event::event_log::EventLog;
use crate::event::events::ClusterEvents;
use crate::jobs::Jobs;
use crate::link::news::PublishError;
use crate::metrics::NodeMetrics;
use crate::peering::dial::connect;
use crate::peering::mesh::DiscoveryView;
use crate::peering::node::Running;
use crate::peering::operator::OperatorListener;
use crate::peering::operator_counts::OperatorCounts;
use crate::runtime::notice::Notice;
use crate::shared::cluster::Ownership;
use crate::shared::formation::Formation;
use crate::shared::knowledge::Knowledge;
use crate::shared::labelling::Labelling;
use crate::shared::locations::Locations;
use crate::shared::metadata::MetadataHandle;
use crate::shared::missing::Missing;
use crate::shared::passports::Passports;
use crate::topics::Topics;
pub use builder::ControlBuilder;
pub(crate) use leaving::Leaving;

/// A running control node. Cheap to clone; it stops when the last clone is dropped.
#[derive(Clone)]
pub struct Control {
    pub(crate) node: Arc<Running>,
    pub(crate) handles: Arc<Handles>,
}

/// The parts that do what a control node is asked for. None of them holds the node, which ends with its last [`Control`].
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) service: ControlService,
    pub(crate) membership: MembershipHandle,
    pub(crate) ownership: watch::Receiver<Ownership>,
    pub(crate) resolver: Arc<dyn Resolver>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The name and the id of the cluster.
    pub(crate) cluster: Arc<(String, ClusterId)>,
    pub(crate) formation: watch::Receiver<Formation>,
    pub(crate) discovery: watch::Receiver<Arc<DiscoveryView>>,
    pub(crate) log: EventLog,
    pub(crate) operators: OperatorListener,
    pub(crate) leaving: Arc<Leaving>,
    pub(crate) jobs: Jobs,
    pub(crate) labelling: Labelling,
    pub(crate) locations: Arc<Locations>,
    pub(crate) missing: Missing,
    pub(crate) topics: Topics,
    pub(crate) data: DataSets,
    pub(crate) metadata: MetadataHandle,
    pub(crate) passports: Passports,
}

impl Control {
    /// Its name.
    #[must_use]
    pub fn id(&self) -> &NodeId {
        &self.node.boot.node
    }

    /// Its name and its boot.
    #[must_use]
    pub fn boot(&self) -> &Boot {
        &self.node.boot
    }

    /// The versions of the wire that it says it speaks.
    #[must_use]
    pub fn wire_range(&self) -> WireRange {
        self.node.endpoint.wire_range()
    }

    /// The name of its cluster.
    #[must_use]
    pub fn cluster_name(&self) -> &str {
        &self.handles.cluster.0
    }

    /// The id of its cluster, which follows from the name and the secret.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.handles.cluster.1
    }

    /// Whether the control nodes that were expected are there, with notice of every change.
    #[must_use]
    pub fn formation(&self) -> watch::Receiver<Formation> {
        self.handles.formation.clone()
    }

    /// Whether it knows what the other control nodes know of jobs and labels, with notice of every change. What it remembers from
    /// before its start is to be seen from the start on; once [`Knowledge::is_whole`] holds, so is all that others have changed since.
    #[must_use]
    pub fn knowledge(&self) -> watch::Receiver<Knowledge> {
        self.handles.labelling.knowledge()
    }

    /// How it finds the others, with notice of every change.
    #[must_use]
    pub fn discovery(&self) -> watch::Receiver<Arc<DiscoveryView>> {
        self.handles.discovery.clone()
    }

    /// Where its socket is bound.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.node.endpoint.local_addr()
    }

    /// Links this node to the one at an address, by hand: for clusters without discovery. A control node there becomes part
    /// of the cluster, a worker gets its owner. Returns who it is; a link that exists already is kept. Dropping the future
    /// may leave the link or not.
    ///
    /// # Errors
    /// [`ConnectError`] says why there is no link; nothing has changed.
    pub async fn connect(&self, address: &str) -> Result<NodeId, ConnectError> {
        let address = Address::from_str(address)?;
        connect(&self.node, self.handles.resolver.as_ref(), &address).await
    }

    /// Removes another control node from the cluster, such as one that will not come back: it does not count any more for
    /// what a majority is. Should it run, it ends; started anew it may join again. One that has only left needs no removal.
    ///
    /// # Errors
    /// [`RemoveFailed`] says why it was not removed; nothing has changed.
    pub async fn remove(&self, control: impl Borrow<NodeId>) -> Result<(), RemoveFailed> {
        self.handles.membership.remove(control.borrow().clone()).await
    }

    /// The control nodes, as this one sees them, with notice of every change.
    #[must_use]
    pub fn cluster(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.handles.membership.view()
    }

    /// Who owns which partition, as this node sees it, with notice of every change.
    #[must_use]
    pub fn ownership(&self) -> watch::Receiver<Ownership> {
        self.handles.ownership.clone()
    }

    /// The objects of a set, whether it is there or not.
    ///
    /// # Errors
    /// [`DataNameError`] where no set can have this name.
    pub fn data(&self, set: &str) -> Result<DataSet, DataNameError> {
        Ok(self.handles.data.set(&SetName::new(set)?))
    }

    /// The sets of the cluster: which there are, and how each is kept.
    #[must_use]
    pub fn data_sets(&self) -> DataSets {
        self.handles.data.clone()
    }

    /// What happens from now on: to the control nodes, and to the workers whose proxies this node hosts.
    #[must_use]
    pub fn subscribe(&self) -> ClusterEvents {
        self.handles.log.subscribe()
    }

    /// What has happened since an event that had this number at this node, as far as it is kept; 0 for all that is kept.
    /// Where something is missing, the reader is told so first: [`ClusterEvent::Missed`](crate::ClusterEvent::Missed) or
    /// [`ClusterEvent::Gap`](crate::ClusterEvent::Gap).
    #[must_use]
    pub fn subscribe_since(&self, number: u64) -> ClusterEvents {
        self.handles.log.subscribe_since(number)
    }

    /// Tells every node of the cluster something of the user's own. Each node that is there hears it once, as
    /// [`ClusterEvent::User`](crate::ClusterEvent::User), this node too. The cluster does not keep it for nodes that come later, and a
    /// node that is too busy may miss it.
    ///
    /// # Errors
    /// [`PublishError`]; no node has heard of it.
    pub fn publish(&self, name: &str, payload: impl Into<Bytes>) -> Result<(), PublishError> {
        self.node.news.publish(name, payload.into())
    }

    /// What the people who run this node should know of it now, with notice of every change; mostly nothing.
    #[must_use]
    pub fn notices(&self) -> watch::Receiver<Arc<[Notice]>> {
        self.node.notices.read()
    }

    /// The jobs of the cluster: tasks that are kept at the number that was asked for.
    #[must_use]
    pub fn jobs(&self) -> Jobs {
        self.handles.jobs.clone()
    }

    /// Serves one stream of a program that is no node and may do anything, such as an operator's: its calls enter the cluster
    /// here, and its transfers go through here. Returns when the stream has ended; dropping the future cancels its calls. The
    /// program's end is a [`Gateway`](phalanx_jobs::Gateway).
    pub async fn serve_gateway(&self, stream: Stream) {
        self.handles.service.serve_gateway(stream).await;
    }

    /// As [`serve_gateway`](Self::serve_gateway), for a program that may do what the guard lets it do.
    pub async fn serve_gateway_guarded(&self, stream: Stream, guard: Arc<dyn GatewayGuard>) {
        self.handles.service.serve_gateway_guarded(stream, guard).await;
    }

    /// The passports of the cluster's operators.
    #[must_use]
    pub fn passports(&self) -> Passports {
        self.handles.passports.clone()
    }

    /// The streams that operators open at this node, over the network. Until this is called they are refused.
    #[must_use]
    pub fn operators(&self) -> OperatorListener {
        self.handles.operators.clone().listening()
    }

    /// Runs code beside the framework, and resolves to what it returns; to `None` when the node stops first, or the code panics.
    ///
    /// A call from a runtime of your own goes to the framework's thread and its answer comes back from there, which takes longer
    /// than everything else that a small request needs. Code that is started here goes on where its answers come in. It may be as
    /// slow as it likes, and may block: then it is moved to other threads, as handlers are. What it awaits of tokio works
    /// as everywhere.
    ///
    /// The code runs whether the future is awaited, dropped, or neither.
    pub fn spawn<F>(&self, code: F) -> impl Future<Output = Option<F::Output>> + Send + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.node.spawn.spawn_for(code)
    }

    /// Waits until the node stops. Cancellation safe.
    ///
    /// It may do so by itself, with a line in the log: when it was removed from the cluster, and when another control node knows a later
    /// boot of it, as where its clock is behind and its store forgets. Watch this, and start anew.
    pub async fn stopped(&self) {
        self.node.spawn.stopped().await;
    }

    /// What programs publish, and what they subscribe to, at any control node.
    #[must_use]
    pub fn topics(&self) -> Topics {
        self.handles.topics.clone()
    }

    /// What servers of metrics such as Prometheus want to know of this node.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        NodeMetrics::of_control(&self.node, &self.handles)
    }

    /// Where the part of the program that serves operators counts them, for [`metrics`](Self::metrics).
    #[must_use]
    pub fn operator_counts(&self) -> Arc<OperatorCounts> {
        self.node.operator_counts.clone()
    }

    /// The words with which a part of the framework has panicked, if one has: a fault of this library, to be reported. The node
    /// ends then by itself, in order as far as it still can, and [`stopped`](Self::stopped) returns. Start it anew.
    #[must_use]
    pub fn panic(&self) -> Option<String> {
        self.node.spawn.panic().cloned()
    }
}
