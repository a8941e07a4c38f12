//! Duplicate detection for incoming messages, which the server resends if it has not seen their
//! acknowledgement.

use std::collections::VecDeque;

use phalanx_base::sorted::SortedSet;

#[derive(Debug)]
pub(super) struct Arrivals {
    /// The most recent QoS 1 packet IDs, for detecting duplicates. Holds as many IDs as the server is allowed
    /// to have in flight. The server reuses an ID only after it has used all others.
    recent: VecDeque<u16>,
    recent_max: usize,
    /// How many of the packet IDs in `recent` arrived before the current connection.
    earlier: usize,
    /// The QoS 2 packet IDs for which no PUBREL has arrived yet.
    unreleased: SortedSet<u16>,
}

impl Arrivals {
    pub(super) fn new(window: u16) -> Self {
        Self { recent: VecDeque::new(), recent_max: window.into(), earlier: 0, unreleased: SortedSet::new() }
    }

    /// Records the start of a new connection. The server begins each connection by resending the messages
    /// that this client has not acknowledged.
    pub(super) fn begin(&mut self) {
        self.earlier = self.recent.len();
    }

    /// Forgets all packet IDs, because the server has started a new session.
    pub(super) fn reset(&mut self) {
        self.recent.clear();
        self.unreleased.clear();
        self.earlier = 0;
    }

    /// Records a QoS 1 message. Returns `false` if it is a duplicate.
    pub(super) fn is_first(&mut self, id: u16, dup: bool) -> bool {
        if dup && self.recent.contains(&id) {
            return false;
        }
        if !dup {
            // The resends are over. Drop the old IDs, because a server that rebuilt the session may reuse
            // them.
            self.recent.drain(..self.earlier);
            self.earlier = 0;
        }
        if self.recent.len() >= self.recent_max {
            self.recent.pop_front();
            self.earlier = self.earlier.saturating_sub(1);
        }
        self.recent.push_back(id);
        true
    }

    /// Records a QoS 2 message. Returns `false` if it is a duplicate.
    pub(super) fn accept_qos_2(&mut self, id: u16, dup: bool) -> bool {
        self.unreleased.insert(id) || !dup
    }

    /// Releases a QoS 2 packet ID on PUBREL.
    pub(super) fn release(&mut self, id: u16) {
        self.unreleased.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resent_messages_are_duplicates() {
        let mut arrivals = Arrivals::new(4);
        assert!((1..=9).all(|id| arrivals.is_first(id, false)));
        arrivals.begin();
        assert_eq!([8, 9, 10].map(|id| arrivals.is_first(id, true)), [false, false, true]);
        assert!(arrivals.is_first(11, false));
        arrivals.begin();
        // A new server restarts its packet IDs, and its first messages are lost in transit.
        assert!(arrivals.is_first(9, true), "the ID now belongs to a different message");
        assert!(
            arrivals.accept_qos_2(1, false)
                && !arrivals.accept_qos_2(1, true)
                && arrivals.accept_qos_2(1, false)
        );
        arrivals.release(1);
        assert!(arrivals.accept_qos_2(1, true));
    }
}
