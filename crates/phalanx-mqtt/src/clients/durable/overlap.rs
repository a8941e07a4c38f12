//! The period in which a session that was in memory changes from the exchange to the log.
//!
//! In the first phase, some nodes lack the session's record and log nothing for it, so the exchange delivers.
//! In the second, a message is delivered once it has come both ways. The client thus never has a message that
//! the exchange has yet to bring, and the session can return to memory at any time without a duplicate.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Delivery, Message, Now};

use super::record::Position;

const PHASE: Duration = Duration::from_secs(3);

/// The maximum number of distinct messages that are tracked.
const MESSAGES_MAX: usize = 1 << 16;

/// The size of the withheld messages at which the second phase ends early.
const WITHHELD_BYTES_MAX: usize = 16 << 20;

fn is_same(one: &Delivery, other: &Delivery) -> bool {
    one.message.topic == other.message.topic && one.message.payload == other.message.payload
}

#[derive(Debug, Default)]
pub(super) struct Overlap {
    /// When the session's record was first committed.
    pub(super) stored_at: Option<Instant>,
    /// By hash of the contents, the number of delivered messages that the log has not brought.
    delivered: SortedMap<u64, usize>,
    /// The undelivered messages that the exchange has brought in the second phase.
    pub(super) withheld: VecDeque<Delivery>,
    withheld_bytes: usize,
}

impl Overlap {
    pub(super) fn add_delivered(&mut self, hash: u64) {
        if self.delivered.len() >= MESSAGES_MAX {
            self.delivered.clear();
        }
        *self.delivered.entry(hash).or_default() += 1;
    }

    pub(super) fn ends_at(&self) -> Option<Instant> {
        self.stored_at.map(|at| at + 2 * PHASE)
    }

    pub(super) fn is_over(&self, now: Now) -> bool {
        self.ends_at().is_some_and(|at| at <= now.at) || self.withheld_bytes > WITHHELD_BYTES_MAX
    }

    fn is_first_phase(&self, now: Now) -> bool {
        self.stored_at.is_none_or(|at| now.at < at + PHASE)
    }

    /// Returns whether the log may lack a message for the session, or bring one that was delivered.
    pub(super) fn needs_exchange(&self, now: Now) -> bool {
        self.is_first_phase(now) || !self.delivered.is_empty()
    }

    /// Returns whether to deliver a message from the exchange. If so, removes its copy from `logged`.
    pub(super) fn takes_forwarded(
        &mut self,
        now: Now,
        delivery: &Delivery,
        logged: &mut VecDeque<(Position, Delivery)>,
    ) -> bool {
        let hash = delivery.message.content_hash();
        // If an equal message was delivered, this one's logged copy may be discarded in its place.
        if !self.is_first_phase(now) && !self.delivered.contains_key(&hash) {
            self.withheld_bytes += delivery.message.bytes();
            self.withheld.push_back(delivery.clone());
            return false;
        }
        match logged.iter().position(|(_, copy)| is_same(copy, delivery)) {
            Some(index) => drop(logged.remove(index)),
            None => self.add_delivered(hash),
        }
        true
    }

    /// Returns whether to queue a message from the log, which is so unless it was delivered.
    pub(super) fn takes_logged(&mut self, message: &Message) -> bool {
        let hash = message.content_hash();
        let Some(count) = self.delivered.remove(&hash) else { return true };
        self.delivered.extend((count > 1).then_some((hash, count - 1)));
        false
    }

    /// Returns whether a logged message may be sent, because the exchange has brought it too.
    pub(super) fn release(&mut self, logged: &Delivery) -> bool {
        let index = self.withheld.iter().position(|copy| is_same(copy, logged));
        let copy = index.and_then(|index| self.withheld.remove(index));
        copy.inspect(|copy| self.withheld_bytes -= copy.message.bytes()).is_some()
    }
}
