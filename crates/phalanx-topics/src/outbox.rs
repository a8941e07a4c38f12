//! The outbound queue for one control node. Messages have sequence numbers and stay queued until the node
//! acknowledges them.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::exchange::Receipt;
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
}

#[derive(Debug)]
struct QueuedMessage {
    message: Arc<Message>,
    /// The publisher's receipt, if the publisher waits for the acknowledgement.
    receipt: Option<Receipt>,
}

impl Default for Outbox {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), first: 1, bytes: 0, lost: 0 }
    }
}

impl Outbox {
    pub(crate) fn push(&mut self, message: Arc<Message>, receipt: Option<Receipt>) {
        self.bytes += message.bytes();
        self.waiting.push_back(QueuedMessage { message, receipt });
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
            let Some(QueuedMessage { message, receipt }) = self.waiting.pop_front() else { break };
            self.first += 1;
            self.bytes -= message.bytes();
            receipt.into_iter().for_each(&mut settle);
        }
    }

    /// Passes the receipt of every queued message to `settle`, so that publishers get their acknowledgements
    /// without waiting for an unreachable node. The messages stay queued.
    pub(crate) fn release_receipts(&mut self, settle: impl FnMut(Receipt)) {
        self.waiting.iter_mut().filter_map(|waiting| waiting.receipt.take()).for_each(settle);
    }

    /// Drops the oldest messages until the outbox is below its limit. Used while the node is unreachable.
    pub(crate) fn drop_oldest(&mut self) {
        while self.is_full() {
            let Some(QueuedMessage { message, .. }) = self.waiting.pop_front() else { return };
            self.first += 1;
            self.bytes -= message.bytes();
            self.lost += u64::from(message.qos > Qos::AtMostOnce);
        }
    }

    /// Drops all messages and passes their receipts to `settle`. Used when the destination process is gone,
    /// and its subscribers with it.
    pub(crate) fn clear(&mut self, settle: impl FnMut(Receipt)) {
        self.release_receipts(settle);
        let acknowledged =
            self.waiting.iter().filter(|waiting| waiting.message.qos > Qos::AtMostOnce).count();
        // Do not reuse sequence numbers: the node may have received some of them.
        let first = self.first + self.waiting.len() as u64;
        *self = Self { first, lost: self.lost + acknowledged as u64, ..Self::default() };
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
        let mut outbox = Outbox::default();
        for number in 1..=5 {
            outbox.push(message(10), Some(Receipt(number)));
        }
        let (first, messages) = outbox.first(2 * message(10).bytes(), true);
        assert_eq!((first, messages.count()), (1, 2), "as many as fit");
        let mut settled = Vec::new();
        outbox.acknowledge(2, |receipt| settled.push(receipt));
        outbox.acknowledge(2, |receipt| settled.push(receipt));
        assert_eq!(settled, [Receipt(1), Receipt(2)]);
        assert_eq!(outbox.first(1, true).0, 3);
        outbox.clear(|receipt| settled.push(receipt));
        assert_eq!((settled.len(), outbox.lost(), outbox.bytes()), (5, 3, 0));
    }

    #[test]
    fn large_message_is_sent_alone_and_overflow_drops_the_oldest() {
        let mut outbox = Outbox::default();
        for _ in 0..70 {
            outbox.push(message(1 << 20), None);
            outbox.drop_oldest();
        }
        assert_eq!(outbox.first(1 << 10, true).1.count(), 1);
        assert_eq!(outbox.first(1 << 10, false).1.count(), 0);
        assert!(outbox.bytes() < OUTBOX_BYTES_MAX + (2 << 20) && outbox.lost() > 5);
        assert_eq!(outbox.first(1, true).0, outbox.lost() + 1, "sequence numbers are not reused");
    }
}
