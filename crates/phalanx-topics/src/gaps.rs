//! Detects subscribers that may have missed acknowledged messages of another node.
//!
//! A node acknowledges messages without waiting for an unreachable peer. The peer misses them if the sender drops
//! its queue, has not met the peer yet, or lacks the route of a new subscription. Every node therefore keeps a
//! [`TopicLog`] of its recent QoS 1 and 2 messages. A peer that has a [`Doubt`] requests that log, and finds the
//! affected subscribers by their filters. Subscribers of quiet topics are not disturbed.

use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use crate::message::SubscriberId;
use crate::topic::TopicName;

/// The size in bytes of each half of a [`TopicLog`]. Both halves fit into one response.
const HALF_BYTES_MAX: usize = 128 << 10;

/// The size that an entry of a [`TopicLog`] counts for, in addition to its topic.
const ENTRY_BYTES: usize = 16;

/// The time of the latest QoS 1 or 2 message on each topic that this node has recently published on.
#[derive(Debug, Default)]
pub(crate) struct TopicLog {
    newer: SortedMap<TopicName, Instant>,
    newer_bytes: usize,
    older: SortedMap<TopicName, Instant>,
    /// The latest time among the entries that were dropped to make space.
    truncated_at: Option<Instant>,
}

impl TopicLog {
    pub(crate) fn record(&mut self, now: Instant, topic: &TopicName) {
        if let Some(at) = self.newer.get_mut(topic) {
            *at = now;
            return;
        }

        if self.newer_bytes >= HALF_BYTES_MAX {
            self.truncated_at = self.truncated_at.max(self.older.values().max().copied());
            self.older = std::mem::take(&mut self.newer);
            self.newer_bytes = 0;
        }

        self.newer_bytes += topic.as_str().len() + ENTRY_BYTES;
        self.newer.insert(topic.clone(), now);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.newer.is_empty()
    }

    /// Returns the log for a peer whose queue has been complete since `complete_since`.
    pub(crate) fn report(&self, now: Instant, complete_since: Instant) -> GapReport {
        let age_ms = |at: Instant| u64::try_from(now.duration_since(at).as_millis()).unwrap_or(u64::MAX);
        let entries = self.older.iter().chain(&self.newer);
        let topics = entries.map(|(topic, at)| (Some(topic.as_str().to_owned()), age_ms(*at)));
        let truncated = self.truncated_at.map(|at| (None, age_ms(at)));

        GapReport { complete_for_ms: age_ms(complete_since), topics: topics.chain(truncated).collect() }
    }
}

/// A [`TopicLog`] as it is serialized between nodes. Times are ages, so that no clocks are compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GapReport {
    /// For how long the sender has queued every message that matches the receiver's known routes.
    complete_for_ms: u64,
    /// Each topic with the age of its latest message in milliseconds. `None` stands for any topic.
    topics: Vec<(Option<String>, u64)>,
}

impl GapReport {
    /// Returns the report to assume for a node that cannot send one: it may have published on any topic until now.
    pub(crate) fn unknown() -> Self {
        Self { complete_for_ms: 0, topics: vec![(None, 0)] }
    }

    /// Returns the messages that this node may have missed for the reasons in `doubt`.
    pub(crate) fn gaps(&self, now: Instant, doubt: Doubt) -> Vec<Gap> {
        let time_of = |age_ms: u64| now.checked_sub(Duration::from_millis(age_ms));
        let complete_since = time_of(self.complete_for_ms);
        let mut gaps = Vec::new();

        for (topic, age_ms) in &self.topics {
            let Some(published_at) = time_of(*age_ms) else { continue };
            let topic = topic.as_deref().and_then(|topic| TopicName::new(topic).ok());

            if doubt.dropped_since.is_some_and(|since| since <= published_at)
                && let Some(complete_since) = complete_since
            {
                let until = published_at.min(complete_since);
                gaps.push(Gap { topic: topic.clone(), subscribed_since: None, until });
            }
            if doubt.unrouted_since.is_some_and(|since| since <= published_at) {
                gaps.push(Gap { topic, subscribed_since: doubt.unrouted_since, until: published_at });
            }
        }
        gaps
    }
}

/// The reasons to request a peer's [`TopicLog`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Doubt {
    /// The peer has dropped, or never queued, messages for this node at some time after this one.
    pub(crate) dropped_since: Option<Instant>,
    /// The time of the first subscription that was acknowledged before the peer had its route.
    pub(crate) unrouted_since: Option<Instant>,
}

impl Doubt {
    pub(crate) fn dropped(since: Instant) -> Self {
        Self { dropped_since: Some(since), unrouted_since: None }
    }

    pub(crate) fn unrouted(since: Instant) -> Self {
        Self { dropped_since: None, unrouted_since: Some(since) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.dropped_since = self.dropped_since.into_iter().chain(other.dropped_since).min();
        self.unrouted_since = self.unrouted_since.into_iter().chain(other.unrouted_since).min();
    }
}

/// Messages that this node may have missed.
#[derive(Debug)]
pub(crate) struct Gap {
    /// The topic of the messages, or `None` if it is unknown.
    pub(crate) topic: Option<TopicName>,
    /// If set, only the subscriptions from this time on are affected.
    pub(crate) subscribed_since: Option<Instant>,
    /// The latest time at which the messages may have been published.
    pub(crate) until: Instant,
}

/// The times of a subscriber's first and latest subscription.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscribedAt {
    pub first: Instant,
    pub last: Instant,
}

/// A subscriber with a filter that matches messages that this node may have missed.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Missed {
    pub subscriber: SubscriberId,
    pub(crate) subscribed_since: Option<Instant>,
    pub(crate) until: Instant,
}

impl Missed {
    /// Returns whether the subscriber should have received the messages, given when it subscribed.
    #[must_use]
    pub fn affects(&self, subscribed: SubscribedAt) -> bool {
        subscribed.first <= self.until && self.subscribed_since.is_none_or(|since| since <= subscribed.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_log_stays_small_and_stands_for_any_topic_only_until_its_truncation() {
        let start = crate::samples::now().at;
        let mut log = TopicLog::default();
        for number in 0..100_000 {
            let topic = TopicName::new(&format!("device/{number}")).unwrap();
            log.record(start + Duration::from_millis(number), &topic);
        }

        let now = start + Duration::from_secs(100);
        let report = log.report(now, now);
        assert!(crate::wire::encode(&report).len() < 2 * HALF_BYTES_MAX);

        let covers_any_topic =
            |since| report.gaps(now, Doubt::dropped(since)).iter().any(|gap| gap.topic.is_none());
        assert!(covers_any_topic(start));
        assert!(!covers_any_topic(now - Duration::from_secs(1)));
    }
}
