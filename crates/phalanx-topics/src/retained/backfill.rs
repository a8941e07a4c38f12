//! Finds the retained messages that this node learns only from its first sync with another node.
//!
//! That node has never forwarded them, so a subscriber that was served before the sync has an outdated value.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;

use crate::topic::TopicName;

/// How long a change waits for a forwarded message on its topic, which makes the backfill unnecessary.
const DELAY: Duration = Duration::from_secs(1);

/// The maximum number of topics in each of the sets.
const TOPICS_MAX: usize = 2 * super::CAPS.messages;

#[derive(Debug, Default)]
pub(super) struct Backfill {
    /// The nodes with which this process has completed a sync, and the known nodes with which it has not.
    synced: BTreeSet<NodeId>,
    unsynced: BTreeSet<NodeId>,
    /// Whether the update that is being applied may belong to a first sync.
    is_collecting: bool,
    pending: SortedSet<TopicName>,
    /// The pending topics, each with the time of its change. Cancelled ones remain.
    changes: VecDeque<(Instant, TopicName)>,
    /// The topics on which other nodes have forwarded a retained message.
    forwarded: SortedSet<TopicName>,
}

impl Backfill {
    pub(super) fn set_peers<'a>(&mut self, known: impl Iterator<Item = &'a NodeId>) {
        self.unsynced = known.filter(|node| !self.synced.contains(*node)).cloned().collect();
    }

    pub(super) fn begin_update(&mut self, is_reachable: impl Fn(&NodeId) -> bool) {
        self.is_collecting = self.unsynced.iter().any(is_reachable);
    }

    pub(super) fn end_update(&mut self, is_synced: impl Fn(&NodeId) -> bool) {
        self.is_collecting = false;
        self.synced.extend(self.unsynced.extract_if(.., is_synced));
        if self.unsynced.is_empty() {
            self.forwarded.clear();
        }
    }

    pub(super) fn handle_change(&mut self, now: Instant, topic: &TopicName) {
        let is_news = self.is_collecting && !self.forwarded.contains(topic);
        if is_news && self.changes.len() < TOPICS_MAX && self.pending.insert(topic.clone()) {
            self.changes.push_back((now, topic.clone()));
        }
    }

    pub(super) fn handle_forwarded(&mut self, topic: &TopicName) {
        self.cancel(topic);
        if !self.unsynced.is_empty() && self.forwarded.len() < TOPICS_MAX {
            self.forwarded.insert(topic.clone());
        }
    }

    pub(super) fn cancel(&mut self, topic: &TopicName) {
        self.pending.remove(topic);
    }

    pub(super) fn poll(&mut self, now: Instant) -> Option<(Instant, TopicName)> {
        std::iter::from_fn(|| self.changes.pop_front_if(|(at, _)| *at + DELAY <= now))
            .find(|(_, topic)| self.pending.remove(topic))
    }

    /// Returns the first deadline after `last`, so that changes that nobody polls cause no busy loop.
    pub(super) fn poll_timeout(&self, last: Instant) -> Option<Instant> {
        self.changes.front().map(|(at, _)| *at + DELAY).filter(|due| *due > last)
    }
}
