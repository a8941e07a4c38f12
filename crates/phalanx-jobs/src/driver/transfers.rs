//! The sending and receiving ends of a transfer. The receiving worker counts and hashes the bytes
//! independently of the sender.

use async_channel::Sender;
use bytes::Bytes;
use futures_util::{Stream as ChunkStream, StreamExt};
use phalanx_base::planted;

use crate::carrier::{CarrierLost, FrameSink, Stream};
use crate::outcome::{Reason, truncate_reason};
use crate::transfer::{IncomingItem, TransferError};
use crate::wire::{CHUNK_BYTES_MAX, Chunk, Frame, Kind, Opening, Receipt, TransferEnd, TransferReply};

/// Receives one transfer for a task, or sends the reason for refusing it. Returns the number of bytes if the
/// transfer completed.
pub(super) async fn receive(
    mut stream: Stream,
    accepted: Result<Sender<IncomingItem>, Reason>,
) -> Option<u64> {
    let reply = match accepted {
        Ok(pieces) => match receive_pieces(&mut stream, pieces).await {
            Some(reply) => reply,
            // The link is lost, so no reply can be sent.
            None => return None,
        },
        Err(reason) => TransferReply::Refused(reason),
    };
    // A send error means that the sender is gone and needs no reply.
    let _ = stream.sink.send(&[reply.to_frame()]).await;
    stream.sink.finish();
    match reply {
        TransferReply::Received(receipt) => Some(receipt.bytes),
        _ => None,
    }
}

/// Signals the sender to start and forwards its chunks to the task. Returns the final reply, or `None` if the
/// link is lost.
async fn receive_pieces(stream: &mut Stream, pieces: Sender<IncomingItem>) -> Option<TransferReply> {
    // If this send fails, the next read fails too and handles the error.
    let _ = stream.sink.send(&[TransferReply::Begun.to_frame()]).await;

    let mut hasher = blake3::Hasher::new();
    loop {
        let frame = match stream.source.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) | Err(CarrierLost) => {
                let _ = pieces.send(IncomingItem::Failed(TransferError::LinkLost)).await;
                return None;
            }
        };

        if frame.kind == Kind::Chunk as u8 {
            hasher.update(&frame.body);
            if planted!("dropped-chunk") && hasher.count() > CHUNK_BYTES_MAX as u64 {
                continue;
            }
            if pieces.send(IncomingItem::Chunk(frame.body)).await.is_err() {
                return Some(TransferReply::Abandoned);
            }
            continue;
        }

        // Any other frame ends the transfer, and must match the data that has arrived.
        let receipt = Receipt { bytes: hasher.count(), blake3: *hasher.finalize().as_bytes() };
        let announced = TransferEnd::from_frame(&frame);
        if announced != Ok(TransferEnd { bytes: receipt.bytes, blake3: receipt.blake3 }) {
            let _ = pieces.send(IncomingItem::Failed(TransferError::Corrupt)).await;
            return Some(TransferReply::Corrupt);
        }

        let (seen, wait) = async_channel::bounded(1);
        let is_queued = pieces.send(IncomingItem::End(receipt.clone(), seen)).await.is_ok();
        // A task that has ended leaves unread chunks in the channel, and they are dropped only when both ends
        // of the channel are. Drop this end so that the wait below can finish.
        drop(pieces);
        let ended = is_queued && wait.recv().await.is_ok();
        return Some(if ended { TransferReply::Received(receipt) } else { TransferReply::Abandoned });
    }
}

/// Requests a transfer in either direction and waits for the first frame of the reply. No data is sent before
/// that frame, so a refused caller can retry elsewhere.
pub(super) async fn begin(mut stream: Stream, opening: &Opening) -> Result<(Stream, Frame), TransferError> {
    let lost = |CarrierLost| TransferError::LinkLost;
    stream.sink.send(&[opening.to_frame()]).await.map_err(lost)?;
    let first = stream.source.next().await.map_err(lost)?.ok_or(TransferError::LinkLost)?;
    match TransferReply::from_frame(&first) {
        // The link was lost beyond the relaying control node, so the task may or may not have seen the
        // transfer.
        Ok(TransferReply::Refused(Reason::LinkLost)) => Err(TransferError::LinkLost),
        Ok(TransferReply::Refused(reason)) => Err(TransferError::Refused(reason)),
        _ => Ok((stream, first)),
    }
}

/// Sends `chunks` over `stream` and waits for the receiver's receipt. `first` is the frame with which the
/// receiver answered the opening of the stream. Sending stops if the receiver replies before the last chunk.
pub(super) async fn send<E: std::fmt::Display>(
    mut stream: Stream,
    first: &Frame,
    chunks: impl ChunkStream<Item = Result<Bytes, E>> + Send,
) -> Result<Receipt, TransferError> {
    if TransferReply::from_frame(first) != Ok(TransferReply::Begun) {
        return Err(TransferError::Refused(Reason::Malformed));
    }

    let Stream { sink, source } = &mut stream;
    let reply = {
        let sending = send_chunks(sink.as_mut(), chunks);
        tokio::pin!(sending);
        let reply = source.next();
        tokio::pin!(reply);
        tokio::select! {
            biased;
            early = &mut reply => early,
            sent = &mut sending => match sent {
                // A receiver that stops reading sends its reason first, and that reply may still be in
                // flight.
                Ok(()) | Err(TransferError::LinkLost) => reply.await,
                Err(error) => return Err(error),
            },
        }
    };

    match reply {
        Ok(Some(frame)) => match TransferReply::from_frame(&frame) {
            Ok(TransferReply::Received(receipt)) => Ok(receipt),
            Ok(TransferReply::Refused(reason)) => Err(TransferError::Refused(reason)),
            Ok(TransferReply::Abandoned) => Err(TransferError::Abandoned),
            Ok(TransferReply::Corrupt) => Err(TransferError::Corrupt),
            Ok(TransferReply::Failed(_) | TransferReply::Begun) | Err(_) => {
                Err(TransferError::Refused(Reason::Malformed))
            }
        },
        Ok(None) | Err(CarrierLost) => Err(TransferError::LinkLost),
    }
}

async fn send_chunks<E: std::fmt::Display>(
    sink: &mut dyn FrameSink,
    chunks: impl ChunkStream<Item = Result<Bytes, E>> + Send,
) -> Result<(), TransferError> {
    let mut hasher = blake3::Hasher::new();
    let lost = |_: CarrierLost| TransferError::LinkLost;
    let mut chunks = std::pin::pin!(chunks);
    while let Some(chunk) = chunks.next().await {
        let mut chunk = chunk.map_err(|error| TransferError::Source(truncate_reason(&error.to_string())))?;
        hasher.update(&chunk);
        while !chunk.is_empty() {
            let piece = chunk.split_to(chunk.len().min(CHUNK_BYTES_MAX));
            let frames: [Frame; 1] = [Chunk(piece).into_frame()];
            sink.send(&frames).await.map_err(lost)?;
        }
    }
    let end = TransferEnd { bytes: hasher.count(), blake3: *hasher.finalize().as_bytes() };
    sink.send(&[end.to_frame()]).await.map_err(lost)?;
    sink.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use tokio::time::timeout;

    use super::*;
    use crate::carrier::FrameSource;
    use crate::transfer::Transfer;
    use crate::wire::TransferId;

    /// A sink that forwards every written frame to a channel.
    struct ChannelSink(Sender<Frame>);

    impl FrameSink for ChannelSink {
        fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
            async move {
                for frame in frames {
                    self.0.send(frame.clone()).await.map_err(|_| CarrierLost)?;
                }
                Ok(())
            }
            .boxed()
        }

        fn finish(&mut self) {}
    }

    /// A source that yields the given frames and then stays pending forever.
    struct ScriptedSource(Vec<Frame>);

    impl FrameSource for ScriptedSource {
        fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
            match self.0.is_empty() {
                true => std::future::pending().boxed(),
                false => std::future::ready(Ok(Some(self.0.remove(0)))).boxed(),
            }
        }
    }

    #[tokio::test]
    async fn queued_transfer_is_abandoned_when_task_ends() {
        let chunk = Bytes::from_static(b"some");
        let end = TransferEnd { bytes: 4, blake3: *blake3::hash(&chunk).as_bytes() };
        let source = ScriptedSource(vec![Chunk(chunk).into_frame(), end.to_frame()]);
        let (frame_sender, sent_frames) = async_channel::bounded(8);
        let stream = Stream { sink: Box::new(ChannelSink(frame_sender)), source: Box::new(source) };
        let (pieces, transfer) = Transfer::new(TransferId(1));
        let mut receiving = std::pin::pin!(receive(stream, Ok(pieces)));
        assert!(
            receiving.as_mut().now_or_never().is_none(),
            "the whole transfer should be waiting for the task"
        );
        drop(transfer);
        timeout(Duration::from_secs(10), receiving).await.expect("the sender should get a reply");
        let replies = std::iter::from_fn(|| sent_frames.try_recv().ok());
        let replies: Vec<_> = replies.map(|frame| TransferReply::from_frame(&frame).unwrap()).collect();
        assert_eq!(replies, [TransferReply::Begun, TransferReply::Abandoned]);
    }
}
