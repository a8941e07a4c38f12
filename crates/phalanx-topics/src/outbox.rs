//! The outbound queue for one control node. Messages have sequence numbers and stay queued until the node
//! acknowledges them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use crate::exchange::Receipt;
use crate::gaps::TopicLog;
use crate::message::{Message, Qos};

/// The maximum number of bytes queued for one node. At the limit, new messages are rejected, or evict the
/// oldest ones if the node is unreachable.
pub(crate) const OUTBOX_BYTES_MAX: usize = 64 << 20;

/// The maximum number of messages in one request.
const MESSAGES_MAX: usize = 4_096;

/// The unacknowledged messages for one generation of a node.
#[derive(Debug)]
pub(crate) struct Outbox {
    waiting: VecDeque<QueuedMessage>,
    /// The sequence number of the oldest queued message. Numbers start at 1.
    first: u64,
    bytes: usize,
    lost: u64,
    /// Since when every message for the node has been queued, and none has been dropped.
    complete_since: Instant,
}

#[derive(Debug)]
struct QueuedMessage {
    message: Arc<Message>,
    /// The message's receipt. A mark has the latest receipt before it, which keeps the queue sorted.
    receipt: Receipt,
    /// Whether the receipt waits for the node's acknowledgement.
    is_awaited: bool,
}

impl Outbox {
    /// Creates an empty queue. With `has_gap`, the first sequence number is skipped, which shows the node that
    /// earlier messages were not queued for it.
    pub(crate) fn new(now: Instant, has_gap: bool) -> Self {
        let first = 1 + u64::from(has_gap);
        Self { waiting: VecDeque::new(), first, bytes: 0, lost: 0, complete_since: now }
    }

    pub(crate) fn push(&mut self, message: Arc<Message>, receipt: Receipt, is_awaited: bool) {
        self.bytes += message.bytes();
        self.waiting.push_back(QueuedMessage { message, receipt, is_awaited });
    }

    /// Empties the message of `receipt`, if it is queued. Returns whether the receipt waited for it.
    ///
    /// An expired message stays in its place, because the node would take a missing sequence number for a loss.
    pub(crate) fn withdraw(&mut self, now: Instant, receipt: Receipt) -> bool {
        let index = self.waiting.partition_point(|queued| queued.receipt < receipt);
        let Some(queued) = self.waiting.get_mut(index) else { return false };
        if queued.receipt != receipt || queued.message.qos == Qos::AtMostOnce {
            return false;
        }

        let empty = Message::new(queued.message.topic.clone(), Bytes::new());
        let expired = Arc::new(Message { expires_at: Some(now), ..empty });
        self.bytes -= queued.message.bytes() - expired.bytes();
        queued.message = expired;
        std::mem::take(&mut queued.is_awaited)
    }

    pub(crate) fn complete_since(&self) -> Instant {
        self.complete_since
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= OUTBOX_BYTES_MAX
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of QoS 1 and 2 messages that this outbox has dropped.
    pub(crate) fn lost(&self) -> u64 {
        self.lost
    }

    /// Returns the first sequence number and the oldest messages that fit in `bytes_max`. With
    /// `at_least_one`, the first message is included whatever its size.
    pub(crate) fn first(
        &self,
        bytes_max: usize,
        at_least_one: bool,
    ) -> (u64, impl Iterator<Item = &Message>) {
        let mut remaining = bytes_max;
        let messages = self.waiting.iter().take(MESSAGES_MAX).enumerate().map_while(move |(at, waiting)| {
            let bytes = waiting.message.bytes();
            let fits = bytes <= remaining || at == 0 && at_least_one;
            remaining = remaining.saturating_sub(bytes);
            fits.then_some(&*waiting.message)
        });
        (self.first, messages)
    }

    /// Removes the messages up to and including sequence number `up_to`, and passes their receipts to
    /// `settle`.
    pub(crate) fn acknowledge(&mut self, up_to: u64, mut settle: impl FnMut(Receipt)) {
        while self.first <= up_to {
            let Some(queued) = self.pop() else { break };
            if queued.is_awaited {
                settle(queued.receipt);
            }
        }
    }

    /// Passes the receipt of every queued message to `settle`, so that publishers get their acknowledgements
    /// without waiting for an unreachable node. The messages stay queued.
    pub(crate) fn release_receipts(&mut self, mut settle: impl FnMut(Receipt)) {
        for queued in &mut self.waiting {
            if std::mem::take(&mut queued.is_awaited) {
                settle(queued.receipt);
            }
        }
    }

    /// Drops the oldest messages until the outbox is below its limit. Used while the node is unreachable.
    pub(crate) fn drop_oldest(&mut self, now: Instant, log: &mut TopicLog) {
        while self.is_full() {
            self.drop_first(now, log);
        }
    }

    /// Drops all messages and passes their receipts to `settle`.
    pub(crate) fn clear(&mut self, now: Instant, log: &mut TopicLog, settle: impl FnMut(Receipt)) {
        self.release_receipts(settle);
        while !self.is_empty() {
            self.drop_first(now, log);
        }
    }

    /// Drops the oldest message. Its topic is logged again, because the node looks for losses only after its last
    /// contact, and the message may be older.
    fn drop_first(&mut self, now: Instant, log: &mut TopicLog) {
        let Some(QueuedMessage { message, .. }) = self.pop() else { return };
        self.complete_since = now;

        if message.qos > Qos::AtMostOnce {
            self.lost += 1;
            log.record(now, &message.topic);
        }
    }

    fn pop(&mut self) -> Option<QueuedMessage> {
        let queued = self.waiting.pop_front()?;
        self.first += 1;
        self.bytes -= queued.message.bytes();
        Some(queued)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::TopicName;

    fn message(bytes: usize) -> Arc<Message> {
        let mut message = Message::new(TopicName::new("a").unwrap(), vec![0; bytes]);
        message.qos = Qos::AtLeastOnce;
        Arc::new(message)
    }

    #[test]
    fn acknowledged_messages_are_settled_once_and_others_stay_queued() {
        let now = crate::samples::now().at;
        let mut outbox = Outbox::new(now, false);
        for number in 1..=5 {
            outbox.push(message(10), Receipt(number), true);
        }
        let (first, messages) = outbox.first(2 * message(10).bytes(), true);
        assert_eq!((first, messages.count()), (1, 2), "as many as fit");
        let mut settled = Vec::new();
        outbox.acknowledge(2, |receipt| settled.push(receipt));
        outbox.acknowledge(2, |receipt| settled.push(receipt));
        assert_eq!(settled, [Receipt(1), Receipt(2)]);
        assert_eq!(outbox.first(1, true).0, 3);
        outbox.clear(now, &mut TopicLog::default(), |receipt| settled.push(receipt));
        assert_eq!((settled.len(), outbox.lost(), outbox.bytes()), (5, 3, 0));
    }

    #[test]
    fn large_message_is_sent_alone_and_overflow_drops_the_oldest() {
        let now = crate::samples::now().at;
        let mut outbox = Outbox::new(now, false);
        for _ in 0..70 {
            outbox.push(message(1 << 20), Receipt(1), false);
            outbox.drop_oldest(now, &mut TopicLog::default());
        }
        assert_eq!(outbox.first(1 << 10, true).1.count(), 1);
        assert_eq!(outbox.first(1 << 10, false).1.count(), 0);
        assert!(outbox.bytes() < OUTBOX_BYTES_MAX + (2 << 20) && outbox.lost() > 5);
        assert_eq!(outbox.first(1, true).0, outbox.lost() + 1, "sequence numbers are not reused");
    }
}
