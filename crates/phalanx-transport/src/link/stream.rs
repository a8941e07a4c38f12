//! The sending and receiving halves of a link's framed streams, which behave the same on every transport.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quinn::{ReadError, RecvStream, WriteError};

use super::memory::{MemoryRecv, MemorySend};
use crate::bulk::ParentLink;
use crate::frame::{Frame, FrameCaps, FrameDecoder, encode_frames};
use crate::link_error::StreamError;
use crate::mux::carrier::{MuxRecv, MuxSend};
use crate::quic::carrier::QuicCarrier;
use crate::quic::outgoing::Outgoing;
use crate::tcp::TcpCarrier;
use crate::traffic::{ABORTED, FRAME_REFUSED};

/// The maximum number of chunks read from a stream at once. On QUIC, each chunk holds at most one packet of
/// data.
const READ_CHUNKS: usize = 16;

pub(super) enum SendHalf {
    Quic(Arc<Outgoing>, Arc<QuicCarrier>),
    /// A stream on the link's bulk connection.
    Bulk(MuxSend, Arc<dyn ParentLink>),
    Tcp {
        send: MuxSend,
        _link: Arc<TcpCarrier>,
    },
    Memory(MemorySend),
}

impl SendHalf {
    /// Writes some data from the front of `chunks` and removes it. Cancellation safe.
    async fn write(&mut self, chunks: &mut VecDeque<Bytes>) -> Result<(), StreamError> {
        match self {
            Self::Quic(send, carrier) => {
                poll_fn(|cx| send.poll_write(cx, chunks)).await.map_err(|error| match error {
                    WriteError::Stopped(_) => StreamError::Stopped,
                    WriteError::ConnectionLost(error) => StreamError::Link(carrier.lost(&error)),
                    WriteError::ClosedStream | WriteError::ZeroRttRejected => StreamError::Finished,
                })
            }
            Self::Bulk(send, link) => send.write(chunks).await.map_err(|error| link.bulk_error(error)),
            Self::Tcp { send, .. } => send.write(chunks).await,
            Self::Memory(send) => send.write(chunks).await,
        }
    }

    fn finish(&mut self) -> Result<(), StreamError> {
        match self {
            Self::Quic(send, _) => {
                if send.finish() {
                    Ok(())
                } else {
                    Err(StreamError::Finished)
                }
            }
            Self::Bulk(send, _) | Self::Tcp { send, .. } => send.finish(),
            Self::Memory(send) => send.finish(),
        }
    }

    fn reset(&mut self) {
        match self {
            Self::Quic(send, _) => send.reset(ABORTED),
            Self::Bulk(send, _) | Self::Tcp { send, .. } => send.reset(),
            Self::Memory(send) => send.reset(),
        }
    }
}

/// The sending half of a stream.
///
/// Dropping the sender finishes the stream. If a cancelled send left data unsent, the stream is reset
/// instead.
pub struct FrameSender {
    half: SendHalf,
    scratch: BytesMut,
    /// The data that a cancelled send left unsent, at most the frames of one call.
    unsent: VecDeque<Bytes>,
    failed: Option<StreamError>,
}

impl FrameSender {
    pub(super) fn new(half: SendHalf) -> Self {
        Self { half, scratch: BytesMut::new(), unsent: VecDeque::new(), failed: None }
    }

    /// Sends a frame. Returns once the transport has accepted it, which does not mean that the peer has
    /// received it. Waits while the peer is not reading.
    ///
    /// A cancelled call may or may not have sent its frame, but never corrupts or duplicates one. The rest of
    /// a partly sent frame is sent before the next frame.
    ///
    /// # Errors
    /// Returns [`StreamError::Frame`] without sending anything if the body exceeds
    /// [`FRAME_BYTES_MAX`](crate::FRAME_BYTES_MAX). Any other error ends the stream, and every later call
    /// returns the same error.
    pub async fn send(&mut self, kind: u8, body: impl Into<Bytes>) -> Result<(), StreamError> {
        self.send_each(std::iter::once((kind, &body.into()))).await
    }

    /// Like [`send`](Self::send), but sends several frames with as few writes as possible.
    ///
    /// # Errors
    /// See [`send`](Self::send). If any frame is too long, none is sent.
    pub async fn send_all(&mut self, frames: &[Frame]) -> Result<(), StreamError> {
        self.send_each(frames.iter().map(|frame| (frame.kind, &frame.body))).await
    }

    /// Like [`send_all`](Self::send_all), but takes an iterator of kinds and bodies.
    ///
    /// # Errors
    /// See [`send_all`](Self::send_all).
    pub async fn send_each<'a>(
        &mut self,
        frames: impl Iterator<Item = (u8, &'a Bytes)> + Clone,
    ) -> Result<(), StreamError> {
        self.flush().await?;
        encode_frames(frames, &mut self.scratch, &mut self.unsent)?;
        self.flush().await
    }

    /// Ends the stream gracefully. Frames that were already sent are still delivered.
    ///
    /// # Errors
    /// Returns [`StreamError::Finished`] if the stream has already ended, or if a cancelled send left part of
    /// a frame unsent. In the latter case the stream is reset.
    pub fn finish(&mut self) -> Result<(), StreamError> {
        if self.unsent.is_empty() {
            return self.half.finish();
        }
        self.reset();
        Err(StreamError::Finished)
    }

    /// Aborts the stream. Frames that have not arrived yet may be lost.
    pub fn reset(&mut self) {
        self.unsent.clear();
        self.half.reset();
    }

    async fn flush(&mut self) -> Result<(), StreamError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        while !self.unsent.is_empty() {
            if let Err(error) = self.half.write(&mut self.unsent).await {
                self.unsent.clear();
                self.failed = Some(error.clone());
                return Err(error);
            }
        }
        Ok(())
    }
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        // Fails only if the stream has already ended.
        let _ = self.finish();
    }
}

impl fmt::Debug for FrameSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameSender").field("unsent_chunks", &self.unsent.len()).finish_non_exhaustive()
    }
}

pub(super) enum RecvHalf {
    Quic(RecvStream, Arc<QuicCarrier>),
    /// A stream on the link's bulk connection.
    Bulk(MuxRecv, Arc<dyn ParentLink>),
    Tcp {
        recv: MuxRecv,
        _link: Arc<TcpCarrier>,
    },
    Memory(MemoryRecv),
}

impl RecvHalf {
    /// Waits for data and pushes it into `decoder`. Returns `false` at the clean end of the stream.
    /// Cancellation safe.
    async fn read(&mut self, decoder: &mut FrameDecoder) -> Result<bool, StreamError> {
        match self {
            Self::Quic(recv, carrier) => {
                let mut chunks = [const { Bytes::new() }; READ_CHUNKS];
                let count = recv.read_chunks(&mut chunks).await.map_err(|error| match error {
                    ReadError::Reset(_) => StreamError::Reset,
                    ReadError::ConnectionLost(error) => StreamError::Link(carrier.lost(&error)),
                    ReadError::ClosedStream | ReadError::IllegalOrderedRead | ReadError::ZeroRttRejected => {
                        StreamError::Finished
                    }
                })?;

                let Some(count) = count else { return Ok(false) };
                for chunk in chunks.into_iter().take(count) {
                    decoder.push(chunk);
                }
                Ok(true)
            }
            Self::Bulk(recv, link) => {
                recv.read(|chunk| decoder.push(chunk)).await.map_err(|error| link.bulk_error(error))
            }
            Self::Tcp { recv, .. } => recv.read(|chunk| decoder.push(chunk)).await,
            Self::Memory(recv) => match recv.read().await? {
                Some(chunk) => {
                    decoder.push(chunk);
                    Ok(true)
                }
                None => Ok(false),
            },
        }
    }

    fn stop(&mut self, code: u32) {
        match self {
            // Fails only if the stream has already ended.
            Self::Quic(recv, _) => drop(recv.stop(code.into())),
            Self::Bulk(recv, _) | Self::Tcp { recv, .. } => recv.stop(code),
            Self::Memory(recv) => recv.stop(),
        }
    }
}

/// The receiving half of a stream.
///
/// Dropping the receiver before the stream has ended asks the peer to stop sending.
pub struct FrameReceiver {
    half: RecvHalf,
    decoder: FrameDecoder,
    ended: Option<Result<(), StreamError>>,
}

impl FrameReceiver {
    pub(super) fn new(half: RecvHalf) -> Self {
        Self { half, decoder: FrameDecoder::new(), ended: None }
    }

    /// Returns the next frame, or `None` once the stream has ended cleanly.
    ///
    /// Cancellation safe: a partly read frame is kept for the next call.
    ///
    /// # Errors
    /// A [`StreamError`] ends the stream, and every later call returns the same error. [`StreamError::Frame`]
    /// means that the peer violated the protocol. The caller decides whether to close the link.
    pub async fn next(&mut self, caps: &FrameCaps) -> Result<Option<Frame>, StreamError> {
        loop {
            if let Some(ended) = &self.ended {
                return ended.clone().map(|()| None);
            }

            match self.decoder.next_frame(caps) {
                Ok(Some(frame)) => return Ok(Some(frame)),
                Ok(None) => {}
                Err(refused) => {
                    self.half.stop(FRAME_REFUSED);
                    self.ended = Some(Err(refused.into()));
                    continue;
                }
            }

            match self.half.read(&mut self.decoder).await {
                Ok(true) => {}
                Ok(false) if self.decoder.is_between_frames() => self.ended = Some(Ok(())),
                Ok(false) => self.ended = Some(Err(StreamError::Truncated)),
                Err(error) => self.ended = Some(Err(error)),
            }
        }
    }

    /// Returns the next frame if it is already fully buffered. `None` does not mean that the stream has ended
    /// or failed. Call [`next`](Self::next) to find out.
    pub fn ready(&mut self, caps: &FrameCaps) -> Option<Frame> {
        match &self.ended {
            // A rejected frame stays rejected, so `next` will report the error.
            None => self.decoder.next_frame(caps).ok().flatten(),
            Some(_) => None,
        }
    }

    /// Stops reading the stream and asks the peer to stop sending.
    pub fn stop(&mut self) {
        if self.ended.is_none() {
            self.half.stop(ABORTED);
            self.ended = Some(Err(StreamError::Finished));
        }
    }
}

impl fmt::Debug for FrameReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameReceiver").field("ended", &self.ended).finish_non_exhaustive()
    }
}
