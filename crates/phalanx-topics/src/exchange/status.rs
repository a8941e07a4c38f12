//! Counters and gauges of the exchange.

use super::Exchange;
use crate::peer::Peer;

/// Message counters since the node started.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counters {
    pub(super) published: u64,
    pub(super) not_retained: u64,
    pub(super) forwarded: u64,
    pub(super) received: u64,
    pub(super) lost: u64,
}

/// The counters and gauges of a control node's exchange, the component that routes topic messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExchangeStatus {
    /// The number of routes that this node announces for its subscribers' filters.
    pub routes: u64,
    /// The total number of routes announced by the other live control nodes.
    pub routes_of_others: u64,
    /// The number of retained messages.
    pub retained: u64,
    /// The total size of the retained messages in bytes.
    pub retained_bytes: u64,
    /// The number of messages that this node could not retain because of the size or count limits.
    pub not_retained: u64,
    /// The number of retained-message updates from other control nodes that this node rejected. Indicates a
    /// wrong clock or a faulty node.
    pub retained_refused: u64,
    /// The number of control nodes to which this node sends every message, whether or not they have a
    /// matching subscriber. This happens when the peers' filters together use too many different wildcard
    /// patterns.
    pub nodes_sent_all: u64,
    /// The total size in bytes of the messages queued for other control nodes.
    pub outbox_bytes: u64,
    /// The number of messages published on this node since it started.
    pub published: u64,
    /// The number of times that a message was forwarded to another control node.
    pub forwarded: u64,
    /// The number of messages received from other control nodes.
    pub received: u64,
    /// The number of QoS 1 and 2 messages dropped because their destination node stopped before receiving
    /// them, or because the queue of a [share group](crate::Shared) overflowed.
    pub lost: u64,
    /// The part of `lost` that was queued for a node that stopped. Its subscribers may have received those
    /// messages on another node.
    pub unconfirmed: u64,
}

impl Exchange {
    /// Returns the number of QoS 1 and 2 messages dropped because the queue of a share group overflowed.
    #[must_use]
    pub fn group_overflows(&self) -> u64 {
        self.shares.lost()
    }

    /// Returns a counter that increases whenever a retained message changes on any node. An increase means
    /// that a new snapshot should be persisted.
    #[must_use]
    pub fn retained_changes(&self) -> u64 {
        self.retained.changes()
    }

    /// Returns whether this node has received the retained messages of the other nodes. This is false just
    /// after startup, and subscribers then wait for those messages: up to ten seconds, or twenty while a node
    /// that has responded has yet to share what it restored from its disk.
    #[must_use]
    pub fn knows_retained(&self) -> bool {
        self.retained.is_synced()
    }

    /// Returns the current counters and gauges.
    #[must_use]
    pub fn status(&self) -> ExchangeStatus {
        let (retained, retained_bytes) = self.retained.size();
        let waiting = self.peers.values().map(|peer| peer.outbox.bytes() as u64);
        let unconfirmed = self.counters.lost + self.peers.values().map(Peer::lost).sum::<u64>();
        ExchangeStatus {
            routes: self.subscriptions.checksum().count,
            routes_of_others: self.peer_checksums().map(|sum| sum.count).sum(),
            retained,
            retained_bytes,
            not_retained: self.counters.not_retained,
            retained_refused: self.retained.refused(),
            nodes_sent_all: self.routes.over_shape_limit().into_iter().count() as u64,
            outbox_bytes: waiting.sum(),
            published: self.counters.published,
            forwarded: self.counters.forwarded,
            received: self.counters.received,
            lost: unconfirmed + self.shares.lost(),
            unconfirmed,
        }
    }
}
