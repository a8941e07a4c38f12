//! A link over a QUIC connection. Maps quinn's calls and errors to this crate's types.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as SyncMutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use phalanx_base::{Lane, TransportKind};
use quinn::{Connection, ConnectionError, RecvStream, SendDatagramError, SendStream};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::bulk::auth::{KEY_BYTES, KEY_LABEL, Name};
use crate::bulk::{BulkSlot, ParentLink, SignalStream, handle_signal};
use crate::canonical::canonical;
use crate::close::{CloseReason, LinkLost};
use crate::evidence::idle::IdleTracker;
use crate::link_error::DatagramError;
use crate::mux::carrier::{Halves, Route};
use crate::quic::lost::link_lost;
use crate::quic::outgoing::OutgoingStreams;
use crate::traffic::{StreamKind, priority};

/// The code used to refuse a stream on an unknown lane.
const UNKNOWN_LANE: u32 = 1;

/// An authenticated QUIC connection. Streams also hold a reference, so it lives as long as the link or any of
/// its streams.
#[derive(Debug)]
pub(crate) struct QuicCarrier {
    connection: Connection,
    /// The reason why this end closes the connection, which quinn does not retain.
    closing: OnceLock<LocalClose>,
    outgoing: OutgoingStreams,
    endpoint_closed: Arc<OnceLock<CloseReason>>,
    arrivals: Mutex<Arrivals>,
    idle_tracker: SyncMutex<IdleTracker>,
    hints: AtomicU64,
    bulk: BulkSlot,
}

/// The reasons recorded when this end closes a link.
#[derive(Debug)]
struct LocalClose {
    /// The error reported to local callers.
    lost: LinkLost,
    /// The reason sent to the peer.
    peer_reason: CloseReason,
}

/// A stream that the peer has opened.
pub(crate) enum Arrival {
    /// A stream on the QUIC connection itself.
    Quic(Lane, SendStream, RecvStream),
    /// A stream on the link's bulk connection.
    Bulk(Halves),
}

type ClassifiedStream = (StreamKind, SendStream, RecvStream);

/// The incoming streams whose first byte has not arrived yet. They are read concurrently, so that one lost
/// packet does not delay later streams. Bounded by the peer's stream limit.
#[derive(Debug, Default)]
struct Arrivals(FuturesUnordered<BoxFuture<'static, Option<ClassifiedStream>>>);

impl QuicCarrier {
    pub(crate) fn new(
        connection: Connection,
        endpoint_closed: Arc<OnceLock<CloseReason>>,
        bulk: BulkSlot,
    ) -> Self {
        let closing = OnceLock::new();
        let outgoing = OutgoingStreams::default();
        let arrivals = Mutex::default();
        let idle_tracker = SyncMutex::new(IdleTracker::default());
        Self {
            connection,
            closing,
            outgoing,
            endpoint_closed,
            arrivals,
            idle_tracker,
            hints: AtomicU64::new(0),
            bulk,
        }
    }

    /// Returns the sending halves of this link's streams.
    pub(crate) fn outgoing(&self) -> &OutgoingStreams {
        &self.outgoing
    }

    #[cfg(test)]
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(crate) async fn open(&self, lane: Lane) -> Result<(SendStream, RecvStream), LinkLost> {
        if let Some(closing) = self.closing.get() {
            return Err(closing.lost.clone());
        }
        let (mut send, recv) = self.connection.open_bi().await.map_err(|error| self.lost(&error))?;
        // Fails only if the link is lost, which the write below reports.
        let _ = send.set_priority(priority(lane));
        match send.write_all(&[lane.code()]).await {
            Ok(()) => Ok((send, recv)),
            Err(quinn::WriteError::ConnectionLost(error)) => Err(self.lost(&error)),
            // The peer stopped the stream because it does not know the lane. The first use of the stream
            // reports this.
            Err(_) => Ok((send, recv)),
        }
    }

    pub(crate) async fn accept(self: &Arc<Self>) -> Result<Arrival, LinkLost> {
        let mut arrivals = self.arrivals.lock().await;
        loop {
            if let Some(halves) = self.bulk.pop_arrival() {
                return Ok(Arrival::Bulk(halves));
            }

            tokio::select! {
                biased;
                Some(classified) = arrivals.0.next(), if !arrivals.0.is_empty() => match classified {
                    Some((StreamKind::Lane(lane), send, recv)) => return Ok(Arrival::Quic(lane, send, recv)),
                    Some((StreamKind::Signal, send, recv)) => handle_signal(self, SignalStream::Quic(send, recv)),
                    None => {}
                },
                () = self.bulk.arrived() => {}
                opened = self.connection.accept_bi() => match opened {
                    Ok((send, recv)) => arrivals.0.push(Box::pin(read_kind(send, recv))),
                    // Streams that arrived on the bulk connection before the link was lost are still
                    // accepted.
                    Err(_) if self.bulk.may_arrive() => self.bulk.arrived().await,
                    Err(error) => return Err(self.lost(&error)),
                }
            }
        }
    }

    pub(crate) fn send_datagram(&self, datagram: Bytes) -> Result<(), DatagramError> {
        let bytes = datagram.len();
        self.connection.send_datagram(datagram).map_err(|error| match error {
            SendDatagramError::TooLarge => {
                DatagramError::TooLarge { bytes, bytes_max: self.datagram_bytes_max() }
            }
            SendDatagramError::UnsupportedByPeer | SendDatagramError::Disabled => DatagramError::Unsupported,
            SendDatagramError::ConnectionLost(error) => DatagramError::Link(self.lost(&error)),
        })
    }

    pub(crate) async fn recv_datagram(&self) -> Result<Bytes, LinkLost> {
        loop {
            let datagram = self.connection.read_datagram().await.map_err(|error| self.lost(&error))?;
            // An empty datagram is a ping, which QUIC has already acknowledged.
            if !datagram.is_empty() {
                return Ok(datagram);
            }
        }
    }

    /// Pings the peer with an empty datagram, which the peer must acknowledge but does not deliver to its
    /// application.
    pub(crate) fn ping(&self) {
        // Fails only if the link is lost.
        let _ = self.connection.send_datagram(Bytes::new());
    }

    /// Returns the number of QUIC acknowledgements received. Only the peer can produce them, so an increase
    /// shows that it is alive.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.connection.stats().frame_rx.acks
    }

    /// Counts an ICMP port-unreachable message from the peer's address. Such a message suggests that the
    /// peer's port is closed.
    pub(crate) fn record_hint(&self) {
        self.hints.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of ICMP hints received that the peer's port is closed.
    pub(crate) fn hints(&self) -> u64 {
        self.hints.load(Ordering::Relaxed)
    }

    /// Returns the number of UDP datagrams received on this connection, whatever their content.
    pub(crate) fn received(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
    }

    /// Locks the link's idle tracker. Poisoning is ignored because no code that holds the lock can panic.
    pub(crate) fn idle_tracker(&self) -> MutexGuard<'_, IdleTracker> {
        self.idle_tracker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.connection.rtt()
    }

    /// Returns the peer's current address.
    pub(crate) fn remote(&self) -> SocketAddr {
        canonical(self.connection.remote_address())
    }

    pub(crate) fn datagram_bytes_max(&self) -> usize {
        self.connection.max_datagram_size().unwrap_or(0)
    }

    pub(crate) fn close(&self, reason: CloseReason) {
        self.end(|| LocalClose { lost: LinkLost::ClosedHere(reason.clone()), peer_reason: reason });
    }

    /// Closes the link because the peer's process is dead. If the peer is alive after all, it receives
    /// [`CloseReason::PresumedGone`].
    pub(crate) fn process_gone(&self) {
        self.end(|| LocalClose { lost: LinkLost::ProcessGone, peer_reason: CloseReason::PresumedGone });
    }

    /// Finishes all streams, waits up to `limit` until the peer has received their data, and closes the link.
    /// Returns whether the flush completed. The link is also closed if the future is dropped.
    pub(crate) async fn close_flushed(&self, reason: CloseReason, limit: Duration) -> bool {
        struct CloseOnDrop<'a>(&'a QuicCarrier);
        impl Drop for CloseOnDrop<'_> {
            fn drop(&mut self) {
                // This reason is ignored, because the real one has already been recorded.
                self.0.close(CloseReason::Dropped);
            }
        }

        if self.connection.close_reason().is_some() {
            return false;
        }

        let closing = self
            .closing
            .get_or_init(|| LocalClose { lost: LinkLost::ClosedHere(reason.clone()), peer_reason: reason });
        let _close = CloseOnDrop(self);

        let flush_bulk = self.bulk.flush(closing.peer_reason.clone());
        let flushed = timeout(limit, async { tokio::join!(self.outgoing.finish_all(), flush_bulk) }).await;
        matches!(flushed, Ok((true, true)))
    }

    fn end(&self, closing: impl FnOnce() -> LocalClose) {
        if self.connection.close_reason().is_none() {
            let peer_reason = &self.closing.get_or_init(closing).peer_reason;
            let (code, detail) = peer_reason.encode();
            self.connection.close(code.into(), detail);
            self.bulk.close(peer_reason);
        }
    }

    pub(crate) async fn closed(&self) -> LinkLost {
        let error = self.connection.closed().await;
        self.lost(&error)
    }

    pub(crate) fn close_reason(&self) -> Option<LinkLost> {
        self.connection.close_reason().map(|error| self.lost(&error))
    }

    /// Converts quinn's error into a [`LinkLost`]. For a local close, uses the recorded reason, which quinn
    /// does not retain.
    pub(crate) fn lost(&self, error: &ConnectionError) -> LinkLost {
        match error {
            ConnectionError::LocallyClosed => {
                let by_endpoint = || self.endpoint_closed.get().cloned().map(LinkLost::ClosedHere);
                let closing = self.closing.get().map(|closing| closing.lost.clone()).or_else(by_endpoint);
                closing.unwrap_or(LinkLost::ClosedHere(CloseReason::Dropped))
            }
            error => link_lost(error),
        }
    }
}

impl ParentLink for QuicCarrier {
    fn bulk(&self) -> &BulkSlot {
        &self.bulk
    }

    /// Control nodes listen for TCP on the port of their QUIC socket.
    fn bulk_route(&self) -> Route {
        Route { remote: self.remote(), transport: TransportKind::Tls }
    }

    fn bulk_key(&self, name: &Name) -> Option<[u8; KEY_BYTES]> {
        let mut key = [0; KEY_BYTES];
        self.connection.export_keying_material(&mut key, KEY_LABEL, name).ok()?;
        Some(key)
    }

    fn open_signal(&self) -> BoxFuture<'static, Option<SignalStream>> {
        let connection = self.connection.clone();
        Box::pin(async move {
            let (mut send, recv) = connection.open_bi().await.ok()?;
            send.set_priority(priority(StreamKind::Signal.lane())).ok()?;
            send.write_all(&[StreamKind::Signal.code()]).await.ok()?;
            Some(SignalStream::Quic(send, recv))
        })
    }

    fn round_trip(&self) -> Duration {
        QuicCarrier::round_trip(self)
    }

    fn ping(&self) {
        QuicCarrier::ping(self);
    }

    fn is_closing(&self) -> bool {
        self.closing.get().is_some()
    }

    fn close_reason(&self) -> Option<LinkLost> {
        QuicCarrier::close_reason(self)
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        let connection = self.connection.clone();
        Box::pin(async move { connection.closed().map(drop).await })
    }
}

impl Drop for QuicCarrier {
    fn drop(&mut self) {
        // quinn closes a connection when its last handle is dropped, but the bulk connection's task also
        // holds one.
        self.close(CloseReason::Dropped);
    }
}

/// Reads the first byte of a stream to learn its kind. Returns `None` if the stream is empty or this
/// version does not know the code.
async fn read_kind(mut send: SendStream, mut recv: RecvStream) -> Option<ClassifiedStream> {
    let mut code = [0];
    recv.read_exact(&mut code).await.ok()?;
    match StreamKind::from_code(code[0]) {
        Some(kind) => {
            // Fails only if the link is lost, which the first use of the stream reports.
            let _ = send.set_priority(priority(kind.lane()));
            Some((kind, send, recv))
        }
        None => {
            tracing::debug!(code = code[0], "refused a stream on a lane that this version does not know");
            let _ = send.reset(UNKNOWN_LANE.into());
            let _ = recv.stop(UNKNOWN_LANE.into());
            None
        }
    }
}
