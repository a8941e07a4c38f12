//! The grants that are on their way to one worker.

use std::collections::VecDeque;
use std::mem::take;

use crate::engine::protocol::{PAYLOAD_BYTES, RaisedMemory, Ticket, size};
use crate::model::Items;

/// The limit on the grants of one order.
const GRANTS_MAX: usize = 256;

/// A grant is sent once. If the next report that covers its exchange does not list it, the grant was lost.
#[derive(Default)]
pub(in crate::engine::scheduler) struct Outbox {
    /// The grants for the next order, their size, and the memory of those that need more than the spec gives.
    unsent: Vec<(Ticket, Items)>,
    bytes: usize,
    raised: RaisedMemory,
    /// The grants that no report covers yet, each with the sequence number of its exchange.
    unconfirmed: VecDeque<(u64, Ticket)>,
    /// The first exchange that carried the current order, or `None` if the order has changed since.
    sent_in: Option<u64>,
}

impl Outbox {
    /// Returns the bytes that are left in the next order, or `None` if it is full.
    pub(in crate::engine::scheduler) fn space(&self) -> Option<usize> {
        if self.unsent.len() >= GRANTS_MAX {
            return None;
        }
        PAYLOAD_BYTES.checked_sub(self.bytes)
    }

    pub(in crate::engine::scheduler) fn push(
        &mut self,
        ticket: Ticket,
        items: Items,
        raised_memory: Option<u64>,
    ) {
        if let Some(memory) = raised_memory {
            self.raised.0.push((ticket.indexes.start, memory));
        }
        self.bytes += size(&items);
        self.unsent.push((ticket, items));
    }

    /// Returns the grants for the order of the exchange `sequence`.
    pub(in crate::engine::scheduler) fn send(
        &mut self,
        sequence: u64,
    ) -> (Vec<(Ticket, Items)>, RaisedMemory) {
        self.sent_in.get_or_insert(sequence);
        self.bytes = 0;
        self.unconfirmed.extend(self.unsent.iter().map(|(ticket, _)| (sequence, ticket.clone())));
        (take(&mut self.unsent), take(&mut self.raised))
    }

    /// Returns whether a worker that has applied the exchanges up to `applied` has the current order.
    pub(in crate::engine::scheduler) fn is_confirmed(&self, applied: u64) -> bool {
        self.sent_in.is_some_and(|sequence| sequence <= applied)
    }

    /// Returns the tickets that the worker may not have received yet.
    pub(in crate::engine::scheduler) fn in_flight(&self) -> impl Iterator<Item = &Ticket> {
        self.unconfirmed.iter().map(|(_, ticket)| ticket).chain(self.unsent.iter().map(|(ticket, _)| ticket))
    }

    pub(super) fn forget_up_to(&mut self, applied: u64) {
        self.unconfirmed.retain(|(sequence, _)| *sequence > applied);
    }

    pub(super) fn mark_changed(&mut self) {
        self.sent_in = None;
    }
}
