//! The components that only a control node has, and their part in the lifecycle of a link.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_adapters::internal::{ANCHOR_FRAME, SERVICE_FRAME, STATE_FRAME, Trust, link_id, unread};
use phalanx_adapters::{Gossip, carrier};
use phalanx_base::{Lane, NodeId, Role, TransportKind};
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::wire::Opening;
use phalanx_jobs::{Accepted, Carrier, ControlService, LinkEnd, Spawn, Stream, accept};
use phalanx_membership::driver::MembershipHandle;
use phalanx_transport::{CloseReason, Link, LinkLost, Peer};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::judge::Judge;
use super::node::Node;
use super::operator::{OperatorListener, Operators};
use super::redial::ConnectedWorkers;
use crate::link::certificate::SECRET_RETIRED;
use crate::link::service_streams;
use crate::shared::certificates::{CertificateRegistry, Certificates};
use crate::shared::cluster::Ownership;
use crate::shared::formation::Formation;
use crate::shared::locations::Locations;
use crate::shared::metadata::MetadataHandle;
use crate::shared::owned::Owned;
use crate::shared::records::Records;
use crate::shared::releases::Releases;
use crate::shared::state;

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
        let view = self.membership.view();
        let state = self.state.status_changes();
        Owned::new(self.ownership.clone(), view, self.metadata.sync_state(), state, ring_key)
    }

    /// Subscribes to requests to forget a worker, whichever control node has received them.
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

impl Node {
    /// Returns the components that only a control node has.
    ///
    /// # Panics
    /// Panics on a worker.
    #[inline]
    pub fn control(&self) -> &ControlSide {
        self.control.as_ref().expect("the node was started as a control node")
    }

    pub(super) fn serve_operator(self: &Arc<Self>, link: Link) {
        let registry = self.control().registry.clone();
        let operators = self.control().operators.clone();
        let registration = match registry.admit(&link) {
            Ok(registration) => registration,
            Err(why) => {
                if let Some(Err(reason)) = link.passport().map(|login| registry.check(login)) {
                    operators.report_refusal(&link, reason.to_string());
                }
                return tracing::warn!(peer = %link.peer().boot, why, "refused an operator");
            }
        };

        let node = self.clone();
        self.spawn.spawn(Box::pin(async move {
            if let Some(trust) = node.judge_follower(&link).await {
                tokio::select! {
                    biased;
                    () = registry.close_when_ended(&link) => {}
                    () = operators.serve(link.clone(), trust) => {}
                }
            }
            drop(registration);
        }));
    }

    pub(super) async fn notify_control_side_of_link(&self, link: &Link, carrier: &Arc<dyn Carrier>) {
        let Some(control) = &self.control else { return };
        self.spawn.spawn(Box::pin(self.news.link_up(carrier.clone())));
        control.service.link_up(carrier.clone()).await;

        if link.peer().role == Role::Control {
            let syncs = control.gossip.link_up(link.clone(), carrier.clone()).await;
            self.spawn.spawn(Box::pin(syncs));
            self.spawn.spawn(Box::pin(control.metadata.link_up(carrier.clone()).await));
        }
    }

    /// Remembers the incarnation (one run of the process) of a hosted worker whose link was lost, so that its
    /// earlier incarnations are refused from now on.
    pub(super) async fn remember_hosted(&self, link: &Link) {
        let Some(control) = &self.control else { return };
        let peer = link.peer();
        if peer.role != Role::Worker || link.introduction().is_empty() {
            return;
        }

        let hosted = control.service.hosted(&peer.boot.node).await;
        if hosted.is_some_and(|hosted| hosted.generation == peer.boot.generation) {
            self.links.lock().remember(&peer.boot, peer.role);
        }
    }

    pub(super) async fn notify_control_side_of_loss(&self, link: &Link, lost: &LinkLost) {
        let Some(control) = &self.control else { return };
        let peer = link.peer();
        control.service.link_ended(&peer.boot.node, link_id(link), link_end(lost)).await;

        if !self.links.lock().is_plausible(peer.boot.generation, peer.role) {
            let service = control.service.clone();
            let worker = peer.boot.node.clone();
            self.spawn.spawn(Box::pin(async move {
                sleep(IMPLAUSIBLE_BOOT_TTL).await;
                // Drop the worker's proxy, because its implausible generation would otherwise lock its name out
                // after every restart. A worker that has reconnected is not affected.
                service.evict(&worker).await;
            }));
        }

        // Redial only workers that were linked over QUIC. Over TCP, a worker dials from a port on which it does not
        // listen.
        if let (Role::Worker, Some(socket), Some(TransportKind::Quic)) =
            (peer.role, peer.remote, link.transport())
            && was_cut(lost)
        {
            // If the queue is full, the worker still reconnects by itself.
            let _ = control.lost_workers.try_send(LostWorker { node: peer.boot.node.clone(), socket });
        }

        control.gossip.link_lost(link, lost).await;
        if peer.role == Role::Control {
            control.metadata.link_lost(&peer.boot.node, link_id(link)).await;
        }
    }

    pub(super) async fn dispatch_on_control(
        &self,
        link: &Link,
        carrier: &Arc<dyn Carrier>,
        trust: &Trust,
        lane: Lane,
        mut stream: Stream,
    ) {
        let control = self.control();
        if let (Role::Worker, Lane::Event | Lane::Bulk) = (link.peer().role, lane) {
            return serve_worker_stream(link, control, lane, stream).await;
        }

        if state::accepts(link, lane) {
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
        let peer = link.peer().boot.node.clone();
        match accept(carrier, lane, stream, &self.worker, Some(&control.service), self.spawn.as_ref()).await {
            Accepted::Gossip(stream) => control.gossip.clone().read(peer, stream.0).await,
            Accepted::Metadata(stream) => control.metadata.clone().read(peer, stream.0).await,
            accepted => self.finish_dispatch(link, lane, accepted).await,
        }
    }

    /// Keeps a control node linked to its local worker in memory until the node stops.
    pub(crate) async fn link_to_itself(self: Arc<Self>) {
        loop {
            let wire = self.endpoint.wire_range().max;
            let end =
                Peer { boot: self.boot.clone(), role: Role::Control, remote: None, dialled: true, wire };
            let (control_end, worker_end) = Link::pair(end.clone(), end);
            let worker_carrier = carrier(worker_end.clone());
            self.worker.link_up(worker_carrier.clone()).await;
            self.control().service.link_up(carrier(control_end.clone())).await;

            let lost = self.serve(&worker_end, &worker_carrier, &Trust::default()).await;
            if self.spawn.is_stopping() {
                return;
            }

            tracing::warn!(%lost, "lost the link to this node's local worker; reconnecting");
            sleep(LOCAL_RELINK_DELAY).await;
            self.worker.link_lost(link_id(&worker_end)).await;
            self.control().service.link_lost(&self.boot.node, link_id(&control_end), false).await;
        }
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
            let opening = Opening::from_frame(&frame).ok();
            match control.worker_streams.iter().find(|(known, _)| Some(known) == opening.as_ref()) {
                Some((_, serve)) => return serve(link, stream).await,
                // A worker before 0.1.16 cannot know that this node lacks the services.
                None if opening.is_some() && !control.releases.has_services() => return,
                None => {}
            }
        }
        _ => {}
    }

    tracing::warn!(peer = %link.peer().boot, "closing a link whose worker opened a stream that its role does not allow");
    link.close(CloseReason::Violation);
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
