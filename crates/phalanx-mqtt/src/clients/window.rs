//! The in-flight window: QoS 1 and 2 messages that were sent to a client and are not fully acknowledged.

use std::collections::VecDeque;

use phalanx_topics::{Delivery, Qos};

/// The size of the block of packet IDs that a session cycles through.
const ID_BLOCK_SIZE: u16 = 64;

/// A message in flight to a client.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) id: u16,
    /// The delivery, or `None` after PUBREC, when only PUBREL and PUBCOMP remain.
    pub(super) delivery: Option<Delivery>,
    /// Whether the packet has been sent on the current connection.
    is_sent: bool,
}

/// The messages in flight to one client, in the order in which they were first sent.
#[derive(Debug, Default)]
pub(super) struct Window {
    entries: VecDeque<InFlight>,
    pub(super) last_id: u16,
    unsent: usize,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number of in-flight messages that have been sent on the current connection.
    pub(super) fn sent(&self) -> usize {
        self.entries.len() - self.unsent
    }

    /// Returns whether any message must be resent before new ones are sent.
    pub(super) fn has_unsent(&self) -> bool {
        self.unsent > 0
    }

    /// Switches to a block of packet IDs that the session is unlikely to have used. A client remembers the
    /// QoS 2 IDs that were in flight when its node failed, and would drop a new message with such an ID as a
    /// duplicate.
    pub(super) fn switch_id_block(&mut self, unix_ms: u64) {
        // Skip the first block, which sessions use until they first migrate.
        let block = 1 + unix_ms % u64::from(u16::MAX / ID_BLOCK_SIZE);
        self.last_id = block as u16 * ID_BLOCK_SIZE;
    }

    /// Returns the next free packet ID. A session cycles through a block of `ID_BLOCK_SIZE` consecutive IDs.
    pub(super) fn next_id(&self) -> u16 {
        let begin = self.last_id - self.last_id % ID_BLOCK_SIZE;
        let in_block = (1..=ID_BLOCK_SIZE).map(|step| begin + (self.last_id - begin + step) % ID_BLOCK_SIZE);
        // The block runs out only if the application configures a larger window. Any free ID is used then.
        let is_free = |id: &u16| *id > 0 && !self.entries.iter().any(|entry| entry.id == *id);
        in_block.chain(1..=u16::MAX).find(is_free).unwrap_or(1)
    }

    /// Adds a message that has been sent for the first time.
    pub(super) fn push(&mut self, id: u16, delivery: Delivery) {
        self.last_id = id;
        self.entries.push_back(InFlight { id, delivery: Some(delivery), is_sent: true });
    }

    /// Adds a message that was in flight on another node and must be resent.
    pub(super) fn restore(&mut self, id: u16, delivery: Option<Delivery>) {
        self.last_id = id;
        self.entries.push_back(InFlight { id, delivery, is_sent: false });
        self.unsent += 1;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, Option<&Delivery>)> {
        self.entries.iter().map(|entry| (entry.id, entry.delivery.as_ref()))
    }

    /// Marks all messages for resending on the next connection.
    pub(super) fn mark_unsent(&mut self) {
        self.unsent = self.entries.len();
        for entry in &mut self.entries {
            entry.is_sent = false;
        }
    }

    /// Returns the next message that must be resent.
    pub(super) fn first_unsent(&self) -> Option<&InFlight> {
        if self.unsent == 0 { None } else { self.entries.iter().find(|entry| !entry.is_sent) }
    }

    /// Marks the message with packet ID `id` as resent.
    pub(super) fn mark_resent(&mut self, id: u16) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.id == id && !entry.is_sent) {
            entry.is_sent = true;
            self.unsent -= 1;
        }
    }

    /// Drops the messages for which `keep` returns `false`. Entries that only await PUBCOMP always stay.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Delivery) -> bool) {
        self.entries.retain(|entry| entry.delivery.as_ref().is_none_or(&mut keep));
        self.unsent = self.entries.iter().filter(|entry| !entry.is_sent).count();
    }

    /// Removes and returns the messages whose packet IDs `is_taken` selects, for reassignment. Entries that
    /// only await PUBCOMP always stay.
    pub(super) fn take(&mut self, is_taken: impl Fn(u16) -> bool) -> Vec<(u16, Delivery)> {
        let entries = std::mem::take(&mut self.entries).into_iter();
        let (taken, left): (Vec<InFlight>, Vec<InFlight>) =
            entries.partition(|entry| entry.delivery.is_some() && is_taken(entry.id));
        self.entries = left.into();
        self.unsent = self.entries.iter().filter(|entry| !entry.is_sent).count();
        taken.into_iter().filter_map(|entry| Some((entry.id, entry.delivery?))).collect()
    }

    /// Removes the message with this packet ID and QoS, after a PUBACK or a rejection. Returns whether it was
    /// in flight.
    pub(super) fn finish(&mut self, id: u16, qos: Qos) -> bool {
        self.remove(id, |entry| entry.delivery.as_ref().is_some_and(|delivery| delivery.qos == qos))
    }

    /// Handles a PUBREC. Returns whether a QoS 2 message with this packet ID is in flight.
    pub(super) fn handle_pubrec(&mut self, id: u16) -> bool {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.id == id) else { return false };
        if entry.delivery.as_ref().is_some_and(|delivery| delivery.qos != Qos::ExactlyOnce) {
            return false;
        }
        entry.delivery = None;
        true
    }

    /// Handles a PUBCOMP, which frees the packet ID. Returns whether it was expected.
    pub(super) fn handle_pubcomp(&mut self, id: u16) -> bool {
        self.remove(id, |entry| entry.delivery.is_none())
    }

    fn remove(&mut self, id: u16, predicate: impl Fn(&InFlight) -> bool) -> bool {
        let Some(index) = self.entries.iter().position(|entry| entry.id == id && predicate(entry)) else {
            return false;
        };
        if let Some(entry) = self.entries.remove(index) {
            self.unsent -= usize::from(!entry.is_sent);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use phalanx_topics::{Message, SubscriberId, TopicName};

    use super::*;

    #[test]
    fn packet_ids_wrap_around_and_skip_those_in_use() {
        let message = Arc::new(Message::new(TopicName::new("x").unwrap(), ""));
        let qos = Qos::AtLeastOnce;
        let delivery = Delivery { to: SubscriberId(2), message, qos, ids: Vec::new(), retain: false };
        let mut window = Window::default();
        for id in (1..ID_BLOCK_SIZE).chain(2..9) {
            assert_eq!(window.next_id(), id);
            window.push(id, delivery.clone());
            // Leave the first message in flight.
            assert!(id == 1 || window.finish(id, qos));
        }
        assert_eq!(window.len(), 1);
        for unix_ms in 0..3_000 {
            window.switch_id_block(unix_ms);
            assert!(window.next_id() > ID_BLOCK_SIZE, "{unix_ms}");
        }
        // Put more messages in flight than one block has IDs.
        for count in 1..=3 * ID_BLOCK_SIZE {
            assert_eq!(window.len(), usize::from(count));
            window.push(window.next_id(), delivery.clone());
        }
        let mut ids: Vec<u16> = window.iter().map(|(id, _)| id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), window.len());
    }
}
