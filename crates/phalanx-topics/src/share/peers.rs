//! Peer membership for share groups, and the reassignment of messages when a peer fails.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::{Boot, NodeId};

use super::Shares;
use super::peer::{Assignment, Peer};
use crate::filter::Filter;
use crate::now::Now;

/// The number of removed peers whose received sequence numbers are remembered.
const REMOVED_PEERS_MAX: usize = 256;

impl Shares {
    /// Updates the membership. `known` lists all control nodes including this one, and `live` those that are
    /// alive.
    pub(crate) fn handle_peers(&mut self, now: Now, known: &[Boot], live: &[NodeId]) {
        let gone = self.peers.values().filter(|peer| !known.contains(&peer.boot));
        for node in gone.map(|peer| peer.boot.node.clone()).collect::<Vec<_>>() {
            self.remove_peer(now, &node);
        }
        for boot in known {
            if boot.node != self.me.node && !self.peers.contains_key(&boot.node) {
                self.add_peer(boot);
            }
        }
        let mut returned = Vec::new();
        for peer in self.peers.values_mut() {
            peer.is_live = live.contains(&peer.boot.node);
            if !peer.is_live {
                let node = peer.boot.node.clone();
                returned.push((node, peer.reclaim()));
                self.settled_publishes.extend(peer.take_receipts());
            }
        }
        for (node, messages) in returned {
            self.reassign(now, &node, messages);
        }
        self.handle_availability_change();
        self.drain_queues(now);
    }

    /// Re-evaluates everything that waits for peers, after a peer has become available or unavailable.
    pub(super) fn handle_availability_change(&mut self) {
        self.update_awaits_groups();
        for at in self.all_groups() {
            self.settle_subscribers(at);
        }
    }

    pub(super) fn all_groups(&self) -> Vec<usize> {
        self.groups.iter().map(|(at, _)| at).collect()
    }

    /// Assigns the queued messages of all groups for as long as members are ready.
    pub(super) fn drain_queues(&mut self, now: Now) {
        for at in self.all_groups() {
            self.drain_queue(now, at);
        }
    }

    fn add_peer(&mut self, boot: &Boot) {
        self.last_epoch += 1;
        let former = self.removed_peers.iter().position(|(former, _)| former == boot);
        let received = former.and_then(|at| self.removed_peers.remove(at)).map(|(_, received)| received);
        let peer = Peer::new(boot.clone(), self.last_epoch, self.own_groups(), received.unwrap_or_default());
        self.peers.insert(boot.node.clone(), peer);
    }

    fn remove_peer(&mut self, now: Now, node: &NodeId) {
        let Some(mut peer) = self.peers.remove(node) else { return };
        self.reassign(now, node, peer.clear());
        for at in self.all_groups() {
            self.groups[at].remove_node(node);
            self.remove_if_unused(at);
        }
        if self.removed_peers.len() == REMOVED_PEERS_MAX {
            self.removed_peers.pop_front();
        }
        self.removed_peers.push_back((peer.boot, peer.received));
    }

    /// Returns the names of the groups that have local members.
    pub(super) fn own_groups(&self) -> BTreeSet<Filter> {
        self.sizes().map(|(name, _)| name).collect()
    }

    /// Returns messages that were assigned to `node` to their groups' queues, and settles their receipts.
    pub(super) fn reassign(&mut self, now: Now, node: &NodeId, messages: Vec<Assignment>) {
        let mut groups = BTreeMap::<Filter, Vec<_>>::new();
        for Assignment { group, message, receipt, .. } in messages {
            self.settled_publishes.extend(receipt);
            groups.entry(group).or_default().push(message);
        }
        for (name, messages) in groups {
            let Some(&at) = self.by_name.get(&name) else { continue };
            let group = &mut self.groups[at];
            group.release(node, messages.len());
            self.lost += group.queue.put_back(messages);
            self.drain_queue(now, at);
        }
    }

    /// Updates `awaits_groups`, and clears the replay buffer once all available peers have reported their
    /// groups.
    pub(super) fn update_awaits_groups(&mut self) {
        self.awaits_groups = self.peers.values().any(|peer| peer.can_receive() && !peer.has_reported_all);
        if !self.awaits_groups {
            self.replay.clear();
        }
    }

    /// Settles a group's subscribe receipts if all available peers know the group.
    pub(super) fn settle_subscribers(&mut self, at: usize) {
        let group = &mut self.groups[at];
        let mut available = self.peers.values().filter(|peer| peer.can_receive());
        if !group.subscribers.is_empty() && available.all(|peer| group.known_at.contains(&peer.boot.node)) {
            self.settled_subscribes.extend(group.subscribers.drain(..));
        }
    }
}
