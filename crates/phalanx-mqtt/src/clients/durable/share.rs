//! Keeps the last eighth of the log for the sessions that receive their messages.
//!
//! Once the rest is used, the longest queues without a connected client lose their oldest messages. If that is not
//! enough, messages for the connected clients with long queues are refused.

use phalanx_topics::{Filter, TopicName};

use super::Durable;
use super::ledger::{Dropped, Session};

/// The queues of offline sessions, and of share groups without a connected member.
#[derive(Debug, Default)]
pub(super) struct OfflineQueues {
    /// The number of those that are not empty.
    count: usize,
    longest_bytes: usize,
}

impl Durable {
    fn free_bytes(&self) -> usize {
        self.mode.capacity.saturating_sub(self.stored_bytes() + self.append_bytes)
    }

    fn is_log_short(&self) -> bool {
        self.free_bytes() <= self.mode.capacity / 8
    }

    /// Returns whether the stored messages would still reach into the last eighth without `freed` bytes.
    pub(super) fn needs_space(&self, freed: usize) -> bool {
        self.stored_bytes().saturating_sub(freed) > self.mode.capacity - self.mode.capacity / 8
    }

    /// Returns the size below which no queue is shortened. Together, such queues take at most a quarter of the log.
    fn protected_bytes(&self) -> usize {
        self.mode.capacity / (4 * self.offline.count.max(1))
    }

    /// Measures the queues without a connected client. Call this after the log or the records have changed.
    pub(super) fn measure_offline_queues(&mut self) {
        self.offline = OfflineQueues::default();
        // The search visits every session, so it is skipped while no queue can be in the way.
        if self.stored_bytes() <= self.mode.capacity / 2 {
            return;
        }

        for bytes in self.ledger.offline_bytes().chain(self.groups.deserted_bytes()) {
            self.offline.count += usize::from(bytes > 0);
            self.offline.longest_bytes = self.offline.longest_bytes.max(bytes);
        }
    }

    /// Returns whether space can be freed by shortening offline queues.
    pub(super) fn can_make_space(&self) -> bool {
        self.offline.longest_bytes > self.protected_bytes()
    }

    /// Returns the size to which offline queues are shortened next. Each step takes an eighth of the longest.
    pub(super) fn offline_bytes_max(&self) -> usize {
        (self.offline.longest_bytes - self.offline.longest_bytes.div_ceil(8)).max(self.protected_bytes())
    }

    /// Returns whether [`make_space`](Self::make_space) would drop a message.
    pub(super) fn has_long_offline_session(&self) -> bool {
        self.can_make_space() && self.ledger.offline_bytes().any(|bytes| bytes > self.offline_bytes_max())
    }

    /// Shortens the longest queues of offline sessions, and returns the dropped messages. A group's dispatcher does the
    /// same for its queue.
    pub(super) fn make_space(&mut self) -> Dropped {
        let dropped = self.ledger.shorten_offline_queues(self.offline_bytes_max());
        self.measure_offline_queues();
        dropped
    }

    /// Returns whether a connected client's queue has outgrown its share of the log's remaining space.
    pub(super) fn is_held(&self, session: &Session) -> bool {
        !session.is_offline()
            && self.is_log_short()
            && !self.is_making_space()
            && session.queue_bytes > self.free_bytes() / 4
    }

    /// Returns whether a shortage of space is about to end. A node that cannot trim must not exceed the limit for good.
    pub(super) fn is_making_space(&self) -> bool {
        self.can_make_space() && self.stored_bytes() < 2 * self.mode.capacity
    }

    /// Returns whether the log has no space for a message on `topic`, which matches the stored `groups`.
    pub(super) fn refuses(&self, topic: &TopicName, groups: &[Filter]) -> bool {
        if !self.is_log_short() || self.is_making_space() {
            return false;
        }
        // A held session with a wildcard must not block the topics that contribute little to its queue.
        let is_minor = self.free_bytes() > self.mode.capacity / 16
            && self.ledger.log.topic_bytes(topic) < self.mode.capacity / 1_024;
        self.is_log_full()
            || groups.iter().any(|group| self.groups.served_bytes(group) > self.free_bytes() / 4)
            || (!is_minor && self.ledger.has_subscriber(topic, |session| self.is_held(session)))
    }
}
