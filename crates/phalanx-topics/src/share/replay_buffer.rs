//! A buffer of messages published before this node learned the share groups of all its peers. It ensures that
//! an acknowledged message does not miss a group because two nodes have only just connected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::queue::{BYTES_MAX, MESSAGES_MAX};
use crate::filter::Filter;
use crate::message::{Message, Qos};
use crate::now::Now;

/// How long a published message stays buffered while this node waits to learn the shared subscription groups
/// of its peers.
const RETENTION: Duration = Duration::from_secs(5);

/// The most recent QoS 1 and 2 messages, within the same limits as a group's queue.
#[derive(Debug, Default)]
pub(super) struct ReplayBuffer {
    messages: VecDeque<(Instant, Arc<Message>)>,
    /// The number of messages that were dropped from the front of the buffer.
    dropped: u64,
    bytes: usize,
}

impl ReplayBuffer {
    pub(super) fn push(&mut self, now: Now, message: &Arc<Message>) {
        if message.qos == Qos::AtMostOnce {
            return;
        }
        self.bytes += message.bytes();
        self.messages.push_back((now.at + RETENTION, message.clone()));
        while self.messages.len() > MESSAGES_MAX
            || self.bytes > BYTES_MAX
            || self.messages.front().is_some_and(|(until, _)| *until <= now.at)
        {
            let Some((_, oldest)) = self.messages.pop_front() else { return };
            self.bytes -= oldest.bytes();
            self.dropped += 1;
        }
    }

    /// Returns the position that the next message will get.
    pub(super) fn end(&self) -> u64 {
        self.dropped + self.messages.len() as u64
    }

    /// Returns the buffered messages before position `end` that match `topics`. They are replayed to a share
    /// group that this node only learned of when the buffer was at that position.
    pub(super) fn before(&self, now: Now, end: u64, topics: &Filter) -> Vec<Arc<Message>> {
        let count = usize::try_from(end.saturating_sub(self.dropped)).unwrap_or(usize::MAX);
        let recent = self.messages.iter().take(count).filter(|(until, _)| *until > now.at);
        recent.map(|(_, message)| message).filter(|message| topics.matches(&message.topic)).cloned().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Empties the buffer. Call this once all peers have reported their share groups.
    pub(super) fn clear(&mut self) {
        *self = Self { dropped: self.end(), ..Self::default() };
    }
}
