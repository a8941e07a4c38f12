//! The streams of an in-memory link. Written data waits in a bounded pipe until the other end reads it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::{Handle, lock};
use crate::link_error::StreamError;

/// The maximum number of unread bytes that a stream buffers.
const STREAM_BYTES_MAX: usize = 256 * 1024;

/// One direction of a stream.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    state: Mutex<PipeState>,
    readable: Notify,
    writable: Notify,
}

#[derive(Debug, Default)]
struct PipeState {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    end: Option<PipeEnd>,
    /// Whether the receiver has stopped reading.
    stopped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PipeEnd {
    Finished,
    Reset,
}

/// The sending half of a stream.
#[derive(Debug)]
pub(in crate::link) struct MemorySend {
    pipe: Arc<Pipe>,
    handle: Arc<Handle>,
    _credit: Option<Arc<OwnedSemaphorePermit>>,
}

impl MemorySend {
    pub(super) fn new(
        pipe: Arc<Pipe>,
        handle: &Arc<Handle>,
        credit: Option<Arc<OwnedSemaphorePermit>>,
    ) -> Self {
        Self { pipe, handle: handle.clone(), _credit: credit }
    }

    /// Moves as much of `chunks` into the pipe as fits. Waits while the pipe is full.
    pub(in crate::link) async fn write(&mut self, chunks: &mut VecDeque<Bytes>) -> Result<(), StreamError> {
        loop {
            if let Some(lost) = self.handle.lost() {
                return Err(StreamError::Link(lost));
            }
            if self.try_write(chunks)? {
                return Ok(());
            }
            self.handle.unless_lost(self.pipe.writable.notified()).await.map_err(StreamError::Link)?;
        }
    }

    fn try_write(&self, chunks: &mut VecDeque<Bytes>) -> Result<bool, StreamError> {
        let mut state = lock(&self.pipe.state);
        if state.stopped {
            return Err(StreamError::Stopped);
        }
        if state.end.is_some() {
            return Err(StreamError::Finished);
        }
        if state.bytes >= STREAM_BYTES_MAX {
            return Ok(false);
        }

        while let Some(mut chunk) = chunks.pop_front() {
            let free_bytes = STREAM_BYTES_MAX - state.bytes;
            if chunk.len() > free_bytes {
                let piece = chunk.split_to(free_bytes);
                chunks.push_front(chunk);
                chunk = piece;
            }
            if chunk.is_empty() {
                break;
            }
            state.bytes += chunk.len();
            state.chunks.push_back(chunk);
        }

        drop(state);
        self.pipe.readable.notify_one();
        Ok(true)
    }

    pub(in crate::link) fn finish(&mut self) -> Result<(), StreamError> {
        self.end(PipeEnd::Finished)
    }

    pub(in crate::link) fn reset(&mut self) {
        // Fails only if the stream has already ended.
        let _ = self.end(PipeEnd::Reset);
    }

    fn end(&mut self, end: PipeEnd) -> Result<(), StreamError> {
        let mut state = lock(&self.pipe.state);
        if state.end.is_some() {
            return Err(StreamError::Finished);
        }
        state.end = Some(end);
        if end == PipeEnd::Reset {
            state.chunks.clear();
            state.bytes = 0;
        }
        drop(state);
        self.pipe.readable.notify_one();
        Ok(())
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub(in crate::link) struct MemoryRecv {
    pipe: Arc<Pipe>,
    handle: Arc<Handle>,
    _credit: Option<Arc<OwnedSemaphorePermit>>,
}

impl MemoryRecv {
    pub(super) fn new(
        pipe: Arc<Pipe>,
        handle: &Arc<Handle>,
        credit: Option<Arc<OwnedSemaphorePermit>>,
    ) -> Self {
        Self { pipe, handle: handle.clone(), _credit: credit }
    }

    /// Returns the next chunk, or `None` at the end of the stream. Data that arrived before the link was lost
    /// can still be read.
    pub(in crate::link) async fn read(&mut self) -> Result<Option<Bytes>, StreamError> {
        loop {
            if let Some(outcome) = self.try_read() {
                return outcome;
            }
            self.handle.unless_lost(self.pipe.readable.notified()).await.map_err(StreamError::Link)?;
        }
    }

    fn try_read(&self) -> Option<Result<Option<Bytes>, StreamError>> {
        let mut state = lock(&self.pipe.state);
        if state.stopped {
            return Some(Err(StreamError::Finished));
        }
        if let Some(chunk) = state.chunks.pop_front() {
            state.bytes -= chunk.len();
            drop(state);
            self.pipe.writable.notify_one();
            return Some(Ok(Some(chunk)));
        }
        match state.end {
            Some(PipeEnd::Finished) => Some(Ok(None)),
            Some(PipeEnd::Reset) => Some(Err(StreamError::Reset)),
            None => None,
        }
    }

    pub(in crate::link) fn stop(&mut self) {
        let mut state = lock(&self.pipe.state);
        state.stopped = true;
        state.chunks.clear();
        state.bytes = 0;
        drop(state);
        self.pipe.writable.notify_one();
    }
}

impl Drop for MemoryRecv {
    fn drop(&mut self) {
        self.stop();
    }
}
