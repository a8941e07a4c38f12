//! Finds the retained messages that local subscribers lack after this node was out of touch with another.
//!
//! A sync can bring a value that was never forwarded. Queued messages can also arrive after newer ones from a third
//! node. While the node catches up, it therefore compares each topic's retained message with the last one that it
//! has delivered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};

use crate::message::Message;
use crate::topic::TopicName;

/// How long a topic must be quiet before the comparison. A change and its forwarded message arrive separately.
const DELAY: Duration = Duration::from_secs(1);

/// How long queued messages are expected after an outage or a sync.
const REPLAY_TIME: Duration = Duration::from_secs(15);

/// How long after a refused update the retained messages count as outdated. The sender repeats the update sooner.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

/// The maximum number of topics in each of the maps.
const TOPICS_MAX: usize = 2 * super::CAPS.messages;

/// A retained message, or an empty one for a removal, that differs from the last one delivered on its topic.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Correction {
    pub message: Arc<Message>,
    /// The time of the topic's last change. Subscribers that read the retained messages later have the message.
    pub at: Instant,
    /// Whether the change came from this process's first sync with another node.
    pub is_first_sync: bool,
}

/// The progress of the sync with another node. Greater values need more attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Sync {
    #[default]
    Complete,
    /// The node has been unreachable since the last sync.
    Interrupted,
    NeverCompleted,
}

/// The last retained message that subscribers have received on a topic.
#[derive(Debug)]
struct Delivered {
    hash: u64,
    /// The node that has forwarded the message, unless it came from this one.
    from: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Backfill {
    /// The other known nodes.
    peers: BTreeMap<NodeId, Sync>,
    /// The nodes with which this process has ever completed a sync.
    synced_once: SortedSet<NodeId>,
    /// The state of the sync to which the update that is being applied may belong, if one is being applied.
    update: Option<Sync>,
    replay_until: Option<Instant>,
    /// The topics to compare, each with the time of its last change and whether a first sync changed it.
    pending: SortedMap<TopicName, (Instant, bool)>,
    pending_by_time: SortedSet<(Instant, TopicName)>,
    delivered: SortedMap<TopicName, Delivered>,
    /// When this node last refused an update, as it does while its clock is far behind.
    refused_at: Option<Instant>,
}

impl Backfill {
    /// Updates the other known nodes, each with whether it is alive.
    pub(super) fn set_peers<'a>(&mut self, known: impl Iterator<Item = (&'a NodeId, bool)>) {
        let sync_with = |node: &NodeId, is_live: bool| match self.peers.get(node) {
            Some(sync) if is_live => *sync,
            _ if self.synced_once.contains(node) => Sync::Interrupted,
            _ => Sync::NeverCompleted,
        };
        self.peers = known.map(|(node, is_live)| (node.clone(), sync_with(node, is_live))).collect();
    }

    pub(super) fn note_outage(&mut self, now: Instant) {
        self.replay_until = Some(now + REPLAY_TIME);
    }

    pub(super) fn note_refusal(&mut self, now: Instant) {
        self.refused_at = Some(now);
    }

    pub(super) fn begin_update(&mut self, is_reachable: impl Fn(&NodeId) -> bool) {
        let reachable = self.peers.iter().filter(|(node, _)| is_reachable(node));
        self.update = Some(reachable.map(|(_, sync)| *sync).max().unwrap_or_default());
    }

    pub(super) fn end_update(&mut self, now: Instant, is_synced: impl Fn(&NodeId) -> bool) {
        self.update = None;

        for (node, sync) in &mut self.peers {
            if *sync != Sync::Complete && is_synced(node) {
                *sync = Sync::Complete;
                self.synced_once.insert(node.clone());
                self.replay_until = Some(now + REPLAY_TIME);
            }
        }
    }

    /// Notes that a topic's retained message has changed.
    pub(super) fn handle_change(&mut self, now: Instant, topic: &TopicName) {
        let Some(sync) = self.update else { return };
        if sync != Sync::Complete || self.expects_replay(now) {
            self.schedule(now, topic, sync == Sync::NeverCompleted);
        }
    }

    /// Notes that subscribers receive a message with the retain flag, from the node `from` or from this one.
    pub(super) fn handle_delivered(&mut self, now: Instant, from: Option<&NodeId>, message: &Message) {
        let is_complete = self.peers.values().all(|sync| *sync == Sync::Complete);
        if is_complete && !self.expects_replay(now) && self.pending.is_empty() {
            self.delivered.clear();
            return;
        }

        if self.delivered.len() < TOPICS_MAX || self.delivered.contains_key(&message.topic) {
            let delivered = Delivered { hash: message.content_hash(), from: from.cloned() };
            self.delivered.insert(message.topic.clone(), delivered);
        }

        let Some(from) = from else { return };
        let may_be_late = self.expects_replay(now) || self.peers.get(from) != Some(&Sync::Complete);
        // A message that expires before the comparison would look like an outdated one.
        let expires_soon = message.expires_at.is_some_and(|at| at <= now + 2 * DELAY);
        if (may_be_late || self.pending.contains_key(&message.topic)) && !expires_soon {
            self.schedule(now, &message.topic, false);
        }
    }

    pub(super) fn forget_delivered(&mut self, topic: &TopicName) {
        self.delivered.remove(topic);
    }

    fn expects_replay(&self, now: Instant) -> bool {
        self.replay_until.is_some_and(|until| now < until)
    }

    fn schedule(&mut self, now: Instant, topic: &TopicName, mut is_first_sync: bool) {
        if let Some((at, was_first_sync)) = self.pending.remove(topic) {
            self.pending_by_time.remove(&(at, topic.clone()));
            is_first_sync |= was_first_sync;
        }

        if self.pending.len() < TOPICS_MAX {
            self.pending.insert(topic.clone(), (now, is_first_sync));
            self.pending_by_time.insert((now, topic.clone()));
        }
    }

    /// Returns the next correction that is due. `current` returns a topic's retained message, or an empty one.
    /// `is_syncing` returns whether a node is alive, and has yet to send some of its retained messages.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        current: impl Fn(TopicName) -> Arc<Message>,
        is_syncing: impl Fn(&NodeId) -> bool,
    ) -> Option<Correction> {
        let is_refusing = self.refused_at.is_some_and(|at| now < at + REFUSAL_TIME);

        while self.pending_by_time.first().is_some_and(|(at, _)| *at + DELAY <= now) {
            let (_, topic) = self.pending_by_time.pop_first()?;
            let (at, is_first_sync) = self.pending.remove(&topic)?;
            let message = current(topic);

            let delivered = self.delivered.get(&message.topic);
            if delivered.is_some_and(|delivered| delivered.hash == message.content_hash()) {
                continue;
            }

            // The forwarded message may be the newer one, whose write this node has not received yet.
            let sender = delivered.and_then(|delivered| delivered.from.as_ref());
            if sender.is_some_and(|sender| is_refusing || is_syncing(sender)) {
                self.schedule(now, &message.topic, is_first_sync);
                continue;
            }

            self.handle_delivered(now, None, &message);
            return Some(Correction { message, at, is_first_sync });
        }
        None
    }

    /// Returns the first deadline after `last`, so that changes that nobody polls cause no busy loop.
    pub(super) fn poll_timeout(&self, last: Instant) -> Option<Instant> {
        self.pending_by_time.first().map(|(at, _)| *at + DELAY).filter(|due| *due > last)
    }
}
