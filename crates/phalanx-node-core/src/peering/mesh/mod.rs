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

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Address, NodeId, TransportKind, planted};
use phalanx_discovery::Resolver;
use phalanx_membership::{ClusterView, Liveness};
use phalanx_transport::DialError;
use tokio::sync::{SetOnce, mpsc, watch};
use tokio::time::Instant;

use super::connectivity::{ConnectivityReporter, Reasons};
use super::control_side::LostWorker;
use super::dial::{dial, log_failure};
use super::dial_target::{DialTarget, ip_target, resolve_targets};
use super::discovery::{DiscoveryResults, DiscoveryView};
use super::node::Node;
use sockets::{DIALS_MAX, Sockets};

/// How often the mesh checks for missing links.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often the host names of members are resolved again, because a member may restart elsewhere under the
/// same name.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct Mesh {
    node: Arc<Node>,
    resolver: Arc<dyn Resolver>,
    discovered: DiscoveryResults,
    view: watch::Receiver<Arc<ClusterView>>,
    sockets: Sockets,
    /// The address of each control node's most recent link.
    linked_at: SortedMap<NodeId, DialTarget>,
    lost_workers: mpsc::Receiver<LostWorker>,
    resolve_at: Instant,
    check_at: Instant,
    outputs: MeshOutputs,
    is_connected: bool,
}

/// The channels through which the mesh reports its state.
pub(crate) struct MeshOutputs {
    /// Whether the node is connected to another control node.
    pub(crate) connected: watch::Sender<bool>,
    pub(crate) discovery: watch::Sender<Arc<DiscoveryView>>,
    pub(crate) connectivity: ConnectivityReporter,
}

impl Mesh {
    pub(crate) fn new(
        node: Arc<Node>,
        resolver: Arc<dyn Resolver>,
        discovered: DiscoveryResults,
        view: watch::Receiver<Arc<ClusterView>>,
        lost_workers: mpsc::Receiver<LostWorker>,
        outputs: MeshOutputs,
    ) -> Self {
        let now = Instant::now();
        Self {
            node,
            resolver,
            discovered,
            view,
            sockets: Sockets::default(),
            linked_at: SortedMap::new(),
            lost_workers,
            resolve_at: now,
            check_at: now,
            outputs,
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
            if lookups.is_empty() && Instant::now() >= self.resolve_at && !names.is_empty() {
                lookups.push(look_up(names.clone(), self.resolver.clone()));
            }
            for dial_target in self.due(DIALS_MAX.saturating_sub(dials.len())) {
                let node = self.node.clone();
                dials.push(async move { dial(node, dial_target, &SetOnce::new()).await });
            }
            if Instant::now() >= self.check_at {
                // This scans all links and sockets, so it is rate-limited.
                self.check_at = Instant::now() + CHECK_INTERVAL;
                self.learn_from_links();
                if self.discovered.take_confirmed() {
                    self.sockets.handle_listed(Instant::now(), self.discovered.targets());
                }
                self.publish_state();
            }
            tokio::select! {
                biased;
                Some((dial_target, result)) = dials.next() => self.handle_dialled(dial_target, &result),
                Some(resolved) = lookups.next() => self.handle_names(resolved),
                Some(()) = self.discovered.changed() => self.sockets.handle_listed(Instant::now(), self.discovered.targets()),
                Some(lost) = self.lost_workers.recv() => self.sockets.handle_lost_worker(Instant::now(), lost),
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Records the other members' IP addresses, and returns their addresses that need resolving. Members that
    /// have left are not dialled, but those that are down are, so that partitions heal.
    fn learn_from_roster(&mut self) -> Vec<(Address, NodeId)> {
        let now = Instant::now();
        self.resolve_at = now;
        let view = self.view.borrow_and_update().clone();
        let me = self.node.boot.node.clone();
        let mut names = Vec::new();
        self.sockets.forget_members();
        for entry in view.roster.entries() {
            // Skip only members that have left. One that was declared dead may be alive on the other side of
            // a network partition, and consider this node dead too.
            let is_out = view.member(&entry.node).is_none_or(|member| member.liveness == Liveness::Left);
            if entry.node == me || is_out {
                continue;
            }
            for address in &entry.addresses {
                match ip_target(address) {
                    Some(dial_target) => self.sockets.learn_member(now, dial_target, &entry.node),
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
            // Ignore incoming TCP links, because their source port is not one on which the peer listens.
            if let Some(socket) = link.remote().filter(|_| peer.dialled || is_quic) {
                self.linked_at.insert(peer.boot.node.clone(), socket.into());
            }
        }
        let mut linked_at = std::mem::take(&mut self.linked_at);
        let view = self.view.borrow().clone();
        linked_at.retain(|node, _| view.member(node).is_some_and(|member| member.liveness != Liveness::Left));
        for (node, dial_target) in &linked_at {
            self.sockets.learn_member(Instant::now(), *dial_target, node);
        }
        self.linked_at = linked_at;
    }

    /// Publishes the node's connectivity and discovery state, if they have changed.
    fn publish_state(&mut self) {
        let connected = {
            let links = self.node.links.lock();
            let view = self.view.borrow();
            view.roster.entries().iter().any(|entry| links.has(&entry.node))
        };
        self.is_connected = connected;
        self.outputs.connected.send_if_modified(|current| std::mem::replace(current, connected) != connected);
        if connected {
            self.outputs.connectivity.reached();
        } else {
            let reasons = self.reasons();
            self.outputs.connectivity.report(&reasons);
        }
        let view =
            DiscoveryView { strategies: self.discovered.views().to_vec(), sockets: self.sockets.shown() };
        self.outputs.discovery.send_if_modified(|current| {
            let changes = **current != view;
            if changes {
                *current = Arc::new(view);
            }
            changes
        });
    }

    /// Returns why the expected control nodes are unreachable. Nodes that have left gracefully are not
    /// expected.
    fn reasons(&self) -> Reasons {
        let (me, view) = (&self.node.boot.node, self.view.borrow());
        let listed: SortedSet<DialTarget> = self.discovered.targets().iter().copied().collect();
        let is_gone = |node: &NodeId| {
            node == me || view.member(node).is_some_and(|member| member.liveness == Liveness::Left)
        };
        let others = || self.sockets.expected(&listed).filter(|(_, known)| !known.node.is_some_and(is_gone));
        let failed = others()
            .filter_map(|(dial_target, known)| Some((dial_target.to_string(), known.error?.to_owned())));
        Reasons {
            why: failed.chain(self.discovered.failures()).collect(),
            is_incomplete: others().any(|(_, known)| known.error.is_none()),
        }
    }

    fn handle_names(&mut self, resolved: Vec<(DialTarget, NodeId)>) {
        let now = Instant::now();
        self.resolve_at = now + RESOLVE_INTERVAL;
        for (dial_target, node) in resolved {
            self.sockets.learn_member(now, dial_target, &node);
        }
    }

    /// Returns up to `capacity` targets to dial now. Skips nodes that are linked or already being dialled.
    fn due(&mut self, capacity: usize) -> Vec<DialTarget> {
        if self.node.name_conflicts.backoff_until().is_some() {
            return Vec::new();
        }
        let (view, links) = (self.view.borrow(), self.node.links.lock());
        let needs_no_dial =
            |node: &NodeId| links.has(node) || (planted!("no-redial") && !view.is_alive(node));
        self.sockets.due(Instant::now(), capacity, &self.node.boot.node, needs_no_dial)
    }

    fn handle_dialled(&mut self, dial_target: DialTarget, result: &Result<NodeId, DialError>) {
        let me = &self.node.boot.node;
        let Some(is_new) = self.sockets.handle_dialled(Instant::now(), dial_target, result, me) else {
            return;
        };
        let answered = match result {
            Ok(node) => node,
            Err(DialError::Myself) => me,
            // While no control node is reachable, one warning covers all failed dials.
            Err(error) => return log_failure(dial_target, error, self.is_connected && is_new),
        };
        // Any other node that was last linked at this address has moved.
        self.linked_at.retain(|node, at| *at != dial_target || node == answered);
    }
}

/// Resolves the addresses of members that advertise a host name.
async fn look_up(names: Vec<(Address, NodeId)>, resolver: Arc<dyn Resolver>) -> Vec<(DialTarget, NodeId)> {
    let mut resolved = Vec::new();
    for (address, node) in names {
        let targets = resolve_targets(&address, resolver.as_ref()).await;
        resolved.extend(targets.into_iter().map(|dial_target| (dial_target, node.clone())));
    }
    resolved
}
