//! The buffers of one stream, shared by the application and the driver: data written but not yet sent, and
//! data received but not yet read.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use phalanx_base::Lane;

use super::windows::{GRANT_PART, pipe_bytes_max, stream_window};

/// The size below which received chunks are copied, so that a short chunk does not keep a large receive
/// buffer alive.
const SHARE_BYTES_MIN: usize = 4096;
/// The maximum number of chunks returned by one read.
const READ_PIECES_MAX: usize = 16;

/// The buffers and state of both directions of a multiplexed stream.
#[derive(Debug)]
pub(crate) struct Pipe {
    pub(super) lane: Lane,
    /// The stream ID, assigned by the driver.
    pub(super) id: OnceLock<u64>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the driver has already been notified of changes to this stream.
    is_noted: bool,
    outward: Outward,
    inward: Inward,
}

#[derive(Debug, Default)]
struct Outward {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// The number of buffered bytes that the driver does not know about yet.
    bytes_new: usize,
    end: Option<OutwardEnd>,
    is_end_new: bool,
    is_stopped: bool,
    /// Whether the peer opened the stream and the application has not accepted it yet. The reset that answers
    /// a stop frame is deferred until then.
    is_untaken: bool,
    /// The code of the deferred reset, until the driver sends it.
    unanswered: Option<u32>,
    writer: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutwardEnd {
    Finished,
    Reset(u32),
}

#[derive(Debug, Default)]
struct Inward {
    chunks: VecDeque<Bytes>,
    /// The coalesced short chunks that arrived after those in `chunks`.
    tail: BytesMut,
    end: Option<InwardEnd>,
    /// Whether the application has stopped reading. `stop` holds the code for the peer until the driver takes
    /// it.
    is_unwanted: bool,
    stop: Option<u32>,
    /// The number of bytes read that the driver does not know about yet.
    read_new: u32,
    reader: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InwardEnd {
    Finished,
    Reset,
}

/// The application's changes to a stream since the driver last checked.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct News {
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
pub(super) type MustNote = bool;

impl Pipe {
    /// Creates the pipe for a stream that this end opens.
    pub(super) fn new(lane: Lane) -> Self {
        Self { lane, id: OnceLock::new(), state: Mutex::default() }
    }

    /// Creates the pipe for a stream that the peer has opened. The stream counts against the peer's limit at
    /// least until the application accepts it.
    pub(super) fn arrived(id: u64, lane: Lane) -> Self {
        let outward = Outward { is_untaken: true, ..Outward::default() };
        Self { lane, id: id.into(), state: Mutex::new(State { outward, ..State::default() }) }
    }

    /// Records that the application has accepted the stream.
    pub(super) fn take(&self) -> MustNote {
        let mut state = self.state();
        state.outward.is_untaken = false;
        state.outward.unanswered.is_some() && state.note()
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
    ) -> Poll<Result<MustNote, WriteRefused>> {
        let bytes_max = pipe_bytes_max(self.lane);
        let mut state = self.state();
        let outward = &mut state.outward;
        if outward.is_stopped {
            return Poll::Ready(Err(WriteRefused::Stopped));
        }
        if outward.end.is_some() {
            return Poll::Ready(Err(WriteRefused::Finished));
        }
        if outward.bytes >= bytes_max {
            outward.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        while let Some(mut chunk) = chunks.pop_front() {
            let room = bytes_max - outward.bytes;
            if chunk.len() > room {
                let piece = chunk.split_to(room);
                chunks.push_front(chunk);
                chunk = piece;
            }
            if chunk.is_empty() {
                break;
            }
            outward.bytes += chunk.len();
            outward.bytes_new += chunk.len();
            outward.chunks.push_back(chunk);
        }
        Poll::Ready(Ok(state.note()))
    }

    /// Finishes the sending half. Returns `None` if it has already ended.
    pub(super) fn finish(&self) -> Option<MustNote> {
        self.end(OutwardEnd::Finished)
    }

    /// Resets the sending half, which discards unsent data. Returns `None` if it has already ended.
    pub(super) fn reset(&self, code: u32) -> Option<MustNote> {
        self.end(OutwardEnd::Reset(code))
    }

    fn end(&self, end: OutwardEnd) -> Option<MustNote> {
        let mut state = self.state();
        if state.outward.end.is_some() {
            return None;
        }
        (state.outward.end, state.outward.is_end_new) = (Some(end), true);
        wake(&mut state.outward.writer);
        Some(state.note())
    }

    /// Passes received chunks to `sink` in order, or returns `Pending` if there are none. On success, returns
    /// the number of bytes read, which must be credited to the lane.
    pub(super) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        mut take: impl FnMut(Bytes),
    ) -> Poll<(Result<usize, InwardEnd>, MustNote)> {
        let mut state = self.state();
        let inward = &mut state.inward;
        let mut bytes = 0;
        for _ in 0..READ_PIECES_MAX {
            let Some(chunk) = inward.pop() else { break };
            bytes += chunk.len();
            take(chunk);
        }
        if bytes > 0 {
            // Cannot overflow, because it is bounded by the stream's window.
            inward.read_new += bytes as u32;
            let is_due = inward.read_new >= stream_window(self.lane) / GRANT_PART && inward.end.is_none();
            return Poll::Ready((Ok(bytes), is_due && state.note()));
        }
        if let Some(end) = inward.end {
            return Poll::Ready((Err(end), false));
        }
        inward.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Stops reading. Returns the number of discarded unread bytes, which must be credited to the lane.
    pub(super) fn stop(&self, code: u32) -> (usize, MustNote) {
        let mut state = self.state();
        let inward = &mut state.inward;
        if inward.is_unwanted {
            return (0, false);
        }
        inward.is_unwanted = true;
        let unread = inward.clear();
        if inward.end.is_some() {
            return (unread, false);
        }
        inward.stop = Some(code);
        (unread, state.note())
    }

    /// Returns and clears the changes that the driver has not seen yet.
    pub(super) fn take_news(&self) -> News {
        let mut state = self.state();
        state.is_noted = false;
        let State { outward, inward, .. } = &mut *state;
        let end = outward.end.filter(|_| std::mem::take(&mut outward.is_end_new));
        let reset = match end {
            Some(OutwardEnd::Reset(code)) => Some(code),
            Some(OutwardEnd::Finished) | None => outward.unanswered.take_if(|_| !outward.is_untaken),
        };
        if reset.is_some() {
            outward.clear();
        }
        News {
            written: std::mem::take(&mut outward.bytes_new),
            is_finished: end == Some(OutwardEnd::Finished),
            reset,
            stop: inward.stop.take(),
            read: std::mem::take(&mut inward.read_new),
        }
    }

    /// Passes the next `bytes` written bytes to `sink`. The driver requests only bytes that it knows are
    /// buffered.
    pub(super) fn take_written(&self, mut bytes: usize, mut take: impl FnMut(Bytes)) {
        let mut state = self.state();
        let outward = &mut state.outward;
        while let Some(front) = outward.chunks.front_mut().filter(|_| bytes > 0) {
            let piece = front.split_to(front.len().min(bytes));
            if front.is_empty() {
                outward.chunks.pop_front();
            }
            bytes -= piece.len();
            outward.bytes -= piece.len();
            take(piece);
        }
        // Wake the writer only when half of the buffer is free, so that it can write several chunks at once.
        if outward.bytes <= pipe_bytes_max(self.lane) / 2 {
            wake(&mut outward.writer);
        }
    }

    /// Buffers received data. Returns the number of bytes discarded because the application has stopped
    /// reading, which must be credited to the lane.
    pub(super) fn push(&self, bytes: Bytes) -> usize {
        let mut state = self.state();
        let inward = &mut state.inward;
        if inward.is_unwanted {
            return bytes.len();
        }
        inward.push(bytes);
        wake(&mut inward.reader);
        0
    }

    /// Records that the peer has finished or reset the stream.
    pub(super) fn end_inward(&self, end: InwardEnd) {
        let mut state = self.state();
        let inward = &mut state.inward;
        inward.end = Some(end);
        wake(&mut inward.reader);
    }

    /// Records that the peer has stopped reading, and discards unsent data. Returns whether to answer with a
    /// reset now rather than when the stream is accepted.
    pub(super) fn stopped(&self, code: u32) -> bool {
        let mut state = self.state();
        let outward = &mut state.outward;
        outward.is_stopped = true;
        outward.clear();
        wake(&mut outward.writer);
        if outward.is_untaken {
            outward.unanswered = Some(code);
        }
        !outward.is_untaken
    }

    /// Wakes the waiting reader and writer after the link is lost.
    pub(super) fn wake_all(&self) {
        let mut state = self.state();
        wake(&mut state.outward.writer);
        wake(&mut state.inward.reader);
    }
}

impl State {
    fn note(&mut self) -> MustNote {
        !std::mem::replace(&mut self.is_noted, true)
    }
}

impl Outward {
    fn clear(&mut self) {
        self.chunks.clear();
        (self.bytes, self.bytes_new) = (0, 0);
    }
}

impl Inward {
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
    use super::*;

    #[test]
    fn that_nobody_reads_is_answered_once_somebody_has_the_stream() {
        let pipe = Pipe::arrived(1, Lane::Request);
        assert!(!pipe.stopped(7), "the stream has not been accepted yet");
        assert_eq!(pipe.take_news(), News::default());
        assert!(pipe.take(), "the driver must be notified");
        assert_eq!(pipe.take_news(), News { reset: Some(7), ..News::default() });
        assert_eq!(pipe.take_news(), News::default());
        assert!(Pipe::new(Lane::Request).stopped(7));
    }
}
