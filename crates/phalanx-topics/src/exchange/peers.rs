//! Peer membership, and the requests and responses between control nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::{Boot, NodeId, planted};

use super::{Answer, Exchange, Question, Receipt, marks};
use crate::message::Delivery;
use crate::now::Now;
use crate::peer::Peer;
use crate::routes::PeerIndex;
use crate::subscriptions::RouteChecksum;
use crate::wire::{self, RouteUpdate, SyncRequest, SyncResponse};

/// The number of deliveries after which the rest of a request is left for a resend. One request can hold
/// thousands of messages, each for thousands of subscribers. The last message may exceed the limit.
const DELIVERIES_MAX: usize = 64 << 10;

/// The number of removed peers whose received sequence numbers are remembered.
const REMOVED_PEERS_MAX: usize = 256;

impl Exchange {
    /// Updates the membership. `known` lists all control nodes including this one, and `live` those that are
    /// alive. The routes of a node that is no longer in `known` are dropped.
    pub fn handle_peers(&mut self, now: Now, known: &[Boot], live: &[NodeId]) {
        self.retained.handle_peers(now, known, live);
        self.shares.handle_peers(now, known, live);
        let gone = self.peers.values().filter(|peer| !known.contains(&peer.boot));
        for node in gone.map(|peer| peer.boot.node.clone()).collect::<Vec<_>>() {
            self.remove_peer(&node);
        }
        for boot in known {
            self.add_peer(boot);
        }
        for peer in self.peers.values_mut() {
            peer.is_live = live.contains(&peer.boot.node);
            if !peer.is_live {
                let (publishers, settled) = (&mut self.publishers, &mut self.settled);
                peer.outbox.release_receipts(|receipt| settle(publishers, settled, receipt));
            }
        }
        self.settle_subscribers(now);
    }

    /// Returns the next request to send. At most one request per node is in flight.
    pub fn poll_question(&mut self, now: Now) -> Option<Question> {
        self.take_changes();
        while let Some((to, message)) = self.retained.poll_transmit() {
            if let Some(peer) = self.peers.get_mut(&to) {
                peer.push_retained(message);
            }
        }
        let (me, log, subscriptions) = (&self.me, &self.log, &self.subscriptions);
        self.peers.values_mut().find_map(|peer| {
            let body = peer.next_request(now, me, log, subscriptions)?;
            Some(Question { to: peer.boot.node.clone(), body })
        })
    }

    /// Handles the outcome of the request that was sent to `from`.
    pub fn handle_answer(&mut self, now: Now, from: &NodeId, answer: &Answer) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        let (publishers, settled) = (&mut self.publishers, &mut self.settled);
        peer.handle_answer(now, answer, |receipt| settle(publishers, settled, receipt));
        self.settle_subscribers(now);
    }

    /// Handles a request from another control node and appends the deliveries for local subscribers to
    /// `deliveries`. Returns the response, which acknowledges the delivered messages, or `None` if the
    /// request is malformed or in a newer format.
    pub fn handle_question(
        &mut self,
        now: Now,
        body: &Bytes,
        deliveries: &mut Vec<Delivery>,
    ) -> Option<Bytes> {
        let request: SyncRequest<'_> = wire::decode(body)?;
        let boot = self.me.generation;
        // One of the two nodes may have outdated membership.
        let peer = self.peers.get_mut(&request.from.node).filter(|peer| peer.boot == request.from);
        let is_known = request.to == boot
            && peer.is_some_and(|peer| peer.accept_request(request.epoch, request.request));
        if !is_known {
            let response = SyncResponse { boot, is_known, routes_match: false, acked: 0 };
            return Some(wire::encode(&response));
        }
        let from = &request.from.node;
        for message in request.retained {
            self.retained.handle_message(now, from, message);
        }
        let routes_match = match request.routes {
            Some(update) => self.apply_route_update(from, &update),
            None => true,
        };
        let peer = self.peers.get_mut(from)?;
        // A node that sends this request supports topics.
        peer.is_supported = true;
        for (at, sent) in (0..).zip(request.messages) {
            // The sender resends the remaining messages.
            if deliveries.len() > DELIVERIES_MAX {
                break;
            }
            let number = request.first.saturating_add(at);
            if !peer.accept_message(number) {
                continue;
            }
            let message = sent.message(now, body);
            match message.filter(|message| message.expires_at.is_none_or(|at| at > now.at)) {
                Some(message) if marks::is_mark(&message) => {
                    deliveries.push(marks::delivery(Arc::new(message)));
                }
                Some(message) => {
                    self.counters.received += 1;
                    self.subscriptions.deliver(None, &Arc::new(message), deliveries);
                }
                None => {}
            }
        }
        let response = SyncResponse { boot, is_known, routes_match, acked: peer.last_received() };
        if self.last_sender.as_ref() != Some(&request.from.node) {
            self.last_sender = Some(request.from.node);
        }
        Some(wire::encode(&response))
    }

    /// Settles the subscriptions that all peers have learned of or that have timed out, and drops the route
    /// changes that all peers have received.
    pub(super) fn settle_subscribers(&mut self, now: Now) {
        let available = self.peers.values().filter(|peer| peer.is_available());
        let known = available.map(|peer| peer.synced_until().unwrap_or(0)).min();
        let known = known.unwrap_or_else(|| self.log.end());
        self.log.truncate_before(known);
        while let Some((end, receipt, deadline)) = self.subscribers.front()
            && (*end <= known || *deadline <= now.at)
        {
            self.settled.push_back(*receipt);
            self.subscribers.pop_front();
        }
    }

    fn apply_route_update(&mut self, from: &NodeId, update: &RouteUpdate) -> bool {
        let Some(peer) = self.peers.get(from) else { return false };
        let index = peer.index;
        if planted!("stale-routes")
            && update.is_reset
            && self.routes.checksum(index) != RouteChecksum::default()
        {
            self.routes.set_forward_all(index, false);
            return true;
        }
        if update.is_reset {
            self.routes.remove(index);
        }
        let (added, removed) = (wire::unpack(&update.added), wire::unpack(&update.removed));
        self.routes.change(index, &added, &removed, &update.shapes);
        let is_in_sync =
            planted!("stale-routes") || !update.is_partial && self.routes.checksum(index) == update.checksum;
        // Forward every message to the peer until its routes are in sync.
        self.routes.set_forward_all(index, !is_in_sync);
        update.is_partial || is_in_sync
    }

    /// Adds a peer for `boot`, unless it is this node or is already a peer.
    fn add_peer(&mut self, boot: &Boot) {
        if boot.node == self.me.node || self.peers.contains_key(&boot.node) {
            return;
        }
        let free = (0..=u8::MAX).map(PeerIndex).find(|index| !self.nodes_by_index.contains_key(index));
        // A cluster never has more control nodes than there are peer indexes.
        let Some(index) = free else { return };
        self.last_epoch += 1;
        self.nodes_by_index.insert(index, boot.node.clone());
        let mut peer = Peer::new(boot.clone(), index, self.last_epoch);
        if let Some(at) = self.removed_peers.iter().position(|(former, _)| former == boot) {
            peer.received = self.removed_peers.remove(at).map(|(_, received)| received).unwrap_or_default();
        }
        self.peers.insert(boot.node.clone(), peer);
        // The peer's routes are not known yet, so forward every message to it.
        self.routes.set_forward_all(index, true);
    }

    fn remove_peer(&mut self, node: &NodeId) {
        if let Some(mut peer) = self.peers.remove(node) {
            self.nodes_by_index.remove(&peer.index);
            if !planted!("stale-routes") {
                self.routes.remove(peer.index);
            }
            let (publishers, settled) = (&mut self.publishers, &mut self.settled);
            peer.outbox.clear(|receipt| settle(publishers, settled, receipt));
            self.counters.lost += peer.outbox.lost();
            if self.removed_peers.len() == REMOVED_PEERS_MAX {
                self.removed_peers.pop_front();
            }
            self.removed_peers.push_back((peer.boot, peer.received));
        }
    }

    /// Returns the route checksum of each live peer, for status reports.
    pub(super) fn peer_checksums(&self) -> impl Iterator<Item = RouteChecksum> {
        self.peers.values().filter(|peer| peer.is_live).map(|peer| self.routes.checksum(peer.index))
    }
}

/// Decrements the number of nodes that a publish receipt waits for, and settles the receipt at zero.
pub(super) fn settle(
    publishers: &mut BTreeMap<Receipt, usize>,
    settled: &mut VecDeque<Receipt>,
    receipt: Receipt,
) {
    if let Some(nodes) = publishers.get_mut(&receipt) {
        *nodes -= 1;
        if *nodes == 0 {
            publishers.remove(&receipt);
            settled.push_back(receipt);
        }
    }
}
