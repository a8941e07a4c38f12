//! The receiving end of a transfer from a task: ordered chunks, followed by a verified end or an error.
//!
//! Nothing is buffered here. Unread data stays on the stream, whose flow control slows the task.

use bytes::Bytes;

use crate::carrier::{CarrierLost, Stream};
use crate::outcome::Reason;
use crate::transfer::TransferError;
use crate::wire::{Frame, Kind, Receipt, TransferEnd, TransferId, TransferReply};

/// A stream of bytes fetched from a task. Dropping it early also aborts the transfer for the task.
pub struct Fetch {
    id: TransferId,
    stream: Stream,
    hasher: blake3::Hasher,
    /// The first frame, which was read while opening the transfer and has not been returned yet.
    first: Option<Frame>,
    /// Whether the transfer has ended, so that no more frames follow.
    is_finished: bool,
    /// The reply that has yet to be sent to the worker.
    pending_reply: Option<Frame>,
    error: Option<TransferError>,
    receipt: Option<Receipt>,
}

phalanx_base::opaque_debug!(Fetch);

impl Fetch {
    pub(super) fn new(id: TransferId, stream: Stream, first: Option<Frame>) -> Self {
        let hasher = blake3::Hasher::new();
        Self {
            id,
            stream,
            hasher,
            first,
            is_finished: false,
            pending_reply: None,
            error: None,
            receipt: None,
        }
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
        if !self.is_finished {
            let received = match self.first.take() {
                Some(first) => Ok(Some(first)),
                None => self.stream.source.next().await,
            };
            match received {
                Ok(Some(frame)) if frame.kind == Kind::Chunk as u8 => {
                    self.hasher.update(&frame.body);
                    return Some(Ok(frame.body));
                }
                Ok(Some(frame)) => self.handle_final_frame(&frame),
                Ok(None) | Err(CarrierLost) => self.end(TransferError::LinkLost),
            }
        }
        if let Some(reply) = &self.pending_reply {
            // A disconnected worker needs no reply. If the future is dropped here, the reply is sent again,
            // which is harmless because only one is read.
            let _ = self.stream.sink.send(std::slice::from_ref(reply)).await;
            self.pending_reply = None;
            self.stream.sink.finish();
        }
        self.error.take().map(Err)
    }

    /// Returns the length and hash of the complete transfer, once [`Fetch::next`] has returned `None`.
    #[must_use]
    pub fn receipt(&self) -> Option<&Receipt> {
        self.receipt.as_ref()
    }

    fn end(&mut self, error: TransferError) {
        (self.is_finished, self.error) = (true, Some(error));
        if self.pending_reply.is_none() {
            // Close the stream so that a relaying node does not wait for a reply.
            self.stream.sink.finish();
        }
    }

    /// Handles the worker's final frame: either the end of the transfer or the reason why it failed.
    fn handle_final_frame(&mut self, frame: &Frame) {
        let receipt = Receipt { bytes: self.hasher.count(), blake3: *self.hasher.finalize().as_bytes() };
        if let Ok(TransferEnd { bytes, blake3 }) = TransferEnd::from_frame(frame) {
            let is_complete = (bytes, blake3) == (receipt.bytes, receipt.blake3);
            if is_complete {
                self.pending_reply = Some(TransferReply::Received(receipt.clone()).to_frame());
                (self.is_finished, self.receipt) = (true, Some(receipt));
            } else {
                self.pending_reply = Some(TransferReply::Corrupt.to_frame());
                self.end(TransferError::Corrupt);
            }
            return;
        }
        self.end(match TransferReply::from_frame(frame) {
            Ok(TransferReply::Refused(reason)) => TransferError::Refused(reason),
            Ok(TransferReply::Abandoned) => TransferError::Abandoned,
            Ok(TransferReply::Corrupt) => TransferError::Corrupt,
            Ok(TransferReply::Failed(why)) => TransferError::Source(why),
            Ok(TransferReply::Received(_) | TransferReply::Begun) | Err(_) => {
                TransferError::Refused(Reason::Malformed)
            }
        });
    }
}
