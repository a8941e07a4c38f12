//! The buffers of one stream, shared by the application and the driver: data written but not yet sent, and
//! data received but not yet read.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};

use super::windows::{GRANT_DIVISOR, pipe_bytes_max, stream_window};
use crate::traffic::StreamKind;

/// The size below which received chunks are copied, so that a short chunk does not keep a large receive
/// buffer alive.
const SHARE_BYTES_MIN: usize = 4096;
/// The maximum number of chunks returned by one read.
const READ_CHUNKS_MAX: usize = 16;

/// The buffers and state of both directions of a multiplexed stream.
#[derive(Debug)]
pub(crate) struct Pipe {
    pub(super) kind: StreamKind,
    /// The stream ID, assigned by the driver.
    pub(super) id: OnceLock<u64>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the driver has already been notified of changes to this stream.
    is_notified: bool,
    outbound: Outbound,
    inbound: Inbound,
}

#[derive(Debug, Default)]
struct Outbound {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// The number of buffered bytes that the driver does not know about yet.
    bytes_new: usize,
    end: Option<OutboundEnd>,
    is_end_new: bool,
    is_stopped: bool,
    /// Whether the peer has opened the stream and the application has not accepted it yet. If the peer sends
    /// a stop frame during this time, the answering reset frame is deferred until the stream is accepted.
    is_unaccepted: bool,
    /// The error code of a stream reset that was deferred. It is kept until the I/O driver sends the reset.
    deferred_reset: Option<u32>,
    writer: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutboundEnd {
    Finished,
    Reset(u32),
}

#[derive(Debug, Default)]
struct Inbound {
    chunks: VecDeque<Bytes>,
    /// The short chunks that arrived after those in `chunks`, merged into one buffer.
    tail: BytesMut,
    end: Option<InboundEnd>,
    /// Whether the application has stopped reading the stream. `stop` holds the stop code that the I/O driver
    /// has yet to send to the peer.
    is_stopped: bool,
    stop: Option<u32>,
    /// The number of bytes that the application has read, and that have not been reported to the I/O driver
    /// yet.
    read_new: u32,
    reader: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InboundEnd {
    Finished,
    Reset,
}

/// The application's changes to a stream since the driver last checked.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) written: usize,
    pub(super) is_finished: bool,
    pub(super) reset: Option<u32>,
    pub(super) stop: Option<u32>,
    pub(super) read: u32,
}

/// The reason why a stream accepts no more writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteRefused {
    /// The peer has stopped reading the stream.
    Stopped,
    /// The stream was finished or reset locally.
    Finished,
}

/// Whether the caller must notify the driver that the stream has changed.
pub(super) type MustNotify = bool;

impl Pipe {
    /// Creates the pipe for a stream that this end opens.
    pub(super) fn new(kind: StreamKind) -> Self {
        Self { kind, id: OnceLock::new(), state: Mutex::default() }
    }

    /// Creates the buffers for a stream that the peer has opened. The stream counts against the peer's limit
    /// on open streams at least until the application accepts it.
    pub(super) fn arrived(id: u64, kind: StreamKind) -> Self {
        let outbound = Outbound { is_unaccepted: true, ..Outbound::default() };
        Self { kind, id: id.into(), state: Mutex::new(State { outbound, ..State::default() }) }
    }

    /// Records that the application has accepted the stream.
    pub(super) fn mark_accepted(&self) -> MustNotify {
        let mut state = self.state();
        state.outbound.is_unaccepted = false;
        state.outbound.deferred_reset.is_some() && state.mark_notified()
    }

    /// Locks the state. Poisoning is ignored because no code that holds the lock can panic during an update.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves as much of `chunks` into the send buffer as fits. Returns `Pending` while the buffer is full.
    pub(super) fn poll_write(
        &self,
        cx: &mut Context<'_>,
        chunks: &mut VecDeque<Bytes>,
    ) -> Poll<Result<MustNotify, WriteRefused>> {
        let bytes_max = pipe_bytes_max(self.kind.lane());
        let mut state = self.state();
        let outbound = &mut state.outbound;

        if outbound.is_stopped {
            return Poll::Ready(Err(WriteRefused::Stopped));
        }
        if outbound.end.is_some() {
            return Poll::Ready(Err(WriteRefused::Finished));
        }
        if outbound.bytes >= bytes_max {
            outbound.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        while let Some(mut chunk) = chunks.pop_front() {
            let free_bytes = bytes_max - outbound.bytes;
            if chunk.len() > free_bytes {
                let piece = chunk.split_to(free_bytes);
                chunks.push_front(chunk);
                chunk = piece;
            }
            if chunk.is_empty() {
                break;
            }
            outbound.bytes += chunk.len();
            outbound.bytes_new += chunk.len();
            outbound.chunks.push_back(chunk);
        }

        Poll::Ready(Ok(state.mark_notified()))
    }

    /// Finishes the sending half. Returns `None` if it has already ended.
    pub(super) fn finish(&self) -> Option<MustNotify> {
        self.end(OutboundEnd::Finished)
    }

    /// Resets the sending half, which discards unsent data. Returns `None` if it has already ended.
    pub(super) fn reset(&self, code: u32) -> Option<MustNotify> {
        self.end(OutboundEnd::Reset(code))
    }

    fn end(&self, end: OutboundEnd) -> Option<MustNotify> {
        let mut state = self.state();
        if state.outbound.end.is_some() {
            return None;
        }
        state.outbound.end = Some(end);
        state.outbound.is_end_new = true;
        wake(&mut state.outbound.writer);
        Some(state.mark_notified())
    }

    /// Passes received chunks to `sink` in order, or returns `Pending` if there are none. On success, returns
    /// the number of bytes read. The caller must return that much flow-control credit to the lane.
    pub(super) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        mut sink: impl FnMut(Bytes),
    ) -> Poll<(Result<usize, InboundEnd>, MustNotify)> {
        let mut state = self.state();
        let inbound = &mut state.inbound;

        let mut bytes = 0;
        for _ in 0..READ_CHUNKS_MAX {
            let Some(chunk) = inbound.pop() else { break };
            bytes += chunk.len();
            sink(chunk);
        }
        if bytes > 0 {
            // Cannot overflow, because it is bounded by the stream's window.
            inbound.read_new += bytes as u32;
            let is_due =
                inbound.read_new >= stream_window(self.kind.lane()) / GRANT_DIVISOR && inbound.end.is_none();
            return Poll::Ready((Ok(bytes), is_due && state.mark_notified()));
        }

        if let Some(end) = inbound.end {
            return Poll::Ready((Err(end), false));
        }
        inbound.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Stops reading. Returns the number of discarded unread bytes, which must be credited to the lane.
    pub(super) fn stop(&self, code: u32) -> (usize, MustNotify) {
        let mut state = self.state();
        let inbound = &mut state.inbound;
        if inbound.is_stopped {
            return (0, false);
        }
        inbound.is_stopped = true;
        let unread = inbound.clear();
        if inbound.end.is_some() {
            return (unread, false);
        }
        inbound.stop = Some(code);
        (unread, state.mark_notified())
    }

    /// Returns and clears the changes that the driver has not seen yet.
    pub(super) fn take_changes(&self) -> Changes {
        let mut state = self.state();
        state.is_notified = false;
        let State { outbound, inbound, .. } = &mut *state;

        let has_new_end = outbound.end.is_some() && std::mem::take(&mut outbound.is_end_new);
        let end = if has_new_end { outbound.end } else { None };
        let reset = match end {
            Some(OutboundEnd::Reset(code)) => Some(code),
            _ if outbound.is_unaccepted => None,
            Some(OutboundEnd::Finished) | None => outbound.deferred_reset.take(),
        };
        if reset.is_some() {
            outbound.clear();
        }

        Changes {
            written: std::mem::take(&mut outbound.bytes_new),
            is_finished: end == Some(OutboundEnd::Finished),
            reset,
            stop: inbound.stop.take(),
            read: std::mem::take(&mut inbound.read_new),
        }
    }

    /// Passes the next `bytes` written bytes to `sink`. The driver requests only bytes that it knows are
    /// buffered.
    pub(super) fn take_written(&self, mut bytes: usize, mut sink: impl FnMut(Bytes)) {
        let mut state = self.state();
        let outbound = &mut state.outbound;
        while bytes > 0
            && let Some(front) = outbound.chunks.front_mut()
        {
            let piece = front.split_to(front.len().min(bytes));
            if front.is_empty() {
                outbound.chunks.pop_front();
            }
            bytes -= piece.len();
            outbound.bytes -= piece.len();
            sink(piece);
        }
        // Wake the writer only when half of the buffer is free, so that it can write several chunks at once.
        if outbound.bytes <= pipe_bytes_max(self.kind.lane()) / 2 {
            wake(&mut outbound.writer);
        }
    }

    /// Buffers received data. If the application has stopped reading, the data is discarded instead. Returns
    /// the number of discarded bytes, for which the caller must return flow-control credit to the lane.
    pub(super) fn push(&self, bytes: Bytes) -> usize {
        let mut state = self.state();
        let inbound = &mut state.inbound;
        if inbound.is_stopped {
            return bytes.len();
        }
        inbound.push(bytes);
        wake(&mut inbound.reader);
        0
    }

    /// Records that the peer has finished or reset the stream.
    pub(super) fn end_inbound(&self, end: InboundEnd) {
        let mut state = self.state();
        let inbound = &mut state.inbound;
        inbound.end = Some(end);
        wake(&mut inbound.reader);
    }

    /// Records that the peer has stopped reading, and discards unsent data. Returns `true` if the caller
    /// should reset the stream now. Returns `false` if the reset is deferred until the stream has been
    /// accepted.
    pub(super) fn stopped(&self, code: u32) -> bool {
        let mut state = self.state();
        let outbound = &mut state.outbound;
        outbound.is_stopped = true;
        outbound.clear();
        wake(&mut outbound.writer);
        if outbound.is_unaccepted {
            outbound.deferred_reset = Some(code);
        }
        !outbound.is_unaccepted
    }

    /// Wakes the waiting reader and writer after the link is lost.
    pub(super) fn wake_all(&self) {
        let mut state = self.state();
        wake(&mut state.outbound.writer);
        wake(&mut state.inbound.reader);
    }
}

impl State {
    fn mark_notified(&mut self) -> MustNotify {
        !std::mem::replace(&mut self.is_notified, true)
    }
}

impl Outbound {
    fn clear(&mut self) {
        self.chunks.clear();
        self.bytes = 0;
        self.bytes_new = 0;
    }
}

impl Inbound {
    fn push(&mut self, bytes: Bytes) {
        if bytes.len() < SHARE_BYTES_MIN {
            self.tail.extend_from_slice(&bytes);
            return;
        }
        if !self.tail.is_empty() {
            self.chunks.push_back(self.tail.split().freeze());
        }
        self.chunks.push_back(bytes);
    }

    fn pop(&mut self) -> Option<Bytes> {
        let tail = &mut self.tail;
        self.chunks.pop_front().or_else(|| (!tail.is_empty()).then(|| tail.split().freeze()))
    }

    /// Discards all buffered data and returns its length in bytes.
    fn clear(&mut self) -> usize {
        let bytes = self.chunks.iter().map(Bytes::len).sum::<usize>() + self.tail.len();
        self.chunks.clear();
        self.tail.clear();
        bytes
    }
}

fn wake(waiting: &mut Option<Waker>) {
    if let Some(waker) = waiting.take() {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::Lane;

    use super::*;

    #[test]
    fn stop_is_answered_only_after_the_stream_is_accepted() {
        let pipe = Pipe::arrived(1, Lane::Request.into());
        assert!(!pipe.stopped(7), "the stream has not been accepted yet");
        assert_eq!(pipe.take_changes(), Changes::default());
        assert!(pipe.mark_accepted(), "the driver must be notified");
        assert_eq!(pipe.take_changes(), Changes { reset: Some(7), ..Changes::default() });
        assert_eq!(pipe.take_changes(), Changes::default());
        assert!(Pipe::new(Lane::Request.into()).stopped(7));
    }
}
