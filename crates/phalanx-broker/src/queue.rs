//! The bounded message queue of an application's subscriber.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use phalanx_topics::Message;
use tokio::time::Instant;

/// The maximum number of queued messages, beyond which the oldest are dropped. It is well above the 4,096
/// that another control node can send at once, so that a subscriber that keeps up with the publishers loses
/// none.
const MESSAGES_MAX: usize = 16_384;

/// The maximum total size of queued messages, beyond which the oldest are dropped.
const BYTES_MAX: usize = 16 << 20;

/// A message in a subscriber's queue.
pub(super) struct QueuedMessage {
    pub(super) message: Arc<Message>,
    /// Whether the message was retained before the subscription started.
    pub(super) is_retained: bool,
}

/// The result of polling a subscriber's queue.
pub(super) enum Next {
    /// A message, and the number of messages dropped immediately before it.
    Message(QueuedMessage, u64),
    /// The queue is empty, but more messages are waiting that did not fit into it earlier. The reader must
    /// request them.
    NeedsRefill,
    /// The queue is closed and empty.
    Closed,
}

/// The queue between the service and one reader.
#[derive(Default)]
pub(super) struct Queue(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    messages: VecDeque<QueuedMessage>,
    bytes: usize,
    missed: u64,
    /// Whether there are more messages that the reader has not requested yet.
    has_more: bool,
    is_closed: bool,
    reader: Option<Waker>,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends a message. Returns the number of old messages dropped to make it fit.
    pub(super) fn push(&self, queued: QueuedMessage) -> u64 {
        let mut inner = self.lock();
        inner.bytes += queued.message.bytes();
        inner.messages.push_back(queued);
        let mut lost = 0;
        while inner.messages.len() > MESSAGES_MAX || inner.bytes > BYTES_MAX {
            let Some(oldest) = inner.messages.pop_front() else { break };
            inner.bytes -= oldest.message.bytes();
            lost += 1;
        }
        inner.missed += lost;
        wake(inner);
        lost
    }

    /// Records messages that were lost before they reached this queue.
    pub(super) fn add_missed(&self, count: u64) {
        self.lock().missed += count;
    }

    /// Returns whether the queue is less than half full. A message that can wait elsewhere is queued only in
    /// that case. This reserves the other half for messages that have nowhere else to wait.
    pub(super) fn has_capacity(&self) -> bool {
        let inner = self.lock();
        inner.messages.len() < MESSAGES_MAX / 2 && inner.bytes < BYTES_MAX / 2
    }

    /// Sets whether more messages are available for the reader to request.
    pub(super) fn set_more(&self, has_more: bool) {
        let mut inner = self.lock();
        inner.has_more = has_more;
        wake(inner);
    }

    /// Closes the queue. Queued messages can still be read.
    pub(super) fn close(&self) {
        let mut inner = self.lock();
        inner.is_closed = true;
        wake(inner);
    }

    /// Polls for the next message. Supports only one reader.
    pub(super) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Next> {
        let mut inner = self.lock();
        while let Some(queued) = inner.messages.pop_front() {
            inner.bytes -= queued.message.bytes();
            // Skip messages that expired while queued.
            if queued.message.expires_at.is_some_and(|at| at <= Instant::now().into_std()) {
                continue;
            }
            let missed = std::mem::take(&mut inner.missed);
            return Poll::Ready(Next::Message(queued, missed));
        }
        if inner.is_closed {
            return Poll::Ready(Next::Closed);
        }
        if inner.has_more {
            return Poll::Ready(Next::NeedsRefill);
        }
        inner.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// Releases the lock, which the reader is about to take, and then wakes the reader.
fn wake(mut inner: MutexGuard<'_, Inner>) {
    let reader = inner.reader.take();
    drop(inner);
    if let Some(reader) = reader {
        reader.wake();
    }
}

#[cfg(test)]
mod tests {
    use phalanx_topics::TopicName;

    use super::*;

    fn message(payload: Vec<u8>) -> QueuedMessage {
        let message = Message::new(TopicName::new("a").unwrap(), payload);
        QueuedMessage { message: Arc::new(message), is_retained: false }
    }

    fn take(queue: &Queue) -> Option<(usize, u64)> {
        match queue.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Next::Message(queued, missed)) => Some((queued.message.payload.len(), missed)),
            _ => None,
        }
    }

    #[test]
    fn slow_reader_loses_oldest_messages_and_learns_the_count() {
        let queue = Queue::default();
        let lost: u64 = (0..MESSAGES_MAX + 3).map(|at| queue.push(message(vec![0; at.min(9)]))).sum();
        assert_eq!(lost, 3);
        assert_eq!(take(&queue), Some((3, 3)));
        assert_eq!(take(&queue), Some((4, 0)));
    }

    #[test]
    fn queue_is_bounded_by_total_size() {
        let queue = Queue::default();
        let lost: u64 = (0..20).map(|_| queue.push(message(vec![0; 1 << 20]))).sum();
        assert_eq!(lost, 5);
        assert!(!queue.has_capacity());
        assert_eq!(std::iter::from_fn(|| take(&queue)).count(), 15);
        assert!(queue.has_capacity());
    }

    #[test]
    fn queued_messages_are_readable_after_close() {
        let queue = Queue::default();
        queue.push(message(vec![1]));
        queue.close();
        assert_eq!(take(&queue), Some((1, 0)));
        let next = queue.poll_next(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(next, Poll::Ready(Next::Closed)));
    }
}
