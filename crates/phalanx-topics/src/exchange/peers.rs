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
use crate::subscriptions::Sum;
use crate::wire::{self, Heard, RoutesTold, Telling};

/// The number of deliveries after which the rest of a request is left for a resend. One request can hold
/// thousands of messages, each for thousands of subscribers. The last message may exceed the limit.
const DELIVERIES_MAX: usize = 64 << 10;

/// The number of removed peers whose received sequence numbers are remembered.
const FORMER_MAX: usize = 256;

impl Exchange {
    /// Updates the membership. `known` lists all control nodes including this one, and `live` those that are
    /// alive. The routes of a node that is no longer in `known` are dropped.
    pub fn handle_peers(&mut self, now: Now, known: &[Boot], live: &[NodeId]) {
        self.retained.handle_peers(now, known, live);
        self.shares.handle_peers(now, known, live);
        let gone = self.peers.values().filter(|peer| !known.contains(&peer.boot));
        for node in gone.map(|peer| peer.boot.node.clone()).collect::<Vec<_>>() {
            self.forget(&node);
        }
        for boot in known {
            self.meet(boot);
        }
        for peer in self.peers.values_mut() {
            peer.is_live = live.contains(&peer.boot.node);
            if !peer.is_live {
                let (publishers, settled) = (&mut self.publishers, &mut self.settled);
                peer.outbox.let_go(|receipt| settle(publishers, settled, receipt));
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
            let body = peer.next(now, me, log, subscriptions)?;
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
        let telling: Telling<'_> = wire::decode(body)?;
        let boot = self.me.generation;
        // One of the two nodes may have outdated membership.
        let peer = self.peers.get_mut(&telling.from.node).filter(|peer| peer.boot == telling.from);
        let is_known =
            telling.to == boot && peer.is_some_and(|peer| peer.hears(telling.meeting, telling.question));
        if !is_known {
            let heard = Heard { boot, is_known, are_routes_right: false, taken: 0 };
            return Some(wire::encode(&heard));
        }
        let from = &telling.from.node;
        for message in telling.retained {
            self.retained.handle_message(now, from, message);
        }
        let are_routes_right = match telling.routes {
            Some(told) => self.hear_routes(from, &told),
            None => true,
        };
        let peer = self.peers.get_mut(from)?;
        // A node that sends this request supports topics.
        peer.is_able = true;
        for (at, sent) in (0..).zip(telling.messages) {
            // The sender resends the remaining messages.
            if deliveries.len() > DELIVERIES_MAX {
                break;
            }
            let number = telling.first.saturating_add(at);
            if !peer.takes_number(number) {
                continue;
            }
            let message = sent.message(now, body);
            match message.filter(|message| message.expires_at.is_none_or(|at| at > now.at)) {
                Some(message) if marks::is_mark(&message) => {
                    deliveries.push(marks::delivery(Arc::new(message)));
                }
                Some(message) => {
                    self.counted.received += 1;
                    self.subscriptions.deliver(None, &Arc::new(message), deliveries);
                }
                None => {}
            }
        }
        let heard = Heard { boot, is_known, are_routes_right, taken: peer.taken() };
        if self.last_sender.as_ref() != Some(&telling.from.node) {
            self.last_sender = Some(telling.from.node);
        }
        Some(wire::encode(&heard))
    }

    /// Settles the subscriptions that all peers have learned of or that have timed out, and drops the route
    /// changes that all peers have received.
    pub(super) fn settle_subscribers(&mut self, now: Now) {
        let takers = self.peers.values().filter(|peer| peer.takes());
        let known = takers.map(|peer| peer.knows_until().unwrap_or(0)).min();
        let known = known.unwrap_or_else(|| self.log.end());
        self.log.forget(known);
        while let Some((end, receipt, deadline)) = self.subscribers.front()
            && (*end <= known || *deadline <= now.at)
        {
            self.settled.push_back(*receipt);
            self.subscribers.pop_front();
        }
    }

    fn hear_routes(&mut self, from: &NodeId, told: &RoutesTold) -> bool {
        let Some(peer) = self.peers.get(from) else { return false };
        let index = peer.index;
        if planted!("stale-routes") && told.begins && self.routes.sum(index) != Sum::default() {
            self.routes.set_all(index, false);
            return true;
        }
        if told.begins {
            self.routes.remove(index);
        }
        let (added, removed) = (wire::unpack(&told.added), wire::unpack(&told.removed));
        self.routes.change(index, &added, &removed, &told.shapes);
        let is_right = planted!("stale-routes") || !told.is_part && self.routes.sum(index) == told.sum;
        // Forward every message to the peer until its routes are in sync.
        self.routes.set_all(index, !is_right);
        told.is_part || is_right
    }

    /// Adds a peer for `boot`, unless it is this node or is already a peer.
    fn meet(&mut self, boot: &Boot) {
        if boot.node == self.me.node || self.peers.contains_key(&boot.node) {
            return;
        }
        let free = (0..=u8::MAX).map(PeerIndex).find(|index| !self.numbered.contains_key(index));
        // A cluster never has more control nodes than there are peer indexes.
        let Some(index) = free else { return };
        self.meetings += 1;
        self.numbered.insert(index, boot.node.clone());
        let mut peer = Peer::new(boot.clone(), index, self.meetings);
        if let Some(at) = self.former.iter().position(|(former, _)| former == boot) {
            peer.heard = self.former.remove(at).map(|(_, heard)| heard).unwrap_or_default();
        }
        self.peers.insert(boot.node.clone(), peer);
        // The peer's routes are not known yet, so forward every message to it.
        self.routes.set_all(index, true);
    }

    fn forget(&mut self, node: &NodeId) {
        if let Some(mut peer) = self.peers.remove(node) {
            self.numbered.remove(&peer.index);
            if !planted!("stale-routes") {
                self.routes.remove(peer.index);
            }
            let (publishers, settled) = (&mut self.publishers, &mut self.settled);
            peer.outbox.clear(|receipt| settle(publishers, settled, receipt));
            self.counted.lost += peer.outbox.lost();
            if self.former.len() == FORMER_MAX {
                self.former.pop_front();
            }
            self.former.push_back((peer.boot, peer.heard));
        }
    }

    /// Returns the route checksum of each live peer, for status reports.
    pub(super) fn sums(&self) -> impl Iterator<Item = Sum> {
        self.peers.values().filter(|peer| peer.is_live).map(|peer| self.routes.sum(peer.index))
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
