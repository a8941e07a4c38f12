//! Starts the tasks with which a control node discovers the other control nodes and announces itself.

use std::pin::pin;
use std::sync::Arc;

use phalanx_base::{AddressList, Role};
use phalanx_discovery::{Announcement, DiscoverContext, DynDiscover};
use phalanx_jobs::{Spawn, Work};
use phalanx_transport::CredentialChanges;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::peering::connectivity::ConnectivityReporter;
use crate::peering::control_side::{LostWorker, ShutdownSignals};
use crate::peering::discovery::{self, Discovery, DiscoveryView};
use crate::peering::mesh::{Mesh, MeshOutputs};
use crate::peering::node::Node;

/// The inputs of a control node's discovery, dialling and announcement tasks.
pub(super) struct PeerDiscovery {
    pub(super) strategies: Vec<DynDiscover>,
    pub(super) context: DiscoverContext,
    /// The node's current advertised addresses.
    pub(super) addresses: watch::Receiver<AddressList>,
    pub(super) lost_workers: mpsc::Receiver<LostWorker>,
    pub(super) discovery_sender: watch::Sender<Arc<DiscoveryView>>,
}

impl PeerDiscovery {
    /// Starts the tasks that discover and dial the other control nodes and announce this one. They run until
    /// shutdown.
    pub(super) fn start(self, node: &Arc<Node>) {
        let Self { strategies, context, addresses, lost_workers, discovery_sender } = self;
        let (environment, shutdown) = (&node.environment, &node.control().signals);
        let announcement = Announcement { boot: node.boot.clone(), addresses: addresses.borrow().clone() };
        let (connected, is_connected) = watch::channel(false);
        let (lookups, found) = Discovery::new(strategies.clone(), context.clone(), is_connected);
        let (notices, wall_clock) = (node.notices.clone(), environment.wall_clock.clone());
        let connectivity = ConnectivityReporter::new(Role::Control, notices, wall_clock);
        let outputs = MeshOutputs { connected, discovery: discovery_sender, connectivity };
        let (resolver, view) = (environment.resolver.clone(), node.control().membership.view());
        let mesh = Mesh::new(node.clone(), resolver, found, view, lost_workers, outputs);
        let start = |work: Work| node.spawn.spawn(work);
        start(Box::pin(until(shutdown.stop_dialling.clone(), mesh.run())));
        start(Box::pin(until(shutdown.stop_dialling.clone(), lookups.run())));
        let secrets = node.endpoint.credential().changes();
        start(Box::pin(announce(shutdown.clone(), strategies, context, announcement, addresses, secrets)));
    }
}

/// Announces the node until shutdown. Restarts the announcement when the node's addresses or the cluster's
/// secrets change.
async fn announce(
    shutdown: ShutdownSignals,
    strategies: Vec<DynDiscover>,
    context: DiscoverContext,
    mut announcement: Announcement,
    mut addresses: watch::Receiver<AddressList>,
    mut secrets: CredentialChanges,
) {
    while !shutdown.withdraw.is_cancelled() {
        announcement.addresses = addresses.borrow_and_update().clone();
        let cancel = shutdown.withdraw.child_token();
        let mut published = pin!(discovery::announce(
            strategies.clone(),
            context.clone(),
            announcement.clone(),
            cancel.clone()
        ));
        tokio::select! {
            biased;
            () = &mut published => break,
            Ok(()) = addresses.changed() => {
                cancel.cancel();
                published.await;
            }
            () = secrets.next() => {
                cancel.cancel();
                published.await;
            }
        }
    }
    shutdown.is_withdrawn.cancel();
}

/// Runs `work` until it completes or `cancel` is cancelled.
async fn until(cancel: CancellationToken, work: impl Future<Output = ()>) {
    // Completion and cancellation need no different handling.
    let _ = cancel.run_until_cancelled(work).await;
}
