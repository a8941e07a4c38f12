//! The exchange's writes of retained messages, and their confirmation by the other control nodes.

use std::sync::Arc;

use super::{Exchange, PublishError, Receipt, settle};
use crate::message::{Message, Qos};
use crate::now::Now;
use crate::retained::{Correction, Displaced, WillTag};
use crate::topic::TopicName;

/// The maximum number of retained messages that wait for confirmation. Only a live node that rejects this
/// node's updates lets so many accumulate.
const UNCONFIRMED_MAX: usize = 262_144;

impl Exchange {
    /// Stores a retained message. If it cannot be stored, the topic's previous message is removed, because it
    /// is out of date. A QoS 0 message is then still delivered, because its publisher cannot be told.
    pub(super) fn retain(&mut self, now: Now, message: &Message) -> Result<(), PublishError> {
        let is_acknowledged = message.qos > Qos::AtMostOnce;
        if is_acknowledged
            && self.unconfirmed.len() >= UNCONFIRMED_MAX
            && let Some(peer) = self.peers.values().find(|peer| peer.lacks_retained())
        {
            return Err(PublishError::Full { node: peer.boot.node.clone() });
        }
        let Err(error) = self.retained.set(now, message) else { return Ok(()) };
        self.retained.discard(now, &message.topic);
        self.counters.not_retained += 1;
        self.not_retained = Some((message.topic.clone(), error.clone()));
        if is_acknowledged { Err(PublishError::NotRetained(error)) } else { Ok(()) }
    }

    /// Makes `receipt` wait until all live nodes have this node's retained messages.
    pub(super) fn confirm_retained(&mut self, receipt: Receipt) {
        let version = self.replicate_retained();
        if self.peers.values().any(|peer| peer.lacks_retained()) {
            self.publishers.entry(receipt).or_default().waits += 1;
            self.unconfirmed.push_back((version, receipt));
        }
    }

    /// Has every peer confirm the writes so far. Returns their version.
    fn replicate_retained(&mut self) -> u64 {
        let version = self.retained.version();
        self.peers.values_mut().for_each(|peer| peer.retained_wanted = version);
        version
    }

    /// Ends the wait for each retained message that all live nodes have.
    pub(super) fn settle_retained(&mut self) {
        let available = self.peers.values().filter(|peer| peer.is_available());
        let confirmed = available.map(|peer| peer.retained_confirmed).min().unwrap_or(u64::MAX);
        while let Some((_, receipt)) = self.unconfirmed.pop_front_if(|(version, _)| *version <= confirmed) {
            settle(&mut self.publishers, &mut self.settled, receipt);
        }
    }
}

#[doc(hidden)]
impl Exchange {
    /// Marks the retained message or removal that was just published on `topic` as a will. Other nodes report
    /// it through [`poll_displaced`](Self::poll_displaced).
    pub fn tag_will(&mut self, now: Now, topic: &TopicName, tag: WillTag) {
        self.retained.tag_will(now, topic, tag);
        self.replicate_retained();
    }

    /// Returns the next retained message, or removal, that subscribers lack because this node was out of touch
    /// with another.
    pub fn poll_backfill(&mut self, now: Now) -> Option<Correction> {
        self.retained.poll_backfill(now)
    }

    /// Returns a topic's retained message, or an empty one if it has none.
    #[must_use]
    pub fn current_retained(&self, now: Now, topic: TopicName) -> Arc<Message> {
        self.retained.current(now, topic)
    }

    /// Returns whether this node has synced its retained messages with every live node.
    #[must_use]
    pub fn has_synced_retained(&self) -> bool {
        self.retained.has_synced()
    }

    /// Notes that the local subscribers of a topic may have different retained values, so that
    /// [`poll_backfill`](Self::poll_backfill) reports the next one that a sync brings.
    pub fn forget_delivered(&mut self, topic: &TopicName) {
        self.retained.forget_delivered(topic);
    }

    /// Returns the next retained message that a will from another node has replaced.
    pub fn poll_displaced(&mut self) -> Option<Displaced> {
        self.retained.poll_displaced()
    }

    /// Returns a receipt that settles once all live nodes have this node's retained messages, unless they do.
    pub fn flush_retained(&mut self) -> Option<Receipt> {
        if self.unconfirmed.len() >= UNCONFIRMED_MAX {
            return None;
        }

        let receipt = self.next_receipt();
        self.confirm_retained(receipt);
        self.publishers.contains_key(&receipt).then_some(receipt)
    }

    /// Corrects `now` if the wall clocks of most nodes agree on another time.
    #[must_use]
    pub fn cluster_time(&self, now: Now) -> Now {
        self.retained.cluster_time(now)
    }

    /// Returns whether the clocks of other nodes confirm the [`cluster_time`](Self::cluster_time).
    #[must_use]
    pub fn is_time_confirmed(&self) -> bool {
        self.retained.is_time_confirmed()
    }

    /// Returns the logical time of the latest retained message that this node has written or seen.
    #[must_use]
    pub fn retained_time(&self) -> (u64, u32) {
        self.retained.logical_time()
    }

    /// Orders this node's future retained messages after another node's
    /// [`retained_time`](Self::retained_time), whatever the two wall clocks show.
    pub fn observe_retained_time(&mut self, now: Now, time: (u64, u32)) {
        self.retained.observe(now, time);
    }
}
