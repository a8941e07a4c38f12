//! A link over TCP: a multiplexed connection, and the bulk connection that belongs to it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use phalanx_base::Lane;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::bulk::auth::{KEY_BYTES, LinkSecret, Name};
use crate::bulk::{BulkSlot, ParentLink, SignalStream, handle_signal};
use crate::close::{CloseReason, LinkLost};
use crate::mux::carrier::{Halves, MuxCarrier, Route};
use crate::traffic::StreamKind;

/// An authenticated link over TLS or WebSocket. Streams also hold a reference, so it lives as long as the link
/// or any of its streams.
#[derive(Debug)]
pub(crate) struct TcpCarrier {
    mux: Arc<MuxCarrier>,
    secret: Option<LinkSecret>,
    bulk: BulkSlot,
    /// Held while a caller accepts, because the bulk slot wakes only one task for several arrivals.
    accepting: Mutex<()>,
}

/// A stream that the peer has opened.
pub(crate) enum TcpArrival {
    /// A stream on the link's own connection.
    Link(Lane, Halves),
    /// A stream on the link's bulk connection.
    Bulk(Halves),
}

impl TcpCarrier {
    pub(crate) fn new(mux: Arc<MuxCarrier>, secret: Option<LinkSecret>, bulk: BulkSlot) -> Self {
        Self { mux, secret, bulk, accepting: Mutex::default() }
    }

    /// Returns the link's own connection.
    pub(crate) fn mux(&self) -> &Arc<MuxCarrier> {
        &self.mux
    }

    pub(crate) async fn accept(self: &Arc<Self>) -> Result<TcpArrival, LinkLost> {
        let _accepting = self.accepting.lock().await;
        loop {
            if let Some(halves) = self.bulk.pop_arrival() {
                return Ok(TcpArrival::Bulk(halves));
            }

            tokio::select! {
                biased;
                () = self.bulk.arrived() => {}
                opened = self.mux.accept() => match opened {
                    Ok((StreamKind::Lane(lane), halves)) => return Ok(TcpArrival::Link(lane, halves)),
                    Ok((StreamKind::Signal, halves)) => handle_signal(self, SignalStream::Tcp(halves)),
                    // Streams that arrived on the bulk connection before the link was lost are still
                    // accepted.
                    Err(_) if self.bulk.may_arrive() => self.bulk.arrived().await,
                    Err(lost) => return Err(lost),
                }
            }
        }
    }

    pub(crate) fn close(&self, reason: CloseReason) {
        self.mux.close(reason);
        // An earlier close or flush takes precedence over `reason`.
        if let Some(LinkLost::ClosedHere(reason)) = self.mux.close_reason() {
            self.bulk.close(&reason);
        }
    }

    /// Finishes all streams, waits up to `limit` until the peer has received their data, and closes the link.
    /// Returns whether the flush completed. The link is also closed if the future is dropped.
    pub(crate) async fn close_flushed(&self, reason: CloseReason, limit: Duration) -> bool {
        struct CloseOnDrop<'a>(&'a TcpCarrier);
        impl Drop for CloseOnDrop<'_> {
            fn drop(&mut self) {
                // This reason is ignored, because the real one has already been recorded.
                self.0.close(CloseReason::Dropped);
            }
        }

        if self.mux.close_reason().is_some() {
            return false;
        }

        // The link stays open until all connections are flushed, because its close ends the bulk connections.
        let _close = CloseOnDrop(self);
        let both = async { tokio::join!(self.mux.flush(reason.clone()), self.bulk.flush(reason.clone())) };
        matches!(timeout(limit, both).await, Ok((true, true)))
    }
}

impl ParentLink for TcpCarrier {
    fn bulk(&self) -> &BulkSlot {
        &self.bulk
    }

    /// The bulk connection takes the link's route, which may be the only one that a firewall or proxy allows.
    fn bulk_route(&self) -> Route {
        self.mux.route()
    }

    fn bulk_key(&self, name: &Name) -> Option<[u8; KEY_BYTES]> {
        self.secret.as_ref()?.key(name)
    }

    fn open_signal(&self) -> BoxFuture<'static, Option<SignalStream>> {
        let mux = self.mux.clone();
        Box::pin(async move { mux.open(StreamKind::Signal).await.ok().map(SignalStream::Tcp) })
    }

    fn round_trip(&self) -> Duration {
        self.mux.round_trip()
    }

    fn ping(&self) {
        self.mux.ping();
    }

    fn is_closing(&self) -> bool {
        self.mux.is_closing()
    }

    fn close_reason(&self) -> Option<LinkLost> {
        self.mux.close_reason()
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.mux.closed().map(drop))
    }
}

impl Drop for TcpCarrier {
    fn drop(&mut self) {
        // The multiplexer closes when its last handle is dropped, but a signal stream also holds one.
        self.close(CloseReason::Dropped);
    }
}
