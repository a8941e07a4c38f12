//! The receiving end of a transfer from a task: ordered chunks, followed by a verified end or an error.
//!
//! Nothing is buffered here. Unread data stays on the stream, whose flow control slows the task.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::activity::Active;
use crate::carrier::{CarrierLost, Stream};
use crate::outcome::Reason;
use crate::transfer::TransferError;
use crate::wire::{Frame, Kind, Receipt, TransferEnd, TransferId, TransferReply};

/// A [`Stream`](futures_util::Stream) of bytes fetched from a task. Dropping it early also aborts the transfer for
/// the task.
pub struct Fetch {
    id: TransferId,
    /// The read of the next item, or `None` once the transfer has ended.
    reading: Option<BoxFuture<'static, Step>>,
    receipt: Option<Receipt>,
}

phalanx_base::opaque_debug!(Fetch);

/// The result of one read.
enum Step {
    Chunk(Bytes, Box<Reader>),
    End(Result<Receipt, TransferError>),
}

impl Fetch {
    pub(super) fn new(id: TransferId, stream: Stream, first: Option<Frame>, active: Option<Active>) -> Self {
        let reader = Box::new(Reader { stream, hasher: blake3::Hasher::new(), first, _active: active });
        Self { id, reading: Some(Box::pin(reader.read())), receipt: None }
    }

    /// Returns the transfer's ID, which is unique for this control node and task.
    #[must_use]
    pub fn id(&self) -> TransferId {
        self.id
    }

    /// Returns the next chunk, or `None` after the last one once the length and hash are verified.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns a [`TransferError`] once if the transfer fails. The chunks received so far are then
    /// incomplete.
    pub async fn next(&mut self) -> Option<Result<Bytes, TransferError>> {
        poll_fn(|cx| self.poll_chunk(cx)).await
    }

    /// Returns the length and hash of the complete transfer, once [`Fetch::next`] has returned `None`.
    #[must_use]
    pub fn receipt(&self) -> Option<&Receipt> {
        self.receipt.as_ref()
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, TransferError>>> {
        let Some(reading) = &mut self.reading else { return Poll::Ready(None) };
        let step = ready!(reading.as_mut().poll(cx));
        self.reading = None;

        Poll::Ready(match step {
            Step::Chunk(chunk, reader) => {
                self.reading = Some(Box::pin(reader.read()));
                Some(Ok(chunk))
            }
            Step::End(Ok(receipt)) => {
                self.receipt = Some(receipt);
                None
            }
            Step::End(Err(error)) => Some(Err(error)),
        })
    }
}

impl futures_util::Stream for Fetch {
    type Item = Result<Bytes, TransferError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_chunk(cx)
    }
}

struct Reader {
    stream: Stream,
    hasher: blake3::Hasher,
    /// The first frame, which was read while opening the transfer and has not been returned yet.
    first: Option<Frame>,
    _active: Option<Active>,
}

impl Reader {
    async fn read(mut self: Box<Self>) -> Step {
        let received = match self.first.take() {
            Some(first) => Ok(Some(first)),
            None => self.stream.source.next().await,
        };

        let end = match received {
            Ok(Some(frame)) if frame.kind == Kind::Chunk as u8 => {
                self.hasher.update(&frame.body);
                return Step::Chunk(frame.body, self);
            }
            Ok(Some(frame)) => self.handle_final_frame(&frame).await,
            Ok(None) | Err(CarrierLost) => Err(TransferError::LinkLost),
        };

        // Close the stream even without a reply, so that a relaying node does not wait for one.
        self.stream.sink.finish();
        Step::End(end)
    }

    /// Handles the worker's final frame: either the end of the transfer, which gets a reply, or the reason why it failed.
    async fn handle_final_frame(&mut self, frame: &Frame) -> Result<Receipt, TransferError> {
        let Ok(TransferEnd { bytes, blake3 }) = TransferEnd::from_frame(frame) else {
            return Err(failure(frame));
        };

        let receipt = Receipt { bytes: self.hasher.count(), blake3: *self.hasher.finalize().as_bytes() };
        let is_complete = bytes == receipt.bytes && blake3 == receipt.blake3;
        let reply =
            if is_complete { TransferReply::Received(receipt.clone()) } else { TransferReply::Corrupt };

        // A disconnected worker needs no reply.
        let _ = self.stream.sink.send(&[reply.to_frame()]).await;
        if is_complete { Ok(receipt) } else { Err(TransferError::Corrupt) }
    }
}

fn failure(frame: &Frame) -> TransferError {
    match TransferReply::from_frame(frame) {
        Ok(TransferReply::Refused(reason)) => TransferError::Refused(reason),
        Ok(TransferReply::Abandoned) => TransferError::Abandoned,
        Ok(TransferReply::Corrupt) => TransferError::Corrupt,
        Ok(TransferReply::Failed(why)) => TransferError::Source(why),
        Ok(TransferReply::Received(_) | TransferReply::Begun) | Err(_) => {
            TransferError::Refused(Reason::Malformed)
        }
    }
}
