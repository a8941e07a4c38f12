//! The [`Node`] that control nodes and workers share: the endpoint, the links, and the lifecycle of a link.
//!
//! The only difference is that a control node has a [`ControlSide`] and a worker does not.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Generation, Lane, NodeId, Role, TransportKind};
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::wire::Opening;
use phalanx_jobs::{
    Accepted, Carrier, ControlService, LinkEnd, Operation, Spawn, Stream, WorkerService, accept,
};
use phalanx_membership::driver::MembershipHandle;
use phalanx_transport::{CloseReason, ClusterId, Endpoint, Link, LinkLost, Peer};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::discovery::DiscoveryView;
use super::follower::Follower;
use super::judge::Judge;
use super::operator::{OperatorListener, Operators};
use super::operator_counts::OperatorCounts;
use super::redial::ConnectedWorkers;
use super::secrets::SECRET_RETIRED;
use crate::link::carrier::{
    ANCHOR_FRAME, SERVICE_FRAME, STATE_FRAME, Trust, carrier, link_id, stream, unread,
};
use crate::link::gossip::Gossip;
use crate::link::links::SharedLinks;
use crate::link::name_conflicts::NameConflicts;
use crate::link::news::News;
use crate::link::service_streams;
use crate::runtime::environment::Environment;
use crate::runtime::notice::NoticeRegistry;
use crate::runtime::shutdown::ShutdownStage;
use crate::runtime::spawn::NodeSpawn;
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use crate::service::Services;
use crate::shared::certificates::{CertificateRegistry, Certificates};
use crate::shared::cluster::Ownership;
use crate::shared::formation::Formation;
use crate::shared::locations::Locations;
use crate::shared::metadata::MetadataHandle;
use crate::shared::owned::Owned;
use crate::shared::records::Records;
use crate::shared::releases::Releases;
use crate::shared::state;

/// How long shutdown waits for peers to receive pending data before it closes the links.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for the first frame of a worker's stream, which states the stream's purpose.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before the link to this node's local worker is re-established.
const LOCAL_RELINK_DELAY: Duration = Duration::from_secs(1);

/// How long this node remembers a lost worker whose generation is implausibly far in the future.
///
/// Such a worker may be healthy and merely have a wrong clock. The time is therefore longer than callers wait
/// for any lost worker (8 s by default).
const IMPLAUSIBLE_BOOT_TTL: Duration = Duration::from_secs(10);

/// A service's handler of one kind of stream that workers open.
type StreamHandler = Box<dyn Fn(&Link, Stream) -> BoxFuture<'static, ()> + Send + Sync>;

/// The kernel's components that only a control node has.
pub struct ControlSide {
    /// The control end of the job layer, through which the node calls workers.
    pub service: ControlService,
    /// The list of control nodes, and their liveness.
    pub membership: MembershipHandle,
    /// The owners of the ring's partitions.
    pub ownership: watch::Receiver<Ownership>,
    /// Whether the expected control nodes have joined.
    pub formation: watch::Receiver<Formation>,
    /// The tables that the control nodes gossip.
    pub metadata: MetadataHandle,
    /// The state that the control nodes replicate with Raft.
    pub state: Consensus,
    /// The durable tables of the services.
    pub records: Records,
    /// The releases of the control nodes, and the features in use.
    pub releases: Releases,
    /// The control node that hosts each worker.
    pub locations: Arc<Locations>,
    /// The handle for issuing and revoking certificates.
    pub certificates: Certificates,
    /// The local copy of the certificate records.
    pub registry: Arc<CertificateRegistry>,
    pub(crate) gossip: Gossip,
    pub(crate) judge: Judge,
    /// The queue of workers whose links were cut, for the task that redials them.
    pub(crate) lost_workers: mpsc::Sender<LostWorker>,
    pub(crate) connected_workers: ConnectedWorkers,
    pub(crate) operators: Operators,
    pub(crate) listener: OperatorListener,
    pub(crate) forgotten: broadcast::Sender<NodeId>,
    pub(crate) worker_streams: Vec<(Opening, StreamHandler)>,
    pub(crate) service_streams: Vec<(&'static str, service_streams::Handler)>,
    pub(crate) signals: ShutdownSignals,
}

phalanx_base::opaque_debug!(ControlSide);

impl ControlSide {
    /// Returns a tracker of the keys that this node owns. `ring_key` maps a key to its position on the ring.
    pub fn owned<K: Ord>(&self, ring_key: fn(&K) -> NodeId) -> Owned<K> {
        let (view, state) = (self.membership.view(), self.state.status_changes());
        Owned::new(self.ownership.clone(), view, self.metadata.sync_state(), state, ring_key)
    }

    /// Subscribes to the workers that operators tell the cluster to forget, at any control node.
    pub fn subscribe_forgotten(&self) -> broadcast::Receiver<NodeId> {
        self.forgotten.subscribe()
    }

    /// Starts admitting operators, and returns the listener for their streams.
    pub fn listen_for_operators(&self) -> OperatorListener {
        self.listener.clone().listening()
    }
}

/// The signals between a control node's shutdown, its drain and its discovery tasks.
#[derive(Clone, Default)]
pub(crate) struct ShutdownSignals {
    /// Cancelled to request that the node's announcements be withdrawn.
    pub(crate) withdraw: CancellationToken,
    /// Cancelled once all of the node's announcements have been withdrawn.
    pub(crate) is_withdrawn: CancellationToken,
    /// Cancelled to stop discovery and dialling.
    pub(crate) stop_dialling: CancellationToken,
    /// Serializes the start and the cancellation of the node's drain, because each waits for its effect.
    pub(crate) changing_drain: Arc<tokio::sync::Mutex<()>>,
}

/// A worker whose link was cut, with its last address.
pub(crate) struct LostWorker {
    pub(crate) node: NodeId,
    pub(crate) socket: SocketAddr,
}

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
    /// Returns the components that only a control node has.
    ///
    /// # Panics
    /// Panics on a worker.
    #[inline]
    pub fn control(&self) -> &ControlSide {
        self.control.as_ref().expect("the node was started as a control node")
    }

    /// Accepts incoming links until the endpoint is closed.
    pub(crate) async fn accept_links(self: Arc<Self>) {
        while let Some(link) = self.endpoint.accept().await {
            let node = self.clone();
            match self.control {
                Some(_) => node.adopt(link),
                None => self.spawn.spawn(Box::pin(async move { drop(node.follow(link).await) })),
            }
        }
    }

    pub(crate) fn serve_operator(self: &Arc<Self>, link: Link) {
        match &self.control {
            Some(control) => match control.registry.admit(&link) {
                Ok(registration) => {
                    let (node, operators) = (self.clone(), control.operators.clone());
                    self.spawn.spawn(Box::pin(async move {
                        if let Some(trust) = node.judge_follower(&link).await {
                            operators.serve(link, trust).await;
                        }
                        drop(registration);
                    }));
                }
                Err(why) => tracing::warn!(peer = %link.peer().boot, why, "refused an operator"),
            },
            // The handshake never admits an operator to a worker.
            None => link.close(CloseReason::Violation),
        }
    }

    /// Announces a link to the node's components, serves it until it is lost, and then notifies them of the
    /// loss.
    pub(crate) async fn run_link(self: Arc<Self>, link: Link) {
        let peer = link.peer().clone();
        tracing::debug!(peer = %peer.boot, role = %peer.role, "a link is up");
        let Some(trust) = self.trust(&link).await else { return self.links.lock().remove(&link) };
        let carrier = carrier(link.clone(), trust.clone());
        if !self.links.notify_if_current(&link, self.notify_link_up(&link, &carrier)).await {
            tracing::debug!(peer = %peer.boot, "a newer link replaced this one before it was in use");
            return link.close(CloseReason::Duplicate);
        }
        self.confirm_admission(&link);
        let lost = self.serve(&link, &carrier, &trust).await;
        tracing::debug!(peer = %peer.boot, %lost, "a link is lost");
        self.links.counts().note_lost(&lost);
        self.note_refusal(&link, &lost);
        self.remember_hosted(&link).await;
        self.links.lock().remove(&link);
        self.worker.link_lost(carrier.id()).await;
        self.news.link_lost(carrier.id());
        if let Some(control) = &self.control {
            control.service.link_ended(&peer.boot.node, carrier.id(), link_end(&lost)).await;
            if !self.links.lock().is_plausible(peer.boot.generation, peer.role) {
                let (service, worker) = (control.service.clone(), peer.boot.node.clone());
                self.spawn.spawn(Box::pin(async move {
                    sleep(IMPLAUSIBLE_BOOT_TTL).await;
                    // Drop the worker's proxy, because its implausible generation would otherwise lock its name out
                    // after every restart. A worker that has reconnected is not affected.
                    service.evict(&worker).await;
                }));
            }
            // Redial only workers that were linked over QUIC. Over TCP, a worker dials from a port on which
            // it does not listen.
            if let (Role::Worker, Some(socket), Some(TransportKind::Quic)) =
                (peer.role, peer.remote, link.transport())
                && was_cut(&lost)
            {
                // If the queue is full, the worker still reconnects by itself.
                let _ = control.lost_workers.try_send(LostWorker { node: peer.boot.node.clone(), socket });
            }
            control.gossip.link_lost(&peer.boot, carrier.id(), &lost).await;
            if peer.role == Role::Control {
                control.metadata.link_lost(&peer.boot.node, carrier.id()).await;
            }
        }
    }

    /// Starts comparing histories with the peer. Returns `None` if the link has ended instead.
    async fn trust(self: &Arc<Self>, link: &Link) -> Option<Trust> {
        match (&self.control, link.peer().role) {
            // A worker has had the verdict before it adopted the link.
            (None, _) => Some(Trust::default()),
            (Some(_), Role::Control) => Some(self.trust_in_control(link)),
            (Some(_), _) => self.judge_follower(link).await,
        }
    }

    /// Remembers the incarnation (one run of the process) of a hosted worker whose link was lost, so that its
    /// earlier incarnations are refused from now on.
    async fn remember_hosted(&self, link: &Link) {
        let (Some(control), peer) = (&self.control, link.peer()) else { return };
        if peer.role != Role::Worker || link.introduction().is_empty() {
            return;
        }
        let hosted = control.service.hosted(&peer.boot.node).await;
        if hosted.is_some_and(|hosted| hosted.generation == peer.boot.generation) {
            self.links.lock().remember(&peer.boot, peer.role);
        }
    }

    async fn notify_link_up(&self, link: &Link, carrier: &Arc<dyn Carrier>) {
        let is_control = link.peer().role == Role::Control;
        if is_control {
            self.worker.link_up(carrier.clone()).await;
        }
        let Some(control) = &self.control else { return };
        self.spawn.spawn(Box::pin(self.news.link_up(carrier.clone())));
        control.service.link_up(carrier.clone()).await;
        if is_control {
            let syncs = control.gossip.link_up(link.clone(), carrier.clone()).await;
            self.spawn.spawn(Box::pin(syncs));
            self.spawn.spawn(Box::pin(control.metadata.link_up(carrier.clone()).await));
        }
    }

    /// Dispatches the incoming streams and datagrams of a link until it is lost.
    async fn serve(self: &Arc<Self>, link: &Link, carrier: &Arc<dyn Carrier>, trust: &Trust) -> LinkLost {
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
                datagram = link.recv_datagram() => match (datagram, &self.control) {
                    (Ok(bytes), Some(control)) if link.peer().role == Role::Control => {
                        control.gossip.datagram(&link.peer().boot.node, bytes);
                    }
                    // Datagrams carry only gossip, which is exchanged only between control nodes.
                    (Ok(_), _) => {}
                    (Err(lost), _) => return lost,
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
        mut stream: Stream,
    ) {
        let control = self.control.as_ref();
        if let (Some(control), Role::Worker, Lane::Event | Lane::Bulk) = (control, link.peer().role, lane) {
            return serve_worker_stream(link, control, lane, stream).await;
        }
        if let Some(control) = control.filter(|_| state::accepts(link, lane)) {
            // A request that is cancelled early leaves a stream without a frame.
            let Ok(Some(first)) = stream.source.next().await else { return };
            if first.kind == STATE_FRAME {
                return state::serve(&control.state, &first.body, stream).await;
            }
            if first.kind == ANCHOR_FRAME {
                Box::pin(self.send_reports(link, unread(first, stream), watch::Sender::default())).await;
                return;
            }
            if first.kind == SERVICE_FRAME {
                if trust.decided().await && trust.holds() {
                    service_streams::dispatch(&control.service_streams, link, &first.body, stream);
                }
                return;
            }
            stream = unread(first, stream);
        }
        if !trust.decided().await {
            return;
        }
        let service = control.map(|control| &control.service);
        match (accept(carrier, lane, stream, &self.worker, service, self.spawn.as_ref()).await, control) {
            (Accepted::Taken, _) => {}
            (Accepted::Gossip(stream), Some(control)) => {
                control.gossip.clone().read(link.peer().boot.node.clone(), stream.0).await;
            }
            (Accepted::Metadata(stream), Some(control)) => {
                control.metadata.clone().read(link.peer().boot.node.clone(), stream.0).await;
            }
            (Accepted::News(stream), _) => self.news.clone().read(carrier.id(), stream.0).await,
            (Accepted::Gossip(_) | Accepted::Metadata(_) | Accepted::Refused, _) => {
                tracing::warn!(peer = %link.peer().boot, ?lane, "closing a link whose peer opened a stream that its role does not allow");
                link.close(CloseReason::Violation);
            }
        }
    }

    /// Keeps a control node linked to its local worker in memory until the node stops.
    pub(crate) async fn link_to_itself(self: Arc<Self>) {
        loop {
            let (boot, wire) = (self.boot.clone(), self.endpoint.wire_range().max);
            let end = Peer { boot, role: Role::Control, remote: None, dialled: true, wire };
            let (control_end, worker_end) = Link::pair(end.clone(), end);
            let (control_carrier, worker_carrier) = (
                carrier(control_end.clone(), Trust::default()),
                carrier(worker_end.clone(), Trust::default()),
            );
            self.worker.link_up(worker_carrier.clone()).await;
            if let Some(control) = &self.control {
                control.service.link_up(control_carrier).await;
            }
            let lost = self.serve(&worker_end, &worker_carrier, &Trust::default()).await;
            if self.spawn.is_stopping() {
                return;
            }
            tracing::warn!(%lost, "lost the link to this node's local worker; reconnecting");
            sleep(LOCAL_RELINK_DELAY).await;
            self.worker.link_lost(link_id(&worker_end)).await;
            if let Some(control) = &self.control {
                control.service.link_lost(&self.boot.node, link_id(&control_end), false).await;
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
        if self.control.is_none() && self.worker.view().borrow().owner.is_some() {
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

/// Passes a worker's stream to the service that has registered its opening. Closes the link if none has.
async fn serve_worker_stream(link: &Link, control: &ControlSide, lane: Lane, mut stream: Stream) {
    let first = timeout(OPENING_TIMEOUT, stream.source.next()).await;
    match (first, lane) {
        (Ok(Ok(Some(frame))), Lane::Bulk) if frame.kind == SERVICE_FRAME => {
            return service_streams::dispatch(&control.service_streams, link, &frame.body, stream);
        }
        // A bulk connection can stall or end while its link is healthy.
        (Err(_) | Ok(Err(_) | Ok(None)), Lane::Bulk) => return,
        (Ok(Ok(Some(frame))), Lane::Event) => {
            if let Ok(opening) = Opening::from_frame(&frame)
                && let Some((_, serve)) = control.worker_streams.iter().find(|(known, _)| *known == opening)
            {
                return serve(link, stream).await;
            }
        }
        _ => {}
    }

    tracing::warn!(peer = %link.peer().boot, "closing a link whose worker opened a stream that its role does not allow");
    link.close(CloseReason::Violation);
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

/// Classifies the loss of a link by what it implies about the peer.
fn link_end(lost: &LinkLost) -> LinkEnd {
    match lost {
        LinkLost::ClosedByPeer(CloseReason::Shutdown) => LinkEnd::Left,
        LinkLost::ProcessGone | LinkLost::Reset => LinkEnd::Gone,
        LinkLost::ClosedHere(CloseReason::Application { code: SECRET_RETIRED, .. }) => LinkEnd::Renewed,
        _ => LinkEnd::Lost,
    }
}

/// Whether a link was cut rather than deliberately closed, so that redialling may help. A link that the peer
/// dropped counts as cut. One whose peer process is gone does not.
fn was_cut(lost: &LinkLost) -> bool {
    match lost {
        LinkLost::ClosedByPeer(reason) => *reason == CloseReason::Dropped,
        LinkLost::ClosedHere(_) | LinkLost::ProcessGone => false,
        _ => true,
    }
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
