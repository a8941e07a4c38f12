//! The worker's side of a transfer from a task: it sends and hashes the task's data, then checks the reader's
//! receipt.

use async_channel::Receiver;

use crate::carrier::{CarrierLost, FrameSink, Stream};
use crate::outcome::Reason;
use crate::transfer::{Outflow, OutgoingItem, TransferError};
use crate::wire::{Chunk, Frame, Receipt, TransferEnd, TransferReply};

/// Serves one transfer from a task, or sends the reason for refusing it. Returns the number of bytes
/// delivered if the transfer completes.
pub(super) async fn serve(mut stream: Stream, taken: Result<Outflow, Reason>) -> Option<u64> {
    match taken {
        Ok(Outflow { items, ended }) => {
            let result = send_and_confirm(&mut stream, &items).await;
            let bytes = result.as_ref().ok().map(|receipt| receipt.bytes);
            // The task may be gone or not waiting. A task that is still sending gets the result before its
            // queue closes.
            let _ = ended.try_send(result);
            bytes
        }
        Err(reason) => {
            let _ = stream.sink.send(&[TransferReply::Refused(reason).to_frame()]).await;
            stream.sink.finish();
            None
        }
    }
}

/// Sends the task's data and waits for the reader's reply. An early reply aborts the transfer.
async fn send_and_confirm(
    stream: &mut Stream,
    outgoing: &Receiver<OutgoingItem>,
) -> Result<Receipt, TransferError> {
    let Stream { sink, source } = stream;
    let sending = send_chunks(sink.as_mut(), outgoing);
    tokio::pin!(sending);
    let reply = source.next();
    tokio::pin!(reply);
    tokio::select! {
        biased;
        early = &mut reply => interpret_reply(early, None),
        sent = &mut sending => match sent {
            Ok(receipt) => interpret_reply(reply.await, Some(&receipt)),
            // A reader that stops reading sends a reason, which may still be in flight.
            Err(TransferError::LinkLost) => interpret_reply(reply.await, None),
            Err(error) => Err(error),
        },
    }
}

/// Converts the reply from the reader of a transfer into the transfer's result. `sent` is the receipt that
/// the sender computed for the data, or `None` if not all of the data was sent.
fn interpret_reply(
    reply: Result<Option<Frame>, CarrierLost>,
    sent: Option<&Receipt>,
) -> Result<Receipt, TransferError> {
    let frame = match reply {
        Ok(Some(frame)) => frame,
        Ok(None) => return Err(TransferError::Abandoned),
        Err(CarrierLost) => return Err(TransferError::LinkLost),
    };
    match TransferReply::from_frame(&frame) {
        Ok(TransferReply::Received(receipt)) if sent == Some(&receipt) => Ok(receipt),
        Ok(TransferReply::Received(_) | TransferReply::Corrupt) => Err(TransferError::Corrupt),
        Ok(TransferReply::Refused(reason)) => Err(TransferError::Refused(reason)),
        Ok(TransferReply::Abandoned) => Err(TransferError::Abandoned),
        Ok(TransferReply::Failed(_) | TransferReply::Begun) | Err(_) => {
            Err(TransferError::Refused(Reason::Malformed))
        }
    }
}

async fn send_chunks(
    sink: &mut dyn FrameSink,
    outgoing: &Receiver<OutgoingItem>,
) -> Result<Receipt, TransferError> {
    let mut hasher = blake3::Hasher::new();
    let lost = |_: CarrierLost| TransferError::LinkLost;

    let error = loop {
        match outgoing.recv().await {
            Ok(OutgoingItem::Chunk(bytes)) => {
                hasher.update(&bytes);
                sink.send(&[Chunk(bytes).into_frame()]).await.map_err(lost)?;
            }
            Ok(OutgoingItem::End) => {
                let receipt = Receipt { bytes: hasher.count(), blake3: *hasher.finalize().as_bytes() };
                let end = TransferEnd { bytes: receipt.bytes, blake3: receipt.blake3 };
                sink.send(&[end.to_frame()]).await.map_err(lost)?;
                sink.finish();
                return Ok(receipt);
            }
            Ok(OutgoingItem::Failed(why)) => break TransferError::Source(why),
            Err(_) => break TransferError::Abandoned,
        }
    };

    let reply = match &error {
        TransferError::Source(why) => TransferReply::Failed(why.clone()),
        _ => TransferReply::Abandoned,
    };
    sink.send(&[reply.to_frame()]).await.map_err(lost)?;
    sink.finish();
    Err(error)
}
