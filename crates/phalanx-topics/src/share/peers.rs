//! Peer membership for share groups, and the reassignment of messages when a peer fails.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::{Boot, NodeId};

use super::Shares;
use super::peer::{Bound, Peer};
use crate::filter::Filter;
use crate::now::Now;

/// The number of removed peers whose received sequence numbers are remembered.
const FORMER_MAX: usize = 256;

impl Shares {
    /// Updates the membership. `known` lists all control nodes including this one, and `live` those that are
    /// alive.
    pub(crate) fn handle_peers(&mut self, now: Now, known: &[Boot], live: &[NodeId]) {
        let gone = self.peers.values().filter(|peer| !known.contains(&peer.boot));
        for node in gone.map(|peer| peer.boot.node.clone()).collect::<Vec<_>>() {
            self.forget(now, &node);
        }
        for boot in known {
            if boot.node != self.me.node && !self.peers.contains_key(&boot.node) {
                self.meet(boot);
            }
        }
        let mut back = Vec::new();
        for peer in self.peers.values_mut() {
            peer.is_live = live.contains(&peer.boot.node);
            if !peer.is_live {
                let node = peer.boot.node.clone();
                back.push((node, peer.let_go()));
                self.taken.extend(peer.take_receipts());
            }
        }
        for (node, messages) in back {
            self.take_back(now, &node, messages);
        }
        self.look_around();
        self.serve_all(now);
    }

    /// Re-evaluates everything that waits for peers, after a peer has become available or unavailable.
    pub(super) fn look_around(&mut self) {
        self.look_for_early();
        for at in self.all_groups() {
            self.settle_subscribers(at);
        }
    }

    pub(super) fn all_groups(&self) -> Vec<usize> {
        self.groups.iter().map(|(at, _)| at).collect()
    }

    /// Assigns the queued messages of all groups for as long as members are ready.
    pub(super) fn serve_all(&mut self, now: Now) {
        for at in self.all_groups() {
            self.serve(now, at);
        }
    }

    fn meet(&mut self, boot: &Boot) {
        self.meetings += 1;
        let former = self.former.iter().position(|(former, _)| former == boot);
        let heard = former.and_then(|at| self.former.remove(at)).map(|(_, heard)| heard);
        let peer = Peer::new(boot.clone(), self.meetings, self.own_groups(), heard.unwrap_or_default());
        self.peers.insert(boot.node.clone(), peer);
    }

    fn forget(&mut self, now: Now, node: &NodeId) {
        let Some(mut peer) = self.peers.remove(node) else { return };
        self.take_back(now, node, peer.clear());
        for at in self.all_groups() {
            self.groups[at].forget(node);
            self.close_unused(at);
        }
        if self.former.len() == FORMER_MAX {
            self.former.pop_front();
        }
        self.former.push_back((peer.boot, peer.heard));
    }

    /// Returns the names of the groups that have local members.
    pub(super) fn own_groups(&self) -> BTreeSet<Filter> {
        self.sizes().map(|(name, _)| name).collect()
    }

    /// Returns messages that were assigned to `node` to their groups' queues, and settles their receipts.
    pub(super) fn take_back(&mut self, now: Now, node: &NodeId, messages: Vec<Bound>) {
        let mut groups = BTreeMap::<Filter, Vec<_>>::new();
        for Bound { group, message, receipt, .. } in messages {
            self.taken.extend(receipt);
            groups.entry(group).or_default().push(message);
        }
        for (name, messages) in groups {
            let Some(&at) = self.by_name.get(&name) else { continue };
            let group = &mut self.groups[at];
            group.release(node, messages.len());
            self.lost += group.queue.put_back(messages);
            self.serve(now, at);
        }
    }

    /// Updates `awaits_groups`, and clears the replay buffer once all available peers have reported their
    /// groups.
    pub(super) fn look_for_early(&mut self) {
        self.is_early = self.peers.values().any(|peer| peer.takes() && !peer.has_told);
        if !self.is_early {
            self.early.clear();
        }
    }

    /// Settles a group's subscribe receipts if all available peers know the group.
    pub(super) fn settle_subscribers(&mut self, at: usize) {
        let group = &mut self.groups[at];
        let mut takers = self.peers.values().filter(|peer| peer.takes());
        if !group.subscribers.is_empty() && takers.all(|peer| group.known_at.contains(&peer.boot.node)) {
            self.known.extend(group.subscribers.drain(..));
        }
    }
}
