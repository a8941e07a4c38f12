//! The background tasks of a control node's kernel. They track hosted workers, advertised addresses, cluster
//! formation and ownership.

use std::sync::Arc;

use phalanx_base::{AddressList, NodeId, Spawn};
use phalanx_membership::MemberEvent;
use phalanx_membership::driver::Events;
use tokio::sync::{mpsc, watch};

use crate::link::advertised::{AddressContext, AdvertisedAddresses};
use crate::link::links::SharedLinks;
use crate::peering::control_side::ControlSide;
use crate::peering::node::Node;
use crate::shared::cluster::{self, Ownership};
use crate::shared::formation::{Formation, FormationTracker};
use crate::shared::locations::LocationPublisher;
use crate::shared::sync_state::SyncState;

/// Starts publishing which workers this node hosts. Must be called before the node accepts links.
pub(super) fn publish_locations(node: &Node) {
    let ControlSide { service, metadata, locations, .. } = node.control();
    let publisher =
        LocationPublisher::new(metadata.clone(), service.clone(), node.links.clone(), locations.clone());
    node.spawn.spawn(Box::pin(publisher.run()));
    let lost_tasks = locations.lost_tasks.clone();
    node.spawn.spawn(Box::pin(lost_tasks.publish(metadata.clone(), node.environment.wall_clock.clone())));
    node.spawn.spawn(Box::pin(follow_time(node.links.clone(), metadata.sync_state())));
}

/// Asks each worker for which a call waits to ping its owner. If the owner's process has died, an idle worker
/// would otherwise notice only at its next keep-alive, and use up most of the call's retry timeout.
pub(super) async fn alert_awaited_workers(node: Arc<Node>) {
    loop {
        for address in node.control().locations.next_awaited().await {
            node.endpoint.request_ping(address);
        }
    }
}

/// Starts accepting links, links the node to its local worker, and starts measuring resource usage.
pub(super) fn open(node: &Arc<Node>) {
    node.spawn.spawn(Box::pin(node.clone().accept_links()));
    node.spawn.spawn(Box::pin(node.clone().link_to_itself()));
    node.start_meter();
    node.spawn.spawn(Box::pin(end_when_expelled(node.control().membership.subscribe(), node.clone())));
}

/// Starts keeping the node's advertised addresses up to date, and returns a watch on them.
pub(super) fn track_addresses(node: &Node, advertised: AdvertisedAddresses) -> watch::Receiver<AddressList> {
    let addresses = advertised.subscribe();
    let context = AddressContext {
        gossip: node.control().gossip.clone(),
        links: node.links.clone(),
        membership: node.control().membership.clone(),
        notices: node.notices.clone(),
        wall_clock: node.environment.wall_clock.clone(),
    };
    node.spawn.spawn(Box::pin(advertised.follow(context)));
    addresses
}

/// The inputs of the tasks that take over this node's share of the ring once the cluster has formed. They
/// also persist the roster, and whether the cluster has formed.
pub(super) struct OwnershipTasks {
    pub(super) forming: FormationTracker,
    pub(super) expected_controls: usize,
    pub(super) formation_sender: watch::Sender<Formation>,
    pub(super) owners_sender: watch::Sender<Ownership>,
}

impl OwnershipTasks {
    pub(super) fn start(self, node: &Node) {
        let ControlSide { membership, service, formation, judge, .. } = node.control();
        node.spawn.spawn(Box::pin(cluster::follow_owners(
            (membership.view(), judge.foreign.subscribe()),
            service.clone(),
            node.spawn.clone(),
            self.owners_sender,
            formation.clone(),
            self.expected_controls,
        )));
        node.spawn.spawn(Box::pin(cluster::persist_roster(membership.view(), node.storing.clone())));
        node.spawn.spawn(Box::pin(cluster::follow_formation(
            self.forming,
            membership.view(),
            self.formation_sender,
            membership.clone(),
            node.storing.clone(),
        )));
    }
}

/// Keeps the link table informed of the offset between this node's clock and that of most control nodes. The
/// table uses the offset to reject a worker whose generation, which is derived from its clock, lies far in
/// the future.
async fn follow_time(links: SharedLinks, mut sync_state: watch::Receiver<SyncState>) {
    loop {
        let minutes = sync_state.borrow_and_update().time_ahead_minutes;
        links.lock().set_time_ahead(minutes * 60_000);
        if sync_state.changed().await.is_err() {
            return;
        }
    }
}

/// Drops this node's state for each worker that an operator has told the cluster to forget, whichever control
/// node received the request, and notifies the services.
pub(super) async fn forget_workers(node: Arc<Node>, mut workers: mpsc::Receiver<NodeId>) {
    while let Some(worker) = workers.recv().await {
        let forgotten = node.control().service.forget(&worker).await;
        tracing::debug!(%worker, ?forgotten, "an operator forgot a worker");
        // A node may have no subscriber.
        let _ = node.control().forgotten.send(worker);
    }
}

/// Stops the node if an operator removes it from the cluster. Its workers then fail over.
async fn end_when_expelled(mut events: Events, node: Arc<Node>) {
    while let Some(event) = events.next().await {
        if event == MemberEvent::Expelled {
            tracing::error!(node = %node.boot, "this node was removed from the cluster");
            return node.end();
        }
    }
}
