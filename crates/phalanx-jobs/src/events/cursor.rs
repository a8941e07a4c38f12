//! The control node's end of an event log, which tracks the events received and handled.

use crate::wire::EventBody;

/// The position up to which a control node has received and handled one task's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cursor {
    received: u64,
    handled: u64,
}

/// How an incoming log entry relates to a [`Cursor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Received {
    /// The entry is the next in sequence and should be handled.
    Next,
    /// The entry is a duplicate and should be dropped. It was already handled or is queued for handling.
    Repeat,
    /// The worker skipped sequence numbers without sending a notice of lost events.
    Missing,
}

impl Cursor {
    /// Rewinds the cursor after the session is lost. The queued entries were dropped with the session, so
    /// they must be accepted again when the worker resends them. The handler is still processing the entries
    /// up to `in_hand`, so those still count as received.
    pub fn lose(&mut self, in_hand: Option<u64>) {
        self.received = self.handled.max(in_hand.unwrap_or(0));
    }

    /// Starts a new session with the worker. `acked` is the sequence number up to which the worker considers
    /// the events handled.
    ///
    /// Returns `true` if other control nodes have handled more events than this one, which makes this node's
    /// handler state stale. If this node is ahead because its last acknowledgement was lost, the cursor is
    /// unchanged.
    pub fn resume(&mut self, acked: u64) -> bool {
        let behind = acked > self.received;
        if behind {
            self.received = acked;
            self.handled = acked;
        }
        behind
    }

    /// Classifies an incoming entry, and advances the cursor if the entry is the next one.
    pub fn receive(&mut self, sequence: u64, body: &EventBody) -> Received {
        let through = body.through(sequence);
        if through <= self.received {
            return Received::Repeat;
        }
        // A gap may have grown since it was first received, so its start may already be known.
        let known_head = sequence <= self.received && matches!(body, EventBody::Gap { .. });
        if sequence != self.received + 1 && !known_head {
            return Received::Missing;
        }
        self.received = through;
        Received::Next
    }

    /// Records that the handler has finished all entries up to and including `through`.
    pub fn handle(&mut self, through: u64) {
        self.handled = self.handled.max(through);
    }

    /// Returns the sequence number up to which all entries have been received.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Returns the sequence number up to which all entries have been handled.
    #[must_use]
    pub fn handled(&self) -> u64 {
        self.handled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn duplicates_and_missing_entries_are_detected() {
        let event = EventBody::Emitted(Bytes::new());
        let mut cursor = Cursor::default();
        assert!(cursor.resume(3));
        assert_eq!(cursor.receive(3, &event), Received::Repeat);
        assert_eq!(cursor.receive(4, &event), Received::Next);
        assert_eq!(cursor.receive(6, &event), Received::Missing);
        assert_eq!(cursor.receive(5, &EventBody::Gap { through: 8 }), Received::Next);
        assert_eq!(cursor.receive(7, &EventBody::Gap { through: 9 }), Received::Next);
        assert_eq!(cursor.receive(10, &event), Received::Next);
        cursor.handle(5);
        cursor.lose(Some(6));
        assert!(!cursor.resume(4));
        assert_eq!(cursor.receive(6, &event), Received::Repeat);
        assert_eq!(cursor.receive(7, &event), Received::Next);
    }
}
