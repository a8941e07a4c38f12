//! The linked peers, and the replication state of each.
//!
//! No encoded messages are queued, only flags for what must be sent. A message is built from the current
//! state when it is polled, so a slow peer costs no memory and gets the newest data once it reads.

use std::ops::Bound;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId};

use crate::wire::{Digest, LOGS_MAX};

/// The maximum number of linked peers: one for each control node.
pub const PEERS_MAX: usize = crate::NODES_MAX;
/// How long to wait for a peer to answer a pull (a request for new records) before pulling from another peer.
/// Only one pull is in flight at a time, because otherwise a new node would receive everything from every
/// peer.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// How long this node stops requesting a metadata log from its peers after it has rejected that log.
const DECLINED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// The version up to which the local log has been pushed to this peer.
    pub(crate) pushed: u64,
    /// The digest with which the peer has asked for the records that it lacks, while this node has yet to
    /// respond.
    pub(crate) pulling_from: Option<Digest>,
    /// The last digest that the peer sent before it was in this node's roster. The peer is waiting for the
    /// response.
    pub(crate) early_digest: Option<Digest>,
    /// Set if a digest must be sent to the peer. The value is whether the peer should pull in return.
    pub(crate) pending_pull: Option<bool>,
    /// Whether this node has pulled from the peer since the link came up.
    has_pulled: bool,
    /// Whether, at some time since the link came up, this node had all the records that the peer offers.
    is_synced: bool,
    /// Whether the peer offers all its records for replication. It is `false` while the peer is still holding
    /// back records that it restored from disk.
    is_sharing_all: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    peers: SortedMap<NodeId, Peer>,
    served: Option<NodeId>,
    pull: Option<(NodeId, Instant)>,
    declined: SortedMap<Boot, Instant>,
    /// The logs that this node has rejected and has not accepted since. The value is `true` if the reason was
    /// a timestamp in the future.
    refused: SortedMap<Boot, bool>,
}

impl Peers {
    /// Adds a peer whose link came up, resetting its state because it may have restarted. Returns `false` if
    /// the table is full.
    pub(crate) fn up(&mut self, node: &NodeId, pushed: u64) -> bool {
        let has_capacity = self.peers.len() < PEERS_MAX || self.peers.contains_key(node);
        if has_capacity {
            // A request on the previous link may be lost.
            self.finish_pull(node);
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

    /// Schedules fetching the records that this node lacks from the peer `from`. Does nothing while a fetch
    /// from another peer is in flight. With `push_pull`, the peer also fetches what it lacks from this node.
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

    /// Returns the peers that have not been pulled from since their links came up.
    pub(crate) fn unpulled(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.iter().filter(|(_, peer)| !peer.has_pulled).map(|(node, _)| node)
    }

    /// Makes this node pull again from the peers with which it has not synced.
    pub(crate) fn repeat_failed_pulls(&mut self) {
        let in_flight = self.pull.as_ref().map(|(node, _)| node);
        for (node, peer) in &mut self.peers {
            peer.has_pulled &= peer.is_synced || in_flight == Some(node);
        }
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

    /// Records whether a peer is sharing all its records, or is still holding back those that it restored
    /// from disk. When a peer stops holding records back, this node must sync with it again.
    pub(crate) fn set_sharing_all(&mut self, node: &NodeId, is_sharing_all: bool) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.is_synced &= peer.is_sharing_all || !is_sharing_all;
            peer.is_sharing_all = is_sharing_all;
        }
    }

    pub(crate) fn is_fully_synced(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_synced && peer.is_sharing_all)
    }

    /// Schedules sending this node's digest to every peer. Each peer is also asked to fetch the records that
    /// it lacks from this node.
    pub(crate) fn send_digest_to_all(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.pending_pull = Some(true));
    }

    /// Marks the request for missing records that was sent to `from` as finished, because its response has
    /// arrived.
    pub(crate) fn finish_pull(&mut self, from: &NodeId) {
        self.pull = self.pull.take().filter(|(pulling_from, _)| pulling_from != from);
    }

    /// Stops requesting the metadata log of `origin` from peers for the duration `DECLINED_FOR`.
    pub(crate) fn decline(&mut self, now: Instant, origin: &Boot) {
        self.declined.retain(|_, until| now < *until);
        if self.declined.len() < LOGS_MAX {
            self.declined.insert(origin.clone(), now + DECLINED_FOR);
        }
    }

    /// Records that the metadata log of `origin` was rejected, and whether the cause was a timestamp in the
    /// future.
    pub(crate) fn refuse(&mut self, origin: &Boot, for_timestamps: bool) {
        if self.refused.len() < LOGS_MAX || self.refused.contains_key(origin) {
            self.refused.insert(origin.clone(), for_timestamps);
        }
    }

    /// Forgets that this node rejected the metadata log written by `origin`, if it did.
    pub(crate) fn accept(&mut self, origin: &Boot) {
        self.refused.remove(origin);
    }

    /// Returns the logs that this node has rejected. The value for a log is `true` if it was rejected for a
    /// timestamp in the future.
    pub(crate) fn refused(&self) -> &SortedMap<Boot, bool> {
        &self.refused
    }

    /// Filters the record of which metadata logs this node has rejected. Keeps the entries for which `keep`,
    /// given the log's origin, returns `true`.
    pub(crate) fn retain_refused(&mut self, keep: impl Fn(&Boot) -> bool) {
        self.refused.retain(|origin, _| keep(origin));
    }

    /// Resumes pulling the log of `origin` from peers, after this node had declined to accept that log.
    pub(crate) fn undecline(&mut self, origin: &Boot) {
        self.declined.remove(origin);
    }

    /// Resumes pulling from peers all the logs that this node had declined to accept. Called when the roster
    /// or the time has changed.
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
