//! Bounded queues of outgoing messages, so that a caller that stops polling cannot exhaust the node's memory.

use std::collections::VecDeque;

use bytes::Bytes;
use phalanx_base::NodeId;

/// The maximum number of queued datagrams. One input produces a few dozen at most, so beyond this limit the
/// oldest are stale and are dropped.
pub const DATAGRAMS_QUEUED_MAX: usize = 1_024;
/// The maximum total size of queued sync messages. It fits four messages of the maximum size, or one typical
/// message for each of 128 peers. Beyond this limit the oldest messages are dropped, and the next state
/// exchange repairs the loss.
pub const SYNC_BYTES_QUEUED_MAX: usize = 4 * crate::SYNC_BYTES_MAX;

/// The channel on which a message is sent between control nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Channel {
    /// The unreliable channel for small messages, which may be lost, duplicated or reordered. At most
    /// [`DATAGRAM_BYTES_MAX`](crate::DATAGRAM_BYTES_MAX) each.
    Datagram,
    /// The reliable channel for large messages, which arrive in order and complete or not at all. At most
    /// [`SYNC_BYTES_MAX`](crate::SYNC_BYTES_MAX) each.
    Sync,
}

/// An outgoing message. The caller may drop it if there is no link to the recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transmit {
    /// The node to send the message to.
    pub to: NodeId,
    /// The channel to send the message on.
    pub channel: Channel,
    /// The encoded message.
    pub payload: Bytes,
}

/// The bounded queues of outgoing messages.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    datagrams: VecDeque<(NodeId, Bytes)>,
    syncs: VecDeque<(NodeId, Bytes)>,
    sync_bytes: usize,
    dropped: u64,
}

impl Outbox {
    pub(crate) fn push_datagram(&mut self, to: NodeId, payload: Bytes) {
        self.datagrams.push_back((to, payload));
        if self.datagrams.len() > DATAGRAMS_QUEUED_MAX {
            self.datagrams.pop_front();
            self.dropped += 1;
        }
    }

    pub(crate) fn push_sync(&mut self, to: NodeId, payload: Bytes) {
        self.sync_bytes += payload.len();
        self.syncs.push_back((to, payload));
        while self.sync_bytes > SYNC_BYTES_QUEUED_MAX {
            self.pop_sync();
            self.dropped += 1;
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Transmit> {
        if let Some((to, payload)) = self.datagrams.pop_front() {
            return Some(Transmit { to, channel: Channel::Datagram, payload });
        }
        self.pop_sync().map(|(to, payload)| Transmit { to, channel: Channel::Sync, payload })
    }

    /// Returns the number of messages dropped because the caller did not poll.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    fn pop_sync(&mut self) -> Option<(NodeId, Bytes)> {
        let (to, payload) = self.syncs.pop_front()?;
        self.sync_bytes -= payload.len();
        Some((to, payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    #[test]
    fn both_queues_stay_within_their_caps() {
        let mut outbox = Outbox::default();
        let large = Bytes::from(vec![0; crate::SYNC_BYTES_MAX]);
        (0..6).for_each(|_| outbox.push_sync(id("a"), large.clone()));
        (0..DATAGRAMS_QUEUED_MAX + 2).for_each(|_| outbox.push_datagram(id("b"), Bytes::from_static(b"x")));
        assert_eq!(outbox.dropped(), 4);
        let sent: Vec<Channel> =
            std::iter::from_fn(|| outbox.pop()).map(|transmit| transmit.channel).collect();
        assert_eq!(sent.iter().filter(|channel| **channel == Channel::Sync).count(), 4);
        assert_eq!(sent.len(), DATAGRAMS_QUEUED_MAX + 4);
        assert_eq!(outbox.sync_bytes, 0);
    }
}
