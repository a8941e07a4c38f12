//! A datagram queue that is bounded in bytes and drops the oldest datagrams on overflow.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::traffic::DATAGRAM_BUFFER_BYTES;

#[derive(Debug, Default)]
pub(super) struct Datagrams {
    queue: VecDeque<Bytes>,
    bytes: usize,
}

impl Datagrams {
    /// The size charged per datagram in addition to its content, so that empty datagrams are bounded too.
    const OVERHEAD_BYTES: usize = 32;

    pub(super) fn push(&mut self, datagram: Bytes) {
        self.bytes += datagram.len() + Self::OVERHEAD_BYTES;
        self.queue.push_back(datagram);
        while self.bytes > DATAGRAM_BUFFER_BYTES && self.pop().is_some() {}
    }

    pub(super) fn pop(&mut self) -> Option<Bytes> {
        let datagram = self.queue.pop_front()?;
        self.bytes -= datagram.len() + Self::OVERHEAD_BYTES;
        Some(datagram)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}
