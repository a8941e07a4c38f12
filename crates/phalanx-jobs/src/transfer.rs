//! The task's side of a transfer. An incoming transfer yields chunks in order, then a verified end or an
//! error. An outgoing transfer carries the caller's description of the requested data (the note), accepts
//! chunks, and reports the result.
//!
//! Chunks wait in a short bounded queue, so a slow end applies backpressure to the other end and affects
//! nothing else.

use async_channel::{Receiver, Sender};
use bytes::Bytes;

use crate::outcome::Reason;
use crate::outcome::truncate_reason;
use crate::wire::{CHUNK_BYTES_MAX, Receipt, TransferId};

/// The maximum number of chunks queued for a task or for the link. At 256 KiB each this is 2 MiB per
/// transfer, enough to keep the link busy while the task works.
pub(crate) const CHUNKS_WAITING_MAX: usize = 8;

/// The maximum number of transfers in each direction that can wait for one task to accept them.
pub(crate) const TRANSFERS_WAITING_MAX: usize = 16;

/// Why a transfer did not complete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// The link was lost during the transfer. Start the transfer again.
    #[error("the link was lost during the transfer: start it again")]
    LinkLost,
    /// The worker, or the control node that relays the transfer, refused it.
    #[error("the transfer was refused: {0}")]
    Refused(Reason),
    /// The other end dropped the transfer before it was complete.
    #[error("the other end abandoned the transfer before it was complete")]
    Abandoned,
    /// The length or hash of the received data differs from what the sender announced.
    #[error("the transfer is corrupt: the received length or hash differs from the sender's")]
    Corrupt,
    /// The sender failed to read the data, with this error message.
    #[error("the source of the transfer failed: {0}")]
    Source(String),
}

/// Allows `?` on a transfer in a handler whose error type is `String`.
impl From<TransferError> for String {
    fn from(error: TransferError) -> Self {
        error.to_string()
    }
}

/// An item that the driver queues for the task on an incoming transfer.
#[derive(Debug)]
pub(crate) enum IncomingItem {
    Chunk(Bytes),
    /// All data has arrived and the hash matches. On reading this item, the task sends a signal on the
    /// enclosed channel. Only then does the transfer's sender get its receipt.
    End(Receipt, Sender<()>),
    Failed(TransferError),
}

/// A stream of bytes that a caller sends into a task.
#[derive(Debug)]
pub struct Transfer {
    id: TransferId,
    items: Receiver<IncomingItem>,
    receipt: Option<Receipt>,
    is_finished: bool,
}

impl Transfer {
    pub(crate) fn new(id: TransferId) -> (Sender<IncomingItem>, Self) {
        let (sender, items) = async_channel::bounded(CHUNKS_WAITING_MAX);
        (sender, Self { id, items, receipt: None, is_finished: false })
    }

    /// Returns the transfer's ID, which is unique for its sender and this task.
    #[must_use]
    pub fn id(&self) -> TransferId {
        self.id
    }

    /// Returns the next chunk, or `None` after the last one once the length and hash are verified. Dropping
    /// the transfer before then also aborts it for the sender. Cancellation safe.
    ///
    /// # Errors
    ///
    /// Returns a [`TransferError`] once if the transfer fails. The chunks received so far are then
    /// incomplete.
    pub async fn next(&mut self) -> Option<Result<Bytes, TransferError>> {
        if self.is_finished {
            return None;
        }
        match self.items.recv().await {
            Ok(IncomingItem::Chunk(bytes)) => Some(Ok(bytes)),
            Ok(IncomingItem::End(receipt, seen)) => {
                self.is_finished = true;
                self.receipt = Some(receipt);
                // A send error means that the sender is gone and needs no confirmation.
                let _ = seen.try_send(());
                None
            }
            Ok(IncomingItem::Failed(error)) => {
                self.is_finished = true;
                Some(Err(error))
            }
            Err(_) => {
                self.is_finished = true;
                Some(Err(TransferError::LinkLost))
            }
        }
    }

    /// Returns the length and hash of the complete data, once [`Transfer::next`] has returned `None`.
    #[must_use]
    pub fn receipt(&self) -> Option<&Receipt> {
        self.receipt.as_ref()
    }
}

/// An item that a task queues for the driver on an outgoing transfer.
#[derive(Debug)]
pub(crate) enum OutgoingItem {
    Chunk(Bytes),
    End,
    Failed(String),
}

/// The driver's end of a transfer from a task.
#[derive(Debug)]
pub(crate) struct Outflow {
    pub(crate) items: Receiver<OutgoingItem>,
    pub(crate) ended: Sender<Result<Receipt, TransferError>>,
}

/// A stream of bytes from a task to the caller that requested it through a task handle. Dropping it before
/// [`OutgoingTransfer::finish`] abandons the transfer and notifies the reader.
#[derive(Debug)]
pub struct OutgoingTransfer {
    id: TransferId,
    note: Bytes,
    items: Sender<OutgoingItem>,
    ended: Receiver<Result<Receipt, TransferError>>,
    error: Option<TransferError>,
}

impl OutgoingTransfer {
    pub(crate) fn new(id: TransferId, note: Bytes) -> (Outflow, Self) {
        let (items, items_receiver) = async_channel::bounded(CHUNKS_WAITING_MAX);
        let (ended, ended_receiver) = async_channel::bounded(1);
        let outflow = Outflow { items: items_receiver, ended };
        (outflow, Self { id, note, items, ended: ended_receiver, error: None })
    }

    /// Returns the transfer's ID, which is unique for its caller and this task.
    #[must_use]
    pub fn id(&self) -> TransferId {
        self.id
    }

    /// Returns the caller's note, which describes the requested data. The task's class defines its meaning.
    #[must_use]
    pub fn note(&self) -> &Bytes {
        &self.note
    }

    /// Sends bytes, waiting while the transfer's queue is full. If the future is dropped, some of the bytes
    /// may have been sent, so drop the transfer too.
    ///
    /// # Errors
    ///
    /// Returns a [`TransferError`] if the transfer has failed. Every further call returns the same error.
    pub async fn send(&mut self, mut bytes: Bytes) -> Result<(), TransferError> {
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(CHUNK_BYTES_MAX));
            if self.items.send(OutgoingItem::Chunk(piece)).await.is_err() {
                return Err(self.failure().await);
            }
        }
        Ok(())
    }

    /// Marks the end of the data and waits until the reader has received all of it. Dropping the future stops
    /// the wait but not the transfer.
    ///
    /// # Errors
    ///
    /// Returns a [`TransferError`] if the reader did not receive all the data.
    pub async fn finish(mut self) -> Result<Receipt, TransferError> {
        let sent = self.items.send(OutgoingItem::End).await;
        match self.ended.recv().await {
            Ok(Ok(receipt)) if sent.is_ok() => Ok(receipt),
            Ok(Err(error)) => Err(error),
            Ok(Ok(_)) | Err(_) => Err(self.failure().await),
        }
    }

    /// Aborts the transfer because the data source failed, and sends the reader the message `why`, truncated
    /// if necessary.
    pub async fn fail(self, why: &str) {
        // A send error means that the reader is gone and needs no reason.
        let _ = self.items.send(OutgoingItem::Failed(truncate_reason(why))).await;
    }

    /// Returns the error that ended the transfer.
    async fn failure(&mut self) -> TransferError {
        if self.error.is_none() {
            let result = self.ended.recv().await;
            self.error = result.ok().and_then(Result::err);
        }
        self.error.clone().unwrap_or(TransferError::LinkLost)
    }
}
