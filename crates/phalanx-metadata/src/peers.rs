//! The linked peers, and the replication state of each.
//!
//! No encoded messages are queued, only flags for what must be sent. A message is built from the current
//! state when it is polled, so a slow peer costs no memory and gets the newest data once it reads.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use phalanx_base::{Boot, NodeId};

use crate::wire::{Digest, LOGS_MAX};

/// The maximum number of linked peers: one for each control node.
pub const PEERS_MAX: usize = crate::NODES_MAX;
/// How long to wait for the response to a pull before pulling from another peer. Only one pull is in flight
/// at a time, or a new node would receive everything from every peer.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// How long a rejected log is excluded from pulls.
const DECLINED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// The version up to which the local log has been pushed to this peer.
    pub(crate) pushed: u64,
    /// The peer's digest that is waiting for a response.
    pub(crate) pulling_from: Option<Digest>,
    /// Set if a digest must be sent to the peer. The value is whether the peer should pull in return.
    pub(crate) pending_pull: Option<bool>,
    /// Whether this node has pulled from the peer since the link came up.
    has_pulled: bool,
    /// Whether this node has had everything that the peer offers, at some time since the link came up.
    is_synced: bool,
    /// Whether the peer offers everything, and holds back no restored records.
    is_sharing_all: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    served: Option<NodeId>,
    pull: Option<(NodeId, Instant)>,
    declined: BTreeMap<Boot, Instant>,
    /// The logs that were rejected and not accepted since, each with whether the cause was a future
    /// timestamp.
    refused: BTreeMap<Boot, bool>,
}

impl Peers {
    /// Adds a peer whose link came up, resetting its state because it may have restarted. Returns `false` if
    /// the table is full.
    pub(crate) fn up(&mut self, node: &NodeId, pushed: u64) -> bool {
        let has_capacity = self.peers.len() < PEERS_MAX || self.peers.contains_key(node);
        if has_capacity {
            self.peers.insert(node.clone(), Peer { pushed, ..Peer::default() });
        }
        has_capacity
    }

    pub(crate) fn down(&mut self, node: &NodeId) {
        self.peers.remove(node);
        self.pull = self.pull.take().filter(|(from, _)| from != node);
    }

    pub(crate) fn nodes(&self) -> impl ExactSizeIterator<Item = &NodeId> {
        self.peers.keys()
    }

    pub(crate) fn peer(&mut self, node: &NodeId) -> Option<&mut Peer> {
        self.peers.get_mut(node)
    }

    /// Returns the peers in round-robin order, starting after the one that was served last.
    pub(crate) fn round_robin(&self) -> Vec<NodeId> {
        let Some(served) = &self.served else { return self.peers.keys().cloned().collect() };
        let after = self.peers.range((Bound::Excluded(served.clone()), Bound::Unbounded));
        after.chain(self.peers.range(..=served.clone())).map(|(node, _)| node.clone()).collect()
    }

    pub(crate) fn served(&mut self, node: NodeId) {
        self.served = Some(node);
    }

    /// Schedules a pull from a peer, unless a pull from another peer is in flight. With `push_pull`, the peer
    /// also pulls in return.
    pub(crate) fn pull(&mut self, now: Instant, from: &NodeId, push_pull: bool) {
        if self.pull.as_ref().is_some_and(|(pulling_from, until)| pulling_from != from && now < *until) {
            return;
        }
        if let Some(peer) = self.peers.get_mut(from) {
            peer.pending_pull = Some(push_pull || peer.pending_pull == Some(true));
            peer.has_pulled = true;
            self.pull = Some((from.clone(), now + ANSWER_WAIT));
        }
    }

    pub(crate) fn is_pulling(&self, now: Instant) -> bool {
        self.pull.as_ref().is_some_and(|(_, until)| now < *until)
    }

    /// Returns the next peer that has not been pulled from since its link came up.
    pub(crate) fn next_unpulled(&self) -> Option<&NodeId> {
        self.peers.iter().find(|(_, peer)| !peer.has_pulled).map(|(node, _)| node)
    }

    /// Records that this node has everything that the peer offers.
    pub(crate) fn mark_synced(&mut self, node: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.is_synced = true;
        }
    }

    pub(crate) fn is_synced(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_synced)
    }

    /// Marks all peers as not synced, so that each is pulled from again.
    pub(crate) fn reset_sync(&mut self) {
        for peer in self.peers.values_mut() {
            (peer.has_pulled, peer.is_synced) = (false, false);
        }
        self.pull = None;
    }

    /// Records whether a peer offers everything. When it stops holding back restored records, it must be
    /// synced with again.
    pub(crate) fn set_sharing_all(&mut self, node: &NodeId, is_sharing_all: bool) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.is_synced &= peer.is_sharing_all || !is_sharing_all;
            peer.is_sharing_all = is_sharing_all;
        }
    }

    pub(crate) fn is_fully_synced(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_synced && peer.is_sharing_all)
    }

    /// Schedules a digest to every peer, with a request to pull in return.
    pub(crate) fn send_digest_to_all(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.pending_pull = Some(true));
    }

    /// Ends the pull from `from`, whose response has arrived.
    pub(crate) fn finish_pull(&mut self, from: &NodeId) {
        self.pull = self.pull.take().filter(|(pulling_from, _)| pulling_from != from);
    }

    /// Excludes a log from pulls for `DECLINED_FOR`.
    pub(crate) fn decline(&mut self, now: Instant, origin: &Boot) {
        self.declined.retain(|_, until| now < *until);
        if self.declined.len() < LOGS_MAX {
            self.declined.insert(origin.clone(), now + DECLINED_FOR);
        }
    }

    /// Records that a log was rejected, and whether the cause was a future timestamp.
    pub(crate) fn refuse(&mut self, origin: &Boot, for_timestamps: bool) {
        if self.refused.len() < LOGS_MAX || self.refused.contains_key(origin) {
            self.refused.insert(origin.clone(), for_timestamps);
        }
    }

    /// Clears any recorded rejection of a log.
    pub(crate) fn accept(&mut self, origin: &Boot) {
        self.refused.remove(origin);
    }

    /// Returns the rejected logs, each with whether the cause was a future timestamp.
    pub(crate) fn refused(&self) -> &BTreeMap<Boot, bool> {
        &self.refused
    }

    /// Keeps only the recorded rejections of the logs for which `keep` returns `true`.
    pub(crate) fn retain_refused(&mut self, keep: impl Fn(&Boot) -> bool) {
        self.refused.retain(|origin, _| keep(origin));
    }

    /// Includes a declined log in pulls again.
    pub(crate) fn undecline(&mut self, origin: &Boot) {
        self.declined.remove(origin);
    }

    /// Includes all declined logs in pulls again, because the roster or the time has changed.
    pub(crate) fn clear_declined(&mut self) {
        self.declined.clear();
    }

    pub(crate) fn is_declined(&self, now: Instant, origin: &Boot) -> bool {
        self.declined.get(origin).is_some_and(|until| now < *until)
    }

    pub(crate) fn declined(&self, now: Instant) -> Vec<Boot> {
        self.declined.iter().filter(|(_, until)| now < **until).map(|(origin, _)| origin.clone()).collect()
    }
}
