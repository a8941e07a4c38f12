//! The queue of messages for one client.

use std::collections::VecDeque;
use std::mem::size_of;

use phalanx_topics::Delivery;

/// The largest allocation, in messages, that an empty queue keeps.
const IDLE_CAPACITY_MAX: usize = 64;

/// The messages queued for a client, oldest first. The oldest are dropped when a limit is exceeded.
#[derive(Debug, Default)]
pub(super) struct Mailbox {
    queue: VecDeque<Delivery>,
    bytes: usize,
    dropped: u64,
    /// The number of messages ever removed from the front, whether sent or dropped.
    removed: u64,
    /// The number of dropped messages that have been reported to the client.
    reported: u64,
}

fn bytes_of(delivery: &Delivery) -> usize {
    delivery.message.bytes() + size_of::<Delivery>() + delivery.ids.len() * size_of::<u32>()
}

impl Mailbox {
    /// Appends a message. Returns the number of messages that were dropped to make space.
    pub(super) fn push(&mut self, delivery: Delivery, messages_max: usize, bytes_max: usize) -> u64 {
        let bytes = bytes_of(&delivery);
        let before = self.dropped;
        while !self.queue.is_empty() && self.bytes + bytes > bytes_max {
            self.drop_oldest();
        }
        // Drop only one message per push, so that a long queue is not truncated as soon as the client
        // disconnects.
        if self.queue.len() >= messages_max {
            self.drop_oldest();
        }
        self.bytes += bytes;
        self.queue.push_back(delivery);
        self.dropped - before
    }

    fn drop_oldest(&mut self) {
        self.dropped += u64::from(self.pop().is_some());
    }

    /// Counts an unknown number of messages that never reached this queue as one dropped message.
    pub(super) fn count_missed(&mut self) {
        self.dropped += 1;
    }

    pub(super) fn front(&self) -> Option<&Delivery> {
        self.queue.front()
    }

    pub(super) fn pop(&mut self) -> Option<Delivery> {
        let delivery = self.queue.pop_front()?;
        self.bytes -= bytes_of(&delivery);
        self.removed += 1;
        if self.queue.is_empty() && self.queue.capacity() > IDLE_CAPACITY_MAX {
            self.queue = VecDeque::new();
        }
        Some(delivery)
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&Delivery) -> bool) {
        self.queue.retain(keep);
        self.bytes = self.queue.iter().map(bytes_of).sum();
    }

    /// Returns the queued messages from position `count` on, and the position of the first one returned.
    /// Positions count from the creation of the queue.
    pub(super) fn after(&self, count: u64) -> (u64, impl Iterator<Item = &Delivery>) {
        let first = count.max(self.removed);
        (first, self.queue.iter().skip((first - self.removed) as usize))
    }

    /// Returns the position just after the last queued message. Positions also count the messages that have
    /// already left the queue.
    pub(super) fn end(&self) -> u64 {
        self.removed + self.queue.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of messages dropped since the last call.
    pub(super) fn take_unreported(&mut self) -> u64 {
        self.dropped - std::mem::replace(&mut self.reported, self.dropped)
    }

    /// Returns the total number of messages dropped to make space for newer ones.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped
    }
}
