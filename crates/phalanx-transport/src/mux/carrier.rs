//! The user-facing side of a multiplexed connection, which is a link over TCP or a bulk connection.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::TransportKind;
use tokio::time::Instant;

use super::pipe::{InboundEnd, Pipe, WriteRefused};
use super::shared::Shared;
use super::windows::DATAGRAM_BYTES_MAX;
use crate::close::{CloseReason, LinkLost};
use crate::link_error::{DatagramError, StreamError};
use crate::traffic::{ABORTED, StreamKind};

/// The remote address and the transport of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    pub(crate) remote: SocketAddr,
    pub(crate) transport: TransportKind,
}

/// An authenticated multiplexed connection. Streams also hold a reference, and the link closes when the link
/// and all its streams are dropped.
#[derive(Debug)]
pub(crate) struct MuxCarrier {
    shared: Arc<Shared>,
    route: Route,
}

impl Drop for MuxCarrier {
    fn drop(&mut self) {
        self.close(CloseReason::Dropped);
    }
}

/// The sending and receiving halves of a multiplexed stream.
pub(crate) type Halves = (MuxSend, MuxRecv);

impl MuxCarrier {
    pub(super) fn new(shared: Arc<Shared>, route: Route) -> Self {
        Self { shared, route }
    }

    pub(crate) async fn open(self: &Arc<Self>, kind: StreamKind) -> Result<Halves, LinkLost> {
        if let Some(reason) = self.shared.closing.get() {
            return Err(LinkLost::ClosedHere(reason.clone()));
        }
        if let Some(lost) = self.shared.lost() {
            return Err(lost);
        }
        let permit = self.shared.unless_lost(self.shared.stream_permits.acquire()).await?;
        // The semaphore is never closed. The driver returns the permit when the stream ends.
        permit.map_err(|_| LinkLost::ClosedHere(CloseReason::Dropped))?.forget();
        let pipe = Arc::new(Pipe::new(kind));
        self.shared.begin_stream();
        self.shared.post(|mailbox| mailbox.opened.push_back(pipe.clone()));
        Ok(self.halves(&pipe))
    }

    pub(crate) async fn accept(self: &Arc<Self>) -> Result<(StreamKind, Halves), LinkLost> {
        let (kind, halves) = self.next_incoming().await?;
        halves.0.mark_accepted();
        Ok((kind, halves))
    }

    /// Returns the next stream that the peer has opened. The stream counts against the peer's limit at least
    /// until [`MuxSend::mark_accepted`] is called.
    pub(crate) async fn next_incoming(self: &Arc<Self>) -> Result<(StreamKind, Halves), LinkLost> {
        loop {
            // Streams that arrived before the link was lost are still accepted.
            if let Some(pipe) = self.shared.pop_arrival() {
                return Ok((pipe.kind, self.halves(&pipe)));
            }
            self.shared.unless_lost(self.shared.arrived.notified()).await?;
        }
    }

    fn halves(self: &Arc<Self>, pipe: &Arc<Pipe>) -> Halves {
        let send = MuxSend { pipe: pipe.clone(), carrier: self.clone() };
        (send, MuxRecv { pipe: pipe.clone(), carrier: self.clone() })
    }

    pub(crate) fn send_datagram(&self, datagram: Bytes) -> Result<(), DatagramError> {
        if let Some(lost) = self.shared.lost() {
            return Err(DatagramError::Link(lost));
        }
        let bytes = datagram.len();
        let bytes_max = DATAGRAM_BYTES_MAX;
        if bytes > bytes_max {
            return Err(DatagramError::TooLarge { bytes, bytes_max });
        }
        self.shared.post(|mailbox| mailbox.datagrams.push(datagram));
        Ok(())
    }

    pub(crate) async fn recv_datagram(&self) -> Result<Bytes, LinkLost> {
        loop {
            if let Some(datagram) = self.shared.pop_datagram() {
                return Ok(datagram);
            }
            self.shared.unless_lost(self.shared.datagram_ready.notified()).await?;
        }
    }

    pub(crate) fn datagram_bytes_max(&self) -> usize {
        DATAGRAM_BYTES_MAX
    }

    /// Returns the time since which the connection has had no streams, or `None` if it has a stream.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        self.shared.idle_since()
    }

    /// Returns whether an open stream is a large transfer.
    pub(crate) fn has_large_stream(&self) -> bool {
        self.shared.has_large_stream()
    }

    pub(crate) fn route(&self) -> Route {
        self.route
    }

    /// Pings the peer. The value of [`answered`](Self::answered) grows when the reply arrives.
    pub(crate) fn ping(&self) {
        if self.shared.lost().is_none() {
            self.shared.post(|mailbox| mailbox.ping = true);
        }
    }

    pub(crate) fn answered(&self) -> u64 {
        self.shared.answered()
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.shared.round_trip()
    }

    pub(crate) fn close(&self, reason: CloseReason) {
        if self.shared.lost().is_none() {
            let reason = self.shared.closing.get_or_init(|| reason);
            self.shared.set_lost(LinkLost::ClosedHere(reason.clone()));
            self.shared.post(|mailbox| mailbox.close = Some(reason.clone()));
        }
    }

    /// Finishes all streams, refuses new ones, and waits until the peer has received their data. Returns `false`
    /// if the connection is lost first. The caller must then [`close`](Self::close) the connection, for which
    /// `reason` is recorded.
    pub(crate) async fn flush(&self, reason: CloseReason) -> bool {
        self.shared.closing.get_or_init(|| reason);
        self.shared.post(|mailbox| mailbox.flush = true);

        let flushed = async {
            let mut flushed = self.shared.flushed.subscribe();
            flushed.wait_for(|flushed| *flushed).await.is_ok()
        };
        self.shared.unless_lost(flushed).await.unwrap_or(false)
    }

    /// Returns whether this end has closed the connection or is flushing it.
    pub(crate) fn is_closing(&self) -> bool {
        self.shared.closing.get().is_some()
    }

    /// Waits until the connection has ended. The future does not keep the connection open.
    pub(crate) fn closed(&self) -> impl Future<Output = LinkLost> + Send + use<> {
        let shared = self.shared.clone();
        async move { shared.closed().await }
    }

    pub(crate) fn close_reason(&self) -> Option<LinkLost> {
        self.shared.lost()
    }
}

/// The sending half of a stream.
#[derive(Debug)]
pub(crate) struct MuxSend {
    pipe: Arc<Pipe>,
    carrier: Arc<MuxCarrier>,
}

impl MuxSend {
    /// Records that the application has accepted the stream.
    pub(crate) fn mark_accepted(&self) {
        if self.pipe.mark_accepted() {
            self.carrier.shared.notify_driver(&self.pipe);
        }
    }

    /// Moves as much of `chunks` into the pipe as fits. Waits while the pipe is full. Cancellation safe.
    pub(crate) async fn write(&mut self, chunks: &mut VecDeque<Bytes>) -> Result<(), StreamError> {
        let shared = &self.carrier.shared;
        let must_notify = poll_fn(|cx| {
            let outcome = self.pipe.poll_write(cx, chunks);
            // Check for a lost link only after registering the waker. The loss is recorded before waiting
            // tasks are woken, so it cannot be missed.
            match shared.lost() {
                Some(lost) => Poll::Ready(Err(StreamError::Link(lost))),
                None => outcome.map_err(|refused| match refused {
                    WriteRefused::Stopped => StreamError::Stopped,
                    WriteRefused::Finished => StreamError::Finished,
                }),
            }
        })
        .await?;
        if must_notify {
            shared.notify_driver(&self.pipe);
        }
        Ok(())
    }

    pub(crate) fn finish(&mut self) -> Result<(), StreamError> {
        self.notify_driver(self.pipe.finish()).ok_or(StreamError::Finished)
    }

    pub(crate) fn reset(&mut self) {
        // Returns `None` only if the stream has already ended.
        let _ = self.notify_driver(self.pipe.reset(ABORTED));
    }

    fn notify_driver(&self, must_notify: Option<bool>) -> Option<()> {
        if must_notify? {
            self.carrier.shared.notify_driver(&self.pipe);
        }
        Some(())
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub(crate) struct MuxRecv {
    pipe: Arc<Pipe>,
    carrier: Arc<MuxCarrier>,
}

impl MuxRecv {
    /// Waits for data and passes it to `sink`. Returns `false` at the end of the stream. Data that arrived
    /// before the link was lost can still be read. Cancellation safe.
    pub(crate) async fn read(&mut self, mut sink: impl FnMut(Bytes)) -> Result<bool, StreamError> {
        let shared = &self.carrier.shared;
        let (outcome, must_notify) = poll_fn(|cx| match self.pipe.poll_read(cx, &mut sink) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending => match shared.lost() {
                Some(lost) => Poll::Ready(Err(StreamError::Link(lost))),
                None => Poll::Pending,
            },
        })
        .await?;

        if must_notify {
            shared.notify_driver(&self.pipe);
        }

        match outcome {
            Ok(bytes) => {
                shared.lane_read(self.pipe.kind.lane(), bytes);
                Ok(true)
            }
            Err(InboundEnd::Finished) => Ok(false),
            Err(InboundEnd::Reset) => Err(StreamError::Reset),
        }
    }

    pub(crate) fn stop(&mut self, code: u32) {
        let (unread, must_notify) = self.pipe.stop(code);
        if unread > 0 {
            self.carrier.shared.lane_read(self.pipe.kind.lane(), unread);
        }
        if must_notify {
            self.carrier.shared.notify_driver(&self.pipe);
        }
    }
}

impl Drop for MuxRecv {
    fn drop(&mut self) {
        self.stop(ABORTED);
    }
}
