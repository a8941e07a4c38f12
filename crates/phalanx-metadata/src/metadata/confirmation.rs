//! Support for a caller that acknowledges a write only once its peers have it, or that orders writes across
//! nodes. These methods serve retained messages, and are unsupported outside this workspace.

use std::time::Instant;

use phalanx_base::{Boot, NodeId};

use super::Metadata;
use crate::Key;
use crate::log::Log;
use crate::record::{Order, Record, Stamp};
use crate::wire::Message;

#[doc(hidden)]
impl Metadata {
    /// Returns the version of the latest write to this node's log.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.replica.own_log().known()
    }

    /// Returns the latest version of `origin`'s log for which this node has every write, or a write that
    /// replaced it.
    #[must_use]
    pub fn replicated_version(&self, origin: &Boot) -> u64 {
        self.replica.logs().get(origin).map_or(0, Log::complete)
    }

    /// Makes all writes so far due for a push, without waiting for [`BATCH`](crate::BATCH).
    pub fn flush(&mut self) {
        self.push_target = self.version();
    }

    /// Like [`poll_transmit`](Self::poll_transmit), for one peer. Writes accumulate into one message while
    /// the caller does not poll.
    pub fn poll_transmit_to(&mut self, to: &NodeId) -> Option<Message> {
        self.next_for(to).map(Message)
    }

    /// Attaches `tag` to this node's last-writer-wins record for `key`, which may be a tombstone. The tag is
    /// stored as the record's order, which that rule ignores and every released version preserves.
    pub fn set_tag(&mut self, key: &Key, tag: Order) {
        if let Some(record) = self.replica.own_log().record(key) {
            let record = Record { order: tag, ..record.clone() };
            self.append(key, record);
        }
    }

    /// Returns the tag of the winning record for `key`, which may be a tombstone.
    #[must_use]
    pub fn tag(&self, key: &Key) -> Option<Order> {
        self.replica.winner(key).map(|(_, record)| record.order).filter(|tag| *tag != Order::default())
    }

    /// Returns the tag of the record that `origin` has written for `key`, even if another record wins.
    #[must_use]
    pub fn tag_from(&self, key: &Key, origin: &Boot) -> Option<Order> {
        let record = self.replica.logs().get(origin)?.record(key)?;
        Some(record.order).filter(|tag| *tag != Order::default())
    }

    /// Returns whether this node has just started, and a live peer has yet to share the records that it
    /// restored from its disk. They may be newer than this node's.
    #[must_use]
    pub fn awaits_restored(&self) -> bool {
        let is_withholding = |node| self.peers.is_synced(node) && !self.peers.is_fully_synced(node);
        !self.sync_status.has_synced()
            && self.recovery.is_fresh(self.now)
            && self.origins.live().iter().any(is_withholding)
    }

    /// Returns whether this node has received all records of a connected peer, including the restored ones.
    #[must_use]
    pub fn has_synced_with(&self, node: &phalanx_base::NodeId) -> bool {
        self.peers.is_fully_synced(node)
    }

    /// Returns the milliseconds and the counter of the latest timestamp that this node has issued or seen.
    #[must_use]
    pub fn logical_time(&self) -> (u64, u32) {
        self.clock.last()
    }

    /// Returns the time of the cluster's fastest clock, given that this node's time is `unix_ms`. Clocks that
    /// are over ten minutes ahead do not count.
    #[must_use]
    pub fn fastest_clock(&self, now: Instant, unix_ms: u64) -> u64 {
        self.clocks.fastest(now, unix_ms)
    }

    /// Orders this node's future writes after another node's [`logical_time`](Self::logical_time).
    pub fn observe(&mut self, now: Instant, unix_ms: u64, time: (u64, u32)) {
        self.tick(now, unix_ms);
        let timestamp = Stamp { unix_ms: time.0, counter: time.1, writer: self.boot.node.clone() };
        self.clock.observe(self.timestamp_ms, &timestamp);
    }
}
