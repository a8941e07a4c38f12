//! Keeps the last eighth of the log for the sessions that receive their messages.

use phalanx_topics::{Filter, TopicName};

use super::Durable;
use super::ledger::Session;

impl Durable {
    fn free_bytes(&self) -> usize {
        self.mode.capacity.saturating_sub(self.stored_bytes() + self.append_bytes)
    }

    fn is_log_short(&self) -> bool {
        self.free_bytes() <= self.mode.capacity / 8
    }

    /// Returns whether a session's queue has outgrown its share of the log's remaining space.
    pub(super) fn is_held(&self, session: &Session) -> bool {
        let sharers = if session.record.offline_unix_ms.is_some() { self.ledger.len() } else { 1 };
        self.is_log_short() && session.queue_bytes > self.free_bytes() / (4 * sharers)
    }

    /// Returns whether the log has no space for a message on `topic`, which matches the stored `groups`.
    pub(super) fn refuses(&self, topic: &TopicName, groups: &[Filter]) -> bool {
        if !self.is_log_short() {
            return false;
        }
        // A held session with a wildcard must not block the topics that contribute little to its queue.
        let is_minor = self.free_bytes() > self.mode.capacity / 16
            && self.ledger.log.topic_bytes(topic) < self.mode.capacity / 1_024;
        self.is_log_full()
            || groups.iter().any(|group| self.groups.bytes_of(group) > self.free_bytes() / 4)
            || (!is_minor && self.ledger.has_subscriber(topic, |session| self.is_held(session)))
    }
}
