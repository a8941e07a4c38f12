//! The write buffer of a multiplexed connection. Frame heads and short payloads are coalesced, and long
//! payloads are not copied.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use phalanx_base::sorted::SortedMap;

use super::pipe::Pipe;
use super::wire::{Content, Transmit};

/// The maximum size of a payload that is copied in after its frame head, which is cheaper than giving it a
/// separate slice.
const COPY_BYTES_MAX: usize = 1024;

/// The encoded frames that are ready to be written to the connection.
#[derive(Default)]
pub(super) struct Outgoing {
    chunks: VecDeque<Bytes>,
    /// The buffer in which frame heads and short payloads are coalesced.
    scratch: BytesMut,
    pub(super) bytes: usize,
}

impl Outgoing {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn push(&mut self, transmit: &Transmit, pipes: &SortedMap<u64, Arc<Pipe>>) {
        self.scratch.extend_from_slice(transmit.head());
        self.bytes += transmit.head().len();
        match &transmit.content {
            Content::None => {}
            Content::Bytes(bytes) => self.push_bytes(bytes.clone()),
            Content::Stream { stream, bytes } => {
                // A stream with data to send always has an entry in `pipes`.
                if let Some(pipe) = pipes.get(stream) {
                    pipe.take_written(*bytes, |piece| self.push_bytes(piece));
                }
            }
        }
    }

    fn push_bytes(&mut self, bytes: Bytes) {
        self.bytes += bytes.len();
        if bytes.len() <= COPY_BYTES_MAX {
            self.scratch.extend_from_slice(&bytes);
        } else {
            self.seal();
            self.chunks.push_back(bytes);
        }
    }

    pub(super) fn seal(&mut self) {
        if !self.scratch.is_empty() {
            self.chunks.push_back(self.scratch.split().freeze());
        }
    }

    pub(super) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = slices.iter_mut().zip(&self.chunks).map(|(slice, chunk)| *slice = IoSlice::new(chunk));
        filled.count()
    }

    pub(super) fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        while written > 0
            && let Some(front) = self.chunks.front_mut()
        {
            let piece = front.len().min(written);
            front.advance(piece);
            written -= piece;
            if front.is_empty() {
                self.chunks.pop_front();
            }
        }
    }
}
