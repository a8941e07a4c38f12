//! Keeps a control node linked to all others, by dialling the addresses from discovery, from the roster, and
//! from before the last restart. It also dials workers whose links were cut for a while, so that a reachable
//! worker does not have to detect the loss itself.
//!
//! A control node is also dialled at the address of its last link. So a wrong roster entry, as from a node
//! that does not know its own address, cannot separate two nodes that were linked once.
//!
//! An address that discovery no longer lists is dialled for a while longer, and then dropped unless a member
//! is there. Otherwise the list would grow without bound where addresses come and go.
//!
//! `sockets` decides which target is dialled when. This file does the dialling.

mod sockets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::{Address, NodeId, TransportKind, planted};
use phalanx_discovery::Resolver;
use phalanx_membership::{ClusterView, Liveness};
use phalanx_transport::{CloseReason, DialError};
use tokio::sync::{SetOnce, mpsc, watch};
use tokio::time::Instant;

use super::dial::{log_failure, place, places};
use super::discovery::{Found, StrategyView};
use super::node::{LostWorker, Node};
use super::place::Place;
use super::unreached::{Reasons, Unreached};
pub use sockets::SocketView;
use sockets::{DIALS_MAX, Sockets};

/// How often the mesh checks for missing links.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// How often the host names of members are resolved again, because a member may restart elsewhere under the
/// same name.
const NAMES_INTERVAL: Duration = Duration::from_secs(30);

/// The state of a node's discovery of control nodes, for display.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiscoveryView {
    /// The status of each strategy, in the configured order.
    pub strategies: Vec<StrategyView>,
    /// The sockets at which other nodes are expected, up to 512.
    pub sockets: Vec<SocketView>,
}

pub(crate) struct Mesh {
    node: Arc<Node>,
    resolver: Arc<dyn Resolver>,
    found: Found,
    view: watch::Receiver<Arc<ClusterView>>,
    sockets: Sockets,
    /// The address of each control node's most recent link.
    linked_at: BTreeMap<NodeId, Place>,
    lost_workers: mpsc::Receiver<LostWorker>,
    names_at: Instant,
    look_at: Instant,
    told: MeshTold,
    is_connected: bool,
}

/// The channels through which the mesh reports its state.
pub(crate) struct MeshTold {
    /// Whether the node is connected to another control node.
    pub(crate) connected: watch::Sender<bool>,
    pub(crate) discovery: watch::Sender<Arc<DiscoveryView>>,
    pub(crate) unreached: Unreached,
}

pub(crate) type Dialled = (Place, Result<NodeId, DialError>);

impl Mesh {
    pub(crate) fn new(
        node: Arc<Node>,
        resolver: Arc<dyn Resolver>,
        found: Found,
        view: watch::Receiver<Arc<ClusterView>>,
        lost_workers: mpsc::Receiver<LostWorker>,
        told: MeshTold,
    ) -> Self {
        let now = Instant::now();
        Self {
            node,
            resolver,
            found,
            view,
            sockets: Sockets::default(),
            linked_at: BTreeMap::new(),
            lost_workers,
            names_at: now,
            look_at: now,
            told,
            is_connected: false,
        }
    }

    pub(crate) async fn run(mut self) {
        let mut dials = FuturesUnordered::new();
        // Resolve names concurrently with the dials, because lookups are slow when DNS is down.
        let mut lookups = FuturesUnordered::new();
        let mut names = self.learn_from_roster();
        loop {
            if self.view.has_changed().unwrap_or(false) {
                names = self.learn_from_roster();
            }
            if lookups.is_empty() && Instant::now() >= self.names_at && !names.is_empty() {
                lookups.push(look_up(names.clone(), self.resolver.clone()));
            }
            for place in self.due(DIALS_MAX.saturating_sub(dials.len())) {
                let node = self.node.clone();
                dials.push(async move { dial(node, place, &SetOnce::new()).await });
            }
            if Instant::now() >= self.look_at {
                // This scans all links and sockets, so it is rate-limited.
                self.look_at = Instant::now() + LOOK_INTERVAL;
                self.learn_from_links();
                if self.found.take_confirmed() {
                    self.sockets.handle_listed(Instant::now(), self.found.places());
                }
                self.tell();
            }
            tokio::select! {
                biased;
                Some((place, result)) = dials.next() => self.handle_dialled(place, &result),
                Some(found) = lookups.next() => self.handle_names(found),
                Some(()) = self.found.news() => self.sockets.handle_listed(Instant::now(), self.found.places()),
                Some(lost) = self.lost_workers.recv() => self.sockets.handle_lost_worker(Instant::now(), lost),
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
            }
        }
    }

    /// Records the other members' IP addresses, and returns their addresses that need resolving. Members that
    /// have left are not dialled, but those that are down are, so that partitions heal.
    fn learn_from_roster(&mut self) -> Vec<(Address, NodeId)> {
        let now = Instant::now();
        self.names_at = now;
        let view = self.view.borrow_and_update().clone();
        let me = self.node.boot.node.clone();
        let mut names = Vec::new();
        self.sockets.forget_members();
        for entry in view.roster.entries() {
            // A member that was declared dead may be alive beyond a partition, and consider this node dead
            // too.
            let is_out = view.member(&entry.node).is_none_or(|member| member.liveness == Liveness::Left);
            if entry.node == me || is_out {
                continue;
            }
            for address in &entry.addresses {
                match place(address) {
                    Some(place) => self.sockets.learn_member(now, place, &entry.node),
                    None => names.push((address.clone(), entry.node.clone())),
                }
            }
        }
        names
    }

    /// Records the address of each linked control node, and remembers it until that node leaves.
    fn learn_from_links(&mut self) {
        let Some(control) = &self.node.control else { return };
        for link in control.gossip.links() {
            let (peer, is_quic) = (link.peer(), link.transport() == Some(TransportKind::Quic));
            // Over TCP, a peer dials from a port on which it does not listen.
            if let Some(socket) = link.remote().filter(|_| peer.dialled || is_quic) {
                self.linked_at.insert(peer.boot.node.clone(), socket.into());
            }
        }
        let mut linked_at = std::mem::take(&mut self.linked_at);
        let view = self.view.borrow().clone();
        linked_at.retain(|node, _| view.member(node).is_some_and(|member| member.liveness != Liveness::Left));
        for (node, place) in &linked_at {
            self.sockets.learn_member(Instant::now(), *place, node);
        }
        self.linked_at = linked_at;
    }

    /// Publishes the node's connectivity and discovery state, if they have changed.
    fn tell(&mut self) {
        let connected = {
            let links = self.node.links.lock();
            let view = self.view.borrow();
            view.roster.entries().iter().any(|entry| links.has(&entry.node))
        };
        self.is_connected = connected;
        self.told.connected.send_if_modified(|told| std::mem::replace(told, connected) != connected);
        if connected {
            self.told.unreached.reached();
        } else {
            let reasons = self.reasons();
            self.told.unreached.look(&reasons);
        }
        let view = DiscoveryView { strategies: self.found.views().to_vec(), sockets: self.sockets.shown() };
        self.told.discovery.send_if_modified(|told| {
            let changes = **told != view;
            if changes {
                *told = Arc::new(view);
            }
            changes
        });
    }

    /// Returns why the expected control nodes are unreachable. Nodes that have left gracefully are not
    /// expected.
    fn reasons(&self) -> Reasons {
        let (me, view) = (&self.node.boot.node, self.view.borrow());
        let listed: BTreeSet<Place> = self.found.places().iter().copied().collect();
        let is_gone = |node: &NodeId| {
            node == me || view.member(node).is_some_and(|member| member.liveness == Liveness::Left)
        };
        let others = || self.sockets.expected(&listed).filter(|(_, known)| !known.node.is_some_and(is_gone));
        let failed = others().filter_map(|(place, known)| Some((place.to_string(), known.error?.to_owned())));
        Reasons {
            why: failed.chain(self.found.failures()).collect(),
            is_incomplete: others().any(|(_, known)| known.error.is_none()),
        }
    }

    fn handle_names(&mut self, found: Vec<(Place, NodeId)>) {
        let now = Instant::now();
        self.names_at = now + NAMES_INTERVAL;
        for (place, node) in found {
            self.sockets.learn_member(now, place, &node);
        }
    }

    /// Returns up to `capacity` targets to dial now. Skips nodes that are linked or already being dialled.
    fn due(&mut self, room: usize) -> Vec<Place> {
        if self.node.namesakes.rests_until().is_some() {
            return Vec::new();
        }
        let (view, links) = (self.view.borrow(), self.node.links.lock());
        let needs_none = |node: &NodeId| links.has(node) || (planted!("no-redial") && !view.is_alive(node));
        self.sockets.due(Instant::now(), room, &self.node.boot.node, needs_none)
    }

    fn handle_dialled(&mut self, place: Place, result: &Result<NodeId, DialError>) {
        let me = &self.node.boot.node;
        let Some(is_news) = self.sockets.handle_dialled(Instant::now(), place, result, me) else { return };
        let answered = match result {
            Ok(node) => node,
            Err(DialError::Myself) => me,
            // While no control node is reachable, one warning covers all failed dials.
            Err(error) => return log_failure(place, error, self.is_connected && is_news),
        };
        // Any other node that was last linked at this address has moved.
        self.linked_at.retain(|node, at| *at != place || node == answered);
    }
}

/// Resolves the addresses of members that advertise a host name.
async fn look_up(names: Vec<(Address, NodeId)>, resolver: Arc<dyn Resolver>) -> Vec<(Place, NodeId)> {
    let mut found = Vec::new();
    for (address, node) in names {
        let places = places(&address, resolver.as_ref()).await;
        found.extend(places.into_iter().map(|place| (place, node.clone())));
    }
    found
}

pub(crate) async fn dial(node: Arc<Node>, place: Place, answered: &SetOnce<()>) -> Dialled {
    let dialled = place.dial(&node.endpoint, answered).await;
    node.links.counts().note_dialled(&dialled);
    if let Err(DialError::Stale { known }) = &dialled {
        node.end_as_stale(*known);
    }
    let result = dialled.and_then(|link| {
        let (peer, me) = (link.peer().boot.node.clone(), node.boot.node.clone());
        node.adopt(link);
        // The peer has this node's name. Treat that as a failure, so that it is retried with backoff.
        if peer == me { Err(DialError::Refused(CloseReason::Duplicate)) } else { Ok(peer) }
    });
    (place, result)
}
