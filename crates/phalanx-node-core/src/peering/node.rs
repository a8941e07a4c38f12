//! The [`Node`] that control nodes and workers share: the endpoint, the links, and the lifecycle of a link.
//!
//! The only difference is that a control node has a `ControlSide` and a worker does not.

use std::sync::Arc;
use std::time::Duration;

use phalanx_adapters::internal::{Trust, link_id, stream, trusted_carrier};
use phalanx_base::{Boot, Generation, Lane, Role};
use phalanx_jobs::{Accepted, Carrier, Operation, Spawn, Stream, WorkerService, accept};
use phalanx_transport::{CloseReason, ClusterId, Endpoint, Link, LinkLost};
use tokio::sync::watch;

#[cfg(feature = "control")]
use super::control_side::ControlSide;
use super::discovery::DiscoveryView;
use super::follower::Follower;
use super::operator_counts::OperatorCounts;
use crate::link::links::SharedLinks;
use crate::link::name_conflicts::NameConflicts;
use crate::link::news::News;
use crate::runtime::environment::Environment;
use crate::runtime::notice::NoticeRegistry;
use crate::runtime::shutdown::ShutdownStage;
use crate::runtime::spawn::NodeSpawn;
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use crate::service::Services;

/// How long shutdown waits for peers to receive pending data before it closes the links.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The components of a control node or a worker.
pub struct Node {
    /// The node's name and generation.
    pub boot: Boot,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// The node's socket and credential.
    pub endpoint: Endpoint,
    /// The node's external dependencies.
    pub environment: Environment,
    /// The worker end of the job layer, which runs the node's handlers and tasks.
    pub worker: WorkerService,
    /// The components of a control node, or `None` on a worker.
    #[cfg(feature = "control")]
    pub control: Option<ControlSide>,
    /// The links to other nodes.
    pub links: SharedLinks,
    pub(crate) follower: Follower,
    pub(crate) name_conflicts: NameConflicts,
    /// The state of the discovery of control nodes.
    pub discovery: watch::Receiver<Arc<DiscoveryView>>,
    /// Broadcasts to all nodes.
    pub news: News,
    /// The spawner whose tasks end with the node.
    pub spawn: Arc<NodeSpawn>,
    /// The conditions that need an operator's attention.
    pub notices: NoticeRegistry,
    pub(crate) storing: StoreWriter,
    /// The counters that an operator server updates.
    pub operator_counts: Arc<OperatorCounts>,
    pub(crate) services: Services,
}

phalanx_base::opaque_debug!(Node);

impl Node {
    /// Returns whether the node is a control node.
    pub fn is_control(&self) -> bool {
        self.endpoint.local_node().role == Role::Control
    }

    /// Accepts incoming links until the endpoint is closed.
    pub(crate) async fn accept_links(self: Arc<Self>) {
        while let Some(link) = self.endpoint.accept().await {
            let node = self.clone();
            if self.is_control() {
                node.adopt(link);
            } else {
                self.spawn.spawn(Box::pin(async move { drop(node.follow(link).await) }));
            }
        }
    }

    /// Announces a link to the node's components, serves it until it is lost, and then notifies them of the
    /// loss.
    pub(crate) async fn run_link(self: Arc<Self>, link: Link) {
        let peer = link.peer().clone();
        tracing::debug!(peer = %peer.boot, role = %peer.role, "a link is up");
        let Some(trust) = self.trust(&link).await else { return self.links.lock().remove(&link) };
        let carrier = trusted_carrier(link.clone(), trust.clone());
        if !self.links.notify_if_current(&link, self.notify_link_up(&link, &carrier)).await {
            tracing::debug!(peer = %peer.boot, "a newer link replaced this one before it was in use");
            return link.close(CloseReason::Duplicate);
        }
        self.confirm_admission(&link);

        let lost = self.serve(&link, &carrier, &trust).await;
        tracing::debug!(peer = %peer.boot, %lost, "a link is lost");
        self.links.counts().note_lost(&lost);
        self.note_refusal(&link, &lost);
        #[cfg(feature = "control")]
        self.remember_hosted(&link).await;

        self.links.lock().remove(&link);
        self.worker.link_lost(carrier.id()).await;
        self.news.link_lost(carrier.id());
        #[cfg(feature = "control")]
        self.notify_control_side_of_loss(&link, &lost).await;
    }

    /// Starts comparing histories with the peer. Returns `None` if the link has ended instead.
    async fn trust(self: &Arc<Self>, link: &Link) -> Option<Trust> {
        match (self.is_control(), link.peer().role) {
            #[cfg(feature = "control")]
            (true, Role::Control) => Some(self.trust_in_control(link)),
            #[cfg(feature = "control")]
            (true, _) => self.judge_follower(link).await,
            // A worker has had the verdict before it adopted the link.
            _ => Some(Trust::default()),
        }
    }

    async fn notify_link_up(&self, link: &Link, carrier: &Arc<dyn Carrier>) {
        if link.peer().role == Role::Control {
            self.worker.link_up(carrier.clone()).await;
        }
        #[cfg(feature = "control")]
        self.notify_control_side_of_link(link, carrier).await;
    }

    /// Dispatches the incoming streams and datagrams of a link until it is lost.
    pub(super) async fn serve(
        self: &Arc<Self>,
        link: &Link,
        carrier: &Arc<dyn Carrier>,
        trust: &Trust,
    ) -> LinkLost {
        loop {
            tokio::select! {
                biased;
                accepted = link.accept() => match accepted {
                    Ok((lane, sender, receiver)) => {
                        let (node, link, carrier) = (self.clone(), link.clone(), carrier.clone());
                        let stream = stream(sender, receiver);
                        let (to_close, trust) = (link.clone(), trust.clone());
                        let work = async move { node.dispatch_stream(&link, &carrier, &trust, lane, stream).await };
                        self.spawn.spawn_for_peer(Box::pin(work), move || end_after_panic(&to_close));
                    }
                    Err(lost) => return lost,
                },
                datagram = link.recv_datagram() => match datagram {
                    // Datagrams carry only gossip, which is exchanged only between control nodes.
                    #[cfg(feature = "control")]
                    Ok(bytes) if self.is_control() && link.peer().role == Role::Control => {
                        self.control().gossip.datagram(&link.peer().boot.node, bytes);
                    }
                    Ok(_) => {}
                    Err(lost) => return lost,
                },
            }
        }
    }

    async fn dispatch_stream(
        &self,
        link: &Link,
        carrier: &Arc<dyn Carrier>,
        trust: &Trust,
        lane: Lane,
        stream: Stream,
    ) {
        #[cfg(feature = "control")]
        if self.is_control() {
            return self.dispatch_on_control(link, carrier, trust, lane, stream).await;
        }

        if trust.decided().await {
            let accepted = accept(carrier, lane, stream, &self.worker, None, self.spawn.as_ref()).await;
            self.finish_dispatch(link, lane, accepted).await;
        }
    }

    /// Handles the streams that remain for any node after the job layer has taken its own.
    pub(super) async fn finish_dispatch(&self, link: &Link, lane: Lane, accepted: Accepted) {
        match accepted {
            Accepted::Taken => {}
            Accepted::News(stream) => self.news.clone().read(link_id(link), stream.0).await,
            Accepted::Gossip(_) | Accepted::Metadata(_) | Accepted::Refused => {
                tracing::warn!(peer = %link.peer().boot, ?lane, "closing a link whose peer opened a stream that its role does not allow");
                link.close(CloseReason::Violation);
            }
        }
    }

    /// Stops this node's tasks, except those that outlive its process, and waits until they have ended. Tasks
    /// that exceed `grace` are killed.
    pub async fn stop_tasks(&self, grace: Duration) {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        if self.worker.operate(Operation::Stop { grace_ms }).await.is_some() {
            // An error means that the worker service has stopped.
            let _ = self.worker.view().wait_for(|view| view.tasks == view.outliving).await;
        }
    }

    /// Stops this node because a peer has seen a later generation of it, `known`, which is no longer running.
    /// Either this process is obsolete, or its clock and its stored generation are both behind.
    ///
    /// Persists `known` first, so that the next start uses a higher generation.
    pub(crate) fn end_as_stale(self: &Arc<Self>, known: Generation) {
        if !self.is_control() && self.worker.view().borrow().owner.is_some() {
            // This worker has an owner, so the later generation belongs to a clone that the refusing node
            // hosted while this worker was unreachable. This worker keeps its owner and its tasks.
            tracing::warn!(node = %self.boot, %known, "a control node refused this node because it knows of a newer process with this node's name");
            return;
        }
        tracing::error!(
            node = %self.boot, %known,
            "stopping because a peer knows of a newer process with this node's name; restart it"
        );
        let node = self.clone();
        self.spawn.spawn(Box::pin(async move {
            node.storing.put(stored::GENERATION, known.as_u64().to_le_bytes().to_vec());
            node.storing.wait_idle().await;
            node.end();
        }));
    }

    /// Stops the node immediately. This is not graceful, so peers see it as lost.
    pub(crate) fn end(&self) {
        self.endpoint.close(CloseReason::Dropped);
        self.spawn.stop_soon();
    }

    /// Starts reporting the machine's resource usage until the node stops.
    pub(crate) fn start_meter(&self) {
        if let Some(meter) = self.environment.meter.clone() {
            let work = crate::runtime::meter::report(self.worker.clone(), meter, self.spawn.clone());
            self.spawn.spawn(Box::pin(work));
        }
    }

    /// Closes every link once its peer has received all pending data, and stops all of the node's background
    /// tasks.
    pub(crate) async fn stop(&self) {
        if !self.endpoint.close_flushed(CloseReason::Shutdown, FLUSH_TIMEOUT).await {
            tracing::debug!("some peers did not receive all pending data before the links closed");
        }
        let me = &self.boot.node;
        ShutdownStage::Links.run(me, self.endpoint.wait_idle()).await;
        ShutdownStage::Store.run(me, self.storing.finish()).await;
        ShutdownStage::Work.run(me, self.spawn.stop()).await;

        // Handles that outlive the node must not keep its successor from opening the store.
        self.environment.store.release();
    }
}

/// Closes a link after a message from its peer caused a panic. The link cannot be kept, because the peer
/// might send the message again and the panic may have ended one of the link's streams.
fn end_after_panic(link: &Link) {
    tracing::error!(
        peer = %link.peer().boot,
        "a message from this peer caused a panic; closing the link to reconnect; please report this bug"
    );
    link.close(CloseReason::Dropped);
}

/// The application's owning handle to a node. Dropping the handle stops the node. The [`Node`] cannot stop
/// itself on drop, because its own tasks hold references to it.
pub struct Running(pub(crate) Arc<Node>);

phalanx_base::opaque_debug!(Running);

impl std::ops::Deref for Running {
    type Target = Arc<Node>;
    #[inline]
    fn deref(&self) -> &Arc<Node> {
        &self.0
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.end();
    }
}
