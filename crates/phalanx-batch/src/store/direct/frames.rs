//! Carries the frames of a pipe over a ticket connection, each after its length.

use bytes::{Buf, BytesMut};
use futures_util::future::BoxFuture;
use phalanx_jobs::wire::{Frame, Kind};
use phalanx_jobs::{CarrierLost, FrameSink, FrameSource, Stream};
use phalanx_node::internal::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, ReadHalf, WriteHalf, split};

/// The payload of a full TLS record.
const BUFFER_BYTES: usize = 16 << 10;

struct Sink(BufWriter<WriteHalf<Box<dyn ByteStream>>>);
struct Source(ReadHalf<Box<dyn ByteStream>>, BytesMut);

pub(super) fn frames(io: Box<dyn ByteStream>) -> Stream {
    let (read, write) = split(io);
    Stream {
        sink: Box::new(Sink(BufWriter::with_capacity(4 * BUFFER_BYTES, write))),
        source: Box::new(Source(read, BytesMut::new())),
    }
}

impl FrameSink for Sink {
    fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
        Box::pin(async move {
            for Frame { body, .. } in frames {
                let len = u16::try_from(body.len()).map_err(|_| CarrierLost)?;
                self.0.write_u16_le(len).await.map_err(|_| CarrierLost)?;
                self.0.write_all(body).await.map_err(|_| CarrierLost)?;
            }
            self.0.flush().await.map_err(|_| CarrierLost)
        })
    }

    fn finish(&mut self) {}
}

impl FrameSource for Source {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        let Self(io, buffer) = self;
        Box::pin(async move {
            loop {
                if let Some((len, rest)) = buffer.split_first_chunk()
                    && let len = usize::from(u16::from_le_bytes(*len))
                    && len <= rest.len()
                {
                    buffer.advance(size_of::<u16>());
                    return Ok(Some(Frame { kind: Kind::Chunk as u8, body: buffer.split_to(len).freeze() }));
                }
                buffer.reserve(BUFFER_BYTES);
                if io.read_buf(buffer).await.map_err(|_| CarrierLost)? == 0 {
                    return Ok(None);
                }
            }
        })
    }
}
