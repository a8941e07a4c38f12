//! Acknowledgements that are delayed until other nodes have the message or subscription.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Receipt, SubscriberId};

use super::ConnectionId;
use super::settings::TIMEOUT_GRACE;
use crate::codec::{AckKind, Reason};

/// How long a publisher waits for all nodes to receive its message. Its connection is then closed, so that it
/// resends the message.
const PUBLISH_DEADLINE: Duration = Duration::from_secs(10);

/// The acknowledgements of one kind that are still owed to a client. They are sent in request order. Each one
/// waits until the other nodes have confirmed the message or subscription that it acknowledges.
#[derive(Debug)]
pub(super) struct Replies<T> {
    first: u64,
    queue: VecDeque<(usize, T)>,
}

impl<T> Default for Replies<T> {
    fn default() -> Self {
        Self { first: 0, queue: VecDeque::new() }
    }
}

impl<T> Replies<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.queue.iter().map(|(_, reply)| reply)
    }

    /// Returns the sequence number that the next acknowledgement will get.
    pub(super) fn next(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    /// Queues an acknowledgement that may be sent only after `receipts` confirmations have arrived.
    pub(super) fn push(&mut self, receipts: usize, reply: T) {
        self.queue.push_back((receipts, reply));
    }

    /// Records that one of the receipts that a pending acknowledgement waits for is settled. `number` is the
    /// acknowledgement's sequence number.
    pub(super) fn settle(&mut self, number: u64) {
        let index = number.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        if let Some((receipts, _)) = index.and_then(|index| self.queue.get_mut(index)) {
            *receipts = receipts.saturating_sub(1);
        }
    }

    /// Removes and returns the oldest delayed acknowledgement, if the other nodes have confirmed everything
    /// that it waits for.
    pub(super) fn pop(&mut self) -> Option<T> {
        let (_, reply) = self.queue.pop_front_if(|(receipts, _)| *receipts == 0)?;
        self.first += 1;
        Some(reply)
    }
}

/// A PUBACK or PUBREC that has not been sent yet.
#[derive(Debug)]
pub(super) struct PendingAck {
    pub(super) kind: AckKind,
    pub(super) id: u16,
    pub(super) reason: Reason,
    /// The message's receipt and the start of the wait, unless this only waits for earlier acknowledgements.
    pub(super) waiting: Option<(Receipt, Instant)>,
}

/// The kind of MQTT packet whose acknowledgement is delayed until other nodes have the message or
/// subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyKind {
    /// A PUBLISH. For QoS 2, the variant holds the packet ID, which stays valid after the connection ends.
    Publish(Option<u16>),
    /// A SUBSCRIBE.
    Subscribe,
}

/// Identifies an acknowledgement to an MQTT client that is delayed until other nodes confirm the message or
/// subscription.
#[derive(Debug, Clone, Copy)]
pub(super) struct Waiter {
    pub(super) subscriber: SubscriberId,
    pub(super) connection: ConnectionId,
    pub(super) kind: ReplyKind,
    /// The sequence number among the connection's acknowledgements of this kind.
    pub(super) number: u64,
}

/// The pending acknowledgements of all clients, indexed by receipt.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    waiters: SortedMap<(Receipt, u64), Waiter>,
    deadlines: VecDeque<(Instant, (Receipt, u64))>,
    /// The pending acknowledgements that are past their deadline. They get a grace period, because the other
    /// nodes' confirmations may have arrived but not been processed yet.
    grace_deadlines: VecDeque<(Instant, (Receipt, u64))>,
    count: u64,
}

impl Waiters {
    pub(super) fn add(&mut self, now: Instant, receipt: Receipt, waiter: Waiter) {
        self.count += 1;
        let key = (receipt, self.count);
        self.waiters.insert(key, waiter);
        if matches!(waiter.kind, ReplyKind::Publish(_)) {
            self.deadlines.push_back((now + PUBLISH_DEADLINE, key));
        }
    }

    /// Removes and returns one waiter for `receipt`.
    pub(super) fn take(&mut self, receipt: Receipt) -> Option<Waiter> {
        let key = *self.waiters.range((receipt, 0)..=(receipt, u64::MAX)).next()?.0;
        let waiter = self.waiters.remove(&key);
        for deadlines in [&mut self.deadlines, &mut self.grace_deadlines] {
            while deadlines.pop_front_if(|(_, key)| !self.waiters.contains_key(key)).is_some() {}
        }
        waiter
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let first = [&self.deadlines, &self.grace_deadlines].map(VecDeque::front);
        first.into_iter().flatten().map(|(deadline, _)| *deadline).min()
    }

    /// Returns the next publisher whose wait for an acknowledgement has timed out. The publisher stays
    /// registered until the message's outcome is known, in case the client reconnects.
    pub(super) fn overdue(&mut self, now: Instant) -> Option<Waiter> {
        while let Some((_, key)) = self.deadlines.pop_front_if(|(deadline, _)| *deadline <= now) {
            self.grace_deadlines.push_back((now + TIMEOUT_GRACE, key));
        }
        while let Some((_, key)) = self.grace_deadlines.pop_front_if(|(deadline, _)| *deadline <= now) {
            if let Some(waiter) = self.waiters.get(&key) {
                return Some(*waiter);
            }
        }
        None
    }
}
