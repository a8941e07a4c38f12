//! Starts the tasks with which a control node discovers the other control nodes and announces itself.

use std::pin::pin;
use std::sync::Arc;

use phalanx_base::{AddressList, Role};
use phalanx_discovery::{Announcement, DiscoverContext, DynDiscover};
use phalanx_jobs::{Spawn, Work};
use phalanx_membership::driver::MembershipHandle;
use phalanx_transport::CredentialChanges;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::control::Leaving;
use crate::peering::discovery::{self, Discovery};
use crate::peering::mesh::{DiscoveryView, Mesh, MeshTold};
use crate::peering::node::{LostWorker, Node};
use crate::peering::unreached::Unreached;
use crate::runtime::environment::Environment;

/// The inputs of a control node's discovery, dialling and announcement tasks.
pub(super) struct Finding {
    pub(super) strategies: Vec<DynDiscover>,
    pub(super) context: DiscoverContext,
    pub(super) announcement: Announcement,
    /// The node's current advertised addresses.
    pub(super) addresses: watch::Receiver<AddressList>,
    pub(super) lost_workers: mpsc::Receiver<LostWorker>,
}

impl Finding {
    /// Starts the tasks that discover and dial the other control nodes and announce this one. They run until
    /// shutdown.
    pub(super) fn start(
        self,
        node: &Arc<Node>,
        environment: &Environment,
        membership: &MembershipHandle,
    ) -> (watch::Receiver<Arc<DiscoveryView>>, Leaving) {
        let Self { strategies, context, announcement, addresses, lost_workers } = self;
        let (discovery_sender, discovery) = watch::channel(Arc::default());
        let (connected, is_connected) = watch::channel(false);
        let leaving = Leaving::default();
        let (looks, found) = Discovery::new(strategies.clone(), context.clone(), is_connected);
        let (notices, wall_clock) = (node.notices.clone(), environment.wall_clock.clone());
        let unreached = Unreached::new(Role::Control, notices, wall_clock);
        let told = MeshTold { connected, discovery: discovery_sender, unreached };
        let (resolver, view) = (environment.resolver.clone(), membership.view());
        let mesh = Mesh::new(node.clone(), resolver, found, view, lost_workers, told);
        let start = |work: Work| node.spawn.spawn(work);
        start(Box::pin(until(leaving.dials_no_more.clone(), mesh.run())));
        start(Box::pin(until(leaving.dials_no_more.clone(), looks.run())));
        let secrets = node.endpoint.credential().changes();
        start(Box::pin(announce(leaving.clone(), strategies, context, announcement, addresses, secrets)));
        (discovery, leaving)
    }
}

/// Announces the node until shutdown. Restarts the announcement when the node's addresses or the cluster's
/// secrets change.
async fn announce(
    leaving: Leaving,
    strategies: Vec<DynDiscover>,
    context: DiscoverContext,
    mut who: Announcement,
    mut addresses: watch::Receiver<AddressList>,
    mut secrets: CredentialChanges,
) {
    while !leaving.withdrawn.is_cancelled() {
        who.addresses = addresses.borrow_and_update().clone();
        let is_over = leaving.withdrawn.child_token();
        let mut published =
            pin!(discovery::announce(strategies.clone(), context.clone(), who.clone(), is_over.clone()));
        tokio::select! {
            biased;
            () = &mut published => break,
            Ok(()) = addresses.changed() => {
                is_over.cancel();
                published.await;
            }
            () = secrets.next() => {
                is_over.cancel();
                published.await;
            }
        }
    }
    leaving.is_withdrawn.cancel();
}

/// Runs `work` until it completes or `cancel` is cancelled.
async fn until(stops: CancellationToken, work: impl Future<Output = ()>) {
    // Completion and cancellation need no different handling.
    let _ = stops.run_until_cancelled(work).await;
}
