//! The stream from a worker to its control node, which carries the connections of all its clients.

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, pending};
use phalanx_base::{Boot, Lane};
use phalanx_jobs::wire::{Frame, Opening, TOPICS_PIECE_BYTES_MAX, TopicsPiece, TopicsSays};
use phalanx_jobs::{CarrierLost, FrameSink, FrameSource, Stream};
use phalanx_node::internal::stream;
use phalanx_transport::Link;
use tokio::time::timeout;

/// The maximum number of bytes queued for sending on the link. Further data waits in the clients' own queues,
/// where it can still be cancelled.
const WAITING_BYTES_MAX: usize = 256 << 10;

/// How long the control node may take to read the remaining data when the stream is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

type WriteFuture = BoxFuture<'static, Result<Box<dyn FrameSink>, CarrierLost>>;

pub(super) struct HostStream {
    host: Boot,
    source: Box<dyn FrameSource>,
    /// The stream's sink, or `None` while a write is in progress.
    sink: Option<Box<dyn FrameSink>>,
    writing: Option<WriteFuture>,
    waiting: Vec<Frame>,
    waiting_bytes: usize,
}

/// An event on a [`HostStream`].
pub(super) enum StreamEvent {
    Chunk(TopicsPiece),
    /// A write has finished, so the stream can accept more data.
    Written,
    Lost,
}

impl HostStream {
    /// Opens a stream to a control node.
    pub(super) async fn open(link: Link) -> Result<Self, CarrierLost> {
        let (sender, receiver) = link.open(Lane::Event).await.map_err(|_| CarrierLost)?;
        let Stream { mut sink, source } = stream(sender, receiver);
        sink.send(&[Opening::Topics.to_frame()]).await?;
        let host = link.peer().boot.clone();
        Ok(Self { host, source, sink: Some(sink), writing: None, waiting: Vec::new(), waiting_bytes: 0 })
    }

    /// Returns the name and generation of the control node at the other end.
    pub(super) fn host(&self) -> &Boot {
        &self.host
    }

    /// Returns whether the send queue can accept more data.
    pub(super) fn has_capacity(&self) -> bool {
        self.waiting_bytes < WAITING_BYTES_MAX
    }

    /// Queues a frame for a client.
    pub(super) fn send(&mut self, client: u32, content: TopicsSays) {
        let frame = TopicsPiece { client, says: content }.to_frame();
        self.waiting_bytes += frame.body.len();
        self.waiting.push(frame);
    }

    /// Queues any number of bytes for a client, split into frames.
    pub(super) fn send_bytes(&mut self, client: u32, mut bytes: Bytes) {
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(TOPICS_PIECE_BYTES_MAX));
            self.send(client, TopicsSays::Bytes(chunk));
        }
    }

    /// Writes the queued frames and waits for the next event. Cancellation safe.
    pub(super) async fn next(&mut self) -> StreamEvent {
        self.write();
        tokio::select! {
            biased;
            written = written(&mut self.writing) => {
                self.writing = None;
                match written {
                    Ok(sink) => self.sink = Some(sink),
                    Err(CarrierLost) => return StreamEvent::Lost,
                }
                self.write();
                StreamEvent::Written
            }
            frame = self.source.next() => match frame {
                Ok(Some(frame)) => TopicsPiece::from_frame(&frame).map_or(StreamEvent::Lost, StreamEvent::Chunk),
                Ok(None) | Err(CarrierLost) => StreamEvent::Lost,
            },
        }
    }

    fn write(&mut self) {
        if !self.waiting.is_empty()
            && let Some(mut sink) = self.sink.take()
        {
            let frames = mem::take(&mut self.waiting);
            self.waiting_bytes = 0;
            self.writing = Some(Box::pin(async move { sink.send(&frames).await.map(|()| sink) }));
        }
    }

    /// Flushes the queued frames and closes the stream.
    pub(super) async fn finish(mut self) {
        let flush = async {
            loop {
                self.write();
                if self.writing.is_none() {
                    break;
                }
                let Ok(sink) = written(&mut self.writing).await else { return };
                (self.writing, self.sink) = (None, Some(sink));
            }
            if let Some(sink) = &mut self.sink {
                sink.finish();
            }
            // The control node closes its side once it has read everything.
            while let Ok(Some(_)) = self.source.next().await {}
        };
        // A control node that does not read will soon lose the link anyway.
        let _ = timeout(CLOSE_TIMEOUT, flush).await;
    }
}

async fn written(writing: &mut Option<WriteFuture>) -> Result<Box<dyn FrameSink>, CarrierLost> {
    match writing {
        Some(writing) => writing.await,
        None => pending().await,
    }
}
