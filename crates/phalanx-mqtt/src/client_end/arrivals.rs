//! Duplicate detection for incoming messages, which the server resends if it has not seen their
//! acknowledgement.

use std::collections::{BTreeSet, VecDeque};

#[derive(Debug)]
pub(super) struct Arrivals {
    /// The most recent QoS 1 packet IDs, as many as the server may have in flight. The server reuses an ID
    /// only after all others.
    heard: VecDeque<u16>,
    heard_max: usize,
    /// The number of IDs in `recent` that arrived on earlier connections.
    earlier: usize,
    /// The QoS 2 packet IDs for which no PUBREL has arrived yet.
    begun: BTreeSet<u16>,
}

impl Arrivals {
    pub(super) fn new(window: u16) -> Self {
        Self { heard: VecDeque::new(), heard_max: window.into(), earlier: 0, begun: BTreeSet::new() }
    }

    /// Records the start of a new connection, on which the server first resends its unacknowledged messages.
    pub(super) fn begin(&mut self) {
        self.earlier = self.heard.len();
    }

    /// Forgets all packet IDs, because the server has started a new session.
    pub(super) fn forget(&mut self) {
        self.heard.clear();
        self.begun.clear();
        self.earlier = 0;
    }

    /// Records a QoS 1 message. Returns `false` if it is a duplicate.
    pub(super) fn is_first(&mut self, id: u16, is_sent_again: bool) -> bool {
        if is_sent_again && self.heard.contains(&id) {
            return false;
        }
        if !is_sent_again {
            // The resends are over. Drop the old IDs, because a server that rebuilt the session may reuse
            // them.
            self.heard.drain(..self.earlier);
            self.earlier = 0;
        }
        if self.heard.len() >= self.heard_max {
            self.heard.pop_front();
            self.earlier = self.earlier.saturating_sub(1);
        }
        self.heard.push_back(id);
        true
    }

    /// Records a QoS 2 message. Returns `false` if it is a duplicate.
    pub(super) fn begins(&mut self, id: u16, is_sent_again: bool) -> bool {
        self.begun.insert(id) || !is_sent_again
    }

    /// Releases a QoS 2 packet ID on PUBREL.
    pub(super) fn ends(&mut self, id: u16) {
        self.begun.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_server_sends_again_is_a_repeat() {
        let mut arrivals = Arrivals::new(4);
        assert!((1..=9).all(|id| arrivals.is_first(id, false)));
        arrivals.begin();
        assert_eq!([8, 9, 10].map(|id| arrivals.is_first(id, true)), [false, false, true]);
        assert!(arrivals.is_first(11, false));
        arrivals.begin();
        // A new server restarts its packet IDs, and its first messages are lost in transit.
        assert!(arrivals.is_first(9, true), "the ID now belongs to a different message");
        assert!(arrivals.begins(1, false) && !arrivals.begins(1, true) && arrivals.begins(1, false));
        arrivals.ends(1);
        assert!(arrivals.begins(1, true));
    }
}
