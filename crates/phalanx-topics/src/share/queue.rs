//! The queue that holds a share group's messages while none of its members is ready.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::message::{Message, Qos};
use crate::now::Now;

/// The maximum number of messages queued for a group that has no connected member.
pub(super) const MESSAGES_MAX: usize = 1_000;

/// The maximum number of bytes queued for a group.
pub(super) const BYTES_MAX: usize = 4 << 20;

/// The largest allocation, in messages, that an empty queue keeps.
const IDLE_CAPACITY_MAX: usize = 64;

/// The messages queued for a share group, oldest first. The oldest are dropped when a limit is exceeded.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: VecDeque<Arc<Message>>,
    bytes: usize,
}

impl Queue {
    /// Appends a message. Returns the number of QoS 1 and 2 messages that were dropped to make space.
    pub(super) fn push(&mut self, message: Arc<Message>, has_connected: bool) -> u64 {
        let mut lost = 0;
        // Drop at most one message per push. A queue that grew past the limit while members were connected is
        // thus not truncated as soon as they disconnect.
        if !has_connected && self.waiting.len() >= MESSAGES_MAX {
            lost += self.drop_oldest();
        }
        self.bytes += message.bytes();
        self.waiting.push_back(message);
        lost + self.trim()
    }

    /// Puts messages back at the front of the queue, in order. Returns the number of QoS 1 and 2 messages
    /// that were dropped to make space.
    pub(super) fn put_back(&mut self, messages: Vec<Arc<Message>>) -> u64 {
        for message in messages.into_iter().rev() {
            self.bytes += message.bytes();
            self.waiting.push_front(message);
        }
        self.trim()
    }

    fn trim(&mut self) -> u64 {
        let mut lost = 0;
        while self.bytes > BYTES_MAX && self.waiting.len() > 1 {
            lost += self.drop_oldest();
        }
        lost
    }

    fn drop_oldest(&mut self) -> u64 {
        u64::from(self.take_first().is_some_and(|message| message.qos > Qos::AtMostOnce))
    }

    fn take_first(&mut self) -> Option<Arc<Message>> {
        let message = self.waiting.pop_front()?;
        self.bytes -= message.bytes();
        if self.waiting.is_empty() && self.waiting.capacity() > IDLE_CAPACITY_MAX {
            self.waiting = VecDeque::new();
        }
        Some(message)
    }

    /// Drops expired messages from the front, and returns whether the queue is then empty.
    pub(super) fn is_empty(&mut self, now: Now) -> bool {
        while self.waiting.front().is_some_and(|message| message.expires_at.is_some_and(|at| at <= now.at)) {
            self.take_first();
        }
        self.waiting.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Arc<Message>> {
        self.take_first()
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::TopicName;

    fn message(payload: Vec<u8>) -> Arc<Message> {
        let mut message = Message::new(TopicName::new("a").unwrap(), payload);
        message.qos = Qos::AtLeastOnce;
        Arc::new(message)
    }

    #[test]
    fn oldest_messages_are_dropped_at_each_limit() {
        let mut queue = Queue::default();
        let lost: u64 = (0..1_005).map(|_| queue.push(message(Vec::new()), false)).sum();
        assert_eq!((lost, queue.len()), (5, MESSAGES_MAX));
        assert_eq!(queue.push(message(Vec::new()), true), 0, "a connected member may catch up");
        let lost: u64 = (0..5).map(|_| queue.push(message(vec![0; 1 << 20]), true)).sum();
        assert_eq!((lost, queue.len()), (1_003, 3));
    }

    #[test]
    fn requeued_messages_go_first_and_keep_their_order() {
        let mut queue = Queue::default();
        queue.push(message(vec![3]), true);
        queue.put_back(vec![message(vec![1]), message(vec![2])]);
        let order: Vec<u8> = std::iter::from_fn(|| queue.pop()).map(|message| message.payload[0]).collect();
        assert_eq!(order, [1, 2, 3]);
        assert_eq!(queue.bytes, 0);
    }
}
