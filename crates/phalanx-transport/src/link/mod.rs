//! A link: an authenticated connection between two nodes, independent of its transport.

mod memory;
mod stream;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, Lane, Role, TransportKind};
use tokio::time::{Instant, sleep};

use self::memory::MemoryCarrier;
use self::stream::{RecvHalf, SendHalf};
use crate::bulk::{self, ParentLink};
use crate::close::{CloseReason, LinkLost};
use crate::handshake::{Handshake, Introduction};
use crate::link_error::DatagramError;
use crate::mux::carrier::Halves;
use crate::quic::carrier::{Arrival, QuicCarrier};
use crate::tcp::{TcpArrival, TcpCarrier};
use crate::traffic::StreamsMax;
use crate::trust::{Certificate, SecretId};

pub use stream::{FrameReceiver, FrameSender};

/// The node at the other end of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The peer's name and generation.
    pub boot: Boot,
    /// The role with which the peer authenticated.
    pub role: Role,
    /// The peer's address when the link was established, or `None` for an in-memory link. A QUIC peer's
    /// address can change (see [`Link::remote`]).
    pub remote: Option<SocketAddr>,
    /// Whether this node dialled the link. If two nodes dial each other at once, they get two links, and this
    /// flag lets both nodes agree on which link is which.
    pub dialled: bool,
    /// The negotiated wire version.
    pub wire: u16,
}

/// A process-local link identifier. Later links have greater IDs. The ID is never sent to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(u64);

impl LinkId {
    fn next() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Returns the ID as a number, for use as a key.
    #[must_use]
    pub fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An authenticated connection between two nodes. Clones are cheap and refer to the same link.
///
/// A link carries datagrams and framed streams. Each stream belongs to a [`Lane`], which sets its priority.
/// The link closes with [`CloseReason::Dropped`] when its last clone and its last stream are dropped.
#[derive(Clone)]
pub struct Link(Arc<Inner>);

struct Inner {
    id: LinkId,
    peer: Peer,
    handshake_info: HandshakeInfo,
    carrier: Carrier,
}

enum Carrier {
    Quic(Arc<QuicCarrier>),
    Tcp(Arc<TcpCarrier>),
    Memory(Arc<MemoryCarrier>),
}

impl Link {
    fn new(carrier: Carrier, peer: Peer, handshake_info: HandshakeInfo) -> Self {
        Self(Arc::new(Inner { id: LinkId::next(), peer, handshake_info, carrier }))
    }

    pub(crate) fn quic(carrier: Arc<QuicCarrier>, peer: Peer, handshake_info: HandshakeInfo) -> Self {
        Self::new(Carrier::Quic(carrier), peer, handshake_info)
    }

    pub(crate) fn tcp(carrier: Arc<TcpCarrier>, peer: Peer, handshake_info: HandshakeInfo) -> Self {
        Self::new(Carrier::Tcp(carrier), peer, handshake_info)
    }

    /// Creates both ends of an in-memory link, such as between a control node and a worker in the same
    /// process. The first end belongs to `a` and has `b` as its peer, and the second belongs to `b`. No
    /// authentication takes place, since the caller holds both ends.
    #[must_use]
    pub fn pair(a: Peer, b: Peer) -> (Link, Link) {
        let (carrier_a, carrier_b) = MemoryCarrier::pair(StreamsMax::between(a.role, b.role, a.wire));
        let link =
            |carrier, peer| Self::new(Carrier::Memory(Arc::new(carrier)), peer, HandshakeInfo::default());
        (link(carrier_a, b), link(carrier_b, a))
    }

    /// Returns the node at the other end of the link.
    #[must_use]
    pub fn peer(&self) -> &Peer {
        &self.0.peer
    }

    /// Returns the introduction that the peer sent in its handshake. It is empty for older peers and for
    /// in-memory links.
    #[must_use]
    pub fn introduction(&self) -> &Introduction {
        &self.0.handshake_info.introduction
    }

    /// Returns the negotiated wire version. The peer understands features of this version and earlier ones
    /// only. The version applies to all streams of the link, whichever connection carries them.
    #[must_use]
    pub fn wire(&self) -> u16 {
        self.0.peer.wire
    }

    /// Returns the link's process-local ID.
    #[must_use]
    pub fn id(&self) -> LinkId {
        self.0.id
    }

    /// Returns the transport that carries the link, or `None` for an in-memory link.
    #[must_use]
    pub fn transport(&self) -> Option<TransportKind> {
        match &self.0.carrier {
            Carrier::Quic(_) => Some(TransportKind::Quic),
            Carrier::Tcp(tcp) => Some(tcp.mux().route().transport),
            Carrier::Memory(_) => None,
        }
    }

    /// Returns the peer's current address, or `None` for an in-memory link.
    #[must_use]
    pub fn remote(&self) -> Option<SocketAddr> {
        match &self.0.carrier {
            Carrier::Quic(quic) => Some(quic.remote()),
            Carrier::Tcp(tcp) => Some(tcp.mux().route().remote),
            Carrier::Memory(_) => None,
        }
    }

    /// Returns the estimated round-trip time, which is zero for an in-memory link.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.round_trip(),
            Carrier::Tcp(tcp) => tcp.mux().round_trip(),
            Carrier::Memory(_) => Duration::ZERO,
        }
    }

    /// Returns the number of QUIC acknowledgements received, which only the peer's process can have produced.
    /// Returns `None` for TCP and in-memory links, which have no acknowledgements of their own.
    #[must_use]
    pub fn acknowledged(&self) -> Option<u64> {
        match &self.0.carrier {
            Carrier::Quic(quic) => Some(quic.acknowledged()),
            Carrier::Tcp(_) | Carrier::Memory(_) => None,
        }
    }

    /// Opens a stream on `lane` and announces it to the peer immediately. Waits while the peer's limit of
    /// open streams is reached. The limit is 1,024 between control nodes, 256 towards a worker, 24 from a
    /// worker to a control node, and 16 if one end is an operator.
    ///
    /// Bulk streams use a separate TCP connection if possible. That connection has its own limit of 256
    /// streams, and is established for the first bulk stream. The stream may wait for it for 300 ms plus six
    /// round trips on a QUIC link, and for the [handshake timeout](crate::EndpointConfig::handshake_timeout) on
    /// a link over TCP. Such a link opens up to three of them, so that no new stream waits behind a large transfer.
    ///
    /// Cancellation safe: a dropped call leaves nothing behind.
    ///
    /// # Errors
    /// Returns [`LinkLost`] if the link has ended. No stream was opened.
    pub async fn open(&self, lane: Lane) -> Result<(FrameSender, FrameReceiver), LinkLost> {
        if lane == Lane::Bulk
            && let Some(parent) = self.bulk_parent()
            && let Some(halves) = bulk::open(&parent).await
        {
            return Ok(bulk_stream(parent, halves));
        }

        Ok(match &self.0.carrier {
            Carrier::Quic(quic) => quic_stream(quic, quic.open(lane).await?),
            Carrier::Tcp(tcp) => tcp_stream(tcp, tcp.mux().open(lane.into()).await?),
            Carrier::Memory(memory) => memory_stream(memory.open(lane).await?),
        })
    }

    /// Starts to set up the connection for bulk streams, so that one that either end opens soon waits less.
    /// Does nothing if the link has that connection or needs none.
    pub fn prepare_bulk(&self) {
        if let Some(parent) = self.bulk_parent() {
            bulk::prepare(&parent);
        }
    }

    /// Returns the link as the parent of a bulk connection, or `None` for an in-memory link.
    pub(crate) fn bulk_parent(&self) -> Option<Arc<dyn ParentLink>> {
        match &self.0.carrier {
            Carrier::Quic(quic) => Some(quic.clone()),
            Carrier::Tcp(tcp) => Some(tcp.clone()),
            Carrier::Memory(_) => None,
        }
    }

    /// Returns the next stream that the peer has opened, in unspecified order. Streams on lanes that this
    /// version does not know are refused and not returned.
    ///
    /// Cancellation safe: a dropped call loses no stream. If several callers wait at once, each stream goes
    /// to exactly one of them.
    ///
    /// # Errors
    /// Returns [`LinkLost`] if the link has ended.
    pub async fn accept(&self) -> Result<(Lane, FrameSender, FrameReceiver), LinkLost> {
        let (lane, (sender, receiver)) = match &self.0.carrier {
            Carrier::Quic(quic) => match quic.accept().await? {
                Arrival::Quic(lane, send, recv) => (lane, quic_stream(quic, (send, recv))),
                Arrival::Bulk(halves) => (Lane::Bulk, bulk_stream(quic.clone(), halves)),
            },
            Carrier::Tcp(tcp) => match tcp.accept().await? {
                TcpArrival::Link(lane, halves) => (lane, tcp_stream(tcp, halves)),
                TcpArrival::Bulk(halves) => (Lane::Bulk, bulk_stream(tcp.clone(), halves)),
            },
            Carrier::Memory(memory) => {
                let (lane, halves) = memory.accept().await?;
                (lane, memory_stream(halves))
            }
        };
        Ok((lane, sender, receiver))
    }

    /// Sends an unreliable datagram without waiting. If too many are queued, the oldest is dropped. An empty
    /// datagram only serves as a keep-alive and is not delivered to the peer's application.
    ///
    /// # Errors
    /// Returns a [`DatagramError`] if the datagram was not sent.
    pub fn send_datagram(&self, datagram: Bytes) -> Result<(), DatagramError> {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.send_datagram(datagram),
            Carrier::Tcp(tcp) => tcp.mux().send_datagram(datagram),
            Carrier::Memory(memory) => memory.send_datagram(datagram),
        }
    }

    /// Returns the next datagram from the peer.
    ///
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns [`LinkLost`] if the link has ended.
    pub async fn recv_datagram(&self) -> Result<Bytes, LinkLost> {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.recv_datagram().await,
            Carrier::Tcp(tcp) => tcp.mux().recv_datagram().await,
            Carrier::Memory(memory) => memory.recv_datagram().await,
        }
    }

    /// Returns the current maximum datagram size. This is at least 1,100 bytes on any network that carries
    /// QUIC, and grows once the path MTU is known. Returns 0 if the peer does not accept datagrams.
    #[must_use]
    pub fn datagram_bytes_max(&self) -> usize {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.datagram_bytes_max(),
            Carrier::Tcp(tcp) => tcp.mux().datagram_bytes_max(),
            Carrier::Memory(memory) => memory.datagram_bytes_max(),
        }
    }

    /// Closes the link immediately. Data that the peer has not received yet may be lost. Does nothing if the
    /// link is already closed.
    pub fn close(&self, reason: CloseReason) {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.close(reason),
            Carrier::Tcp(tcp) => tcp.close(reason),
            Carrier::Memory(memory) => memory.close(reason),
        }
    }

    /// Waits up to `limit` until the peer has received every frame whose [`send`](FrameSender::send) has
    /// returned, then closes the link. Returns whether the peer received them all. The peer can still read
    /// received frames after the close.
    ///
    /// From the start of the call, no stream can be opened and all sending halves at this end are finished. A
    /// send that is blocked by flow control ends, possibly after sending part of its frame, and later sends
    /// fail with [`StreamError::Finished`](crate::StreamError::Finished). Datagrams are not flushed.
    ///
    /// If the call is cancelled, the link is closed immediately.
    pub async fn close_flushed(&self, reason: CloseReason, limit: Duration) -> bool {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.close_flushed(reason, limit).await,
            Carrier::Tcp(tcp) => tcp.close_flushed(reason, limit).await,
            Carrier::Memory(memory) => {
                // Data sent on an in-memory link has already arrived.
                let is_open = memory.close_reason().is_none();
                memory.close(reason);
                is_open
            }
        }
    }

    /// Waits until the link has ended, and returns the reason.
    ///
    /// Cancellation safe.
    pub async fn closed(&self) -> LinkLost {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.closed().await,
            Carrier::Tcp(tcp) => tcp.mux().closed().await,
            Carrier::Memory(memory) => memory.closed().await,
        }
    }

    /// Returns why the link ended, or `None` while it is open.
    #[must_use]
    pub fn close_reason(&self) -> Option<LinkLost> {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.close_reason(),
            Carrier::Tcp(tcp) => tcp.mux().close_reason(),
            Carrier::Memory(memory) => memory.close_reason(),
        }
    }

    /// Returns the underlying QUIC connection, for tests that bypass the link's protocol.
    #[cfg(test)]
    pub(crate) fn connection(&self) -> &quinn::Connection {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.connection(),
            Carrier::Tcp(_) | Carrier::Memory(_) => panic!("this link does not use QUIC"),
        }
    }

    /// Returns whether the link has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.close_reason().is_some()
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Peer { boot, role, remote, dialled, .. } = &self.0.peer;
        let mut debug = f.debug_struct("Link");
        debug.field("id", &self.0.id.0).field("peer", &format_args!("{boot}")).field("role", role);
        debug.field("remote", remote).field("dialled", dialled).finish_non_exhaustive()
    }
}

fn quic_stream(
    quic: &Arc<QuicCarrier>,
    (send, recv): (quinn::SendStream, quinn::RecvStream),
) -> (FrameSender, FrameReceiver) {
    (
        FrameSender::new(SendHalf::Quic(quic.outgoing().add(send), quic.clone())),
        FrameReceiver::new(RecvHalf::Quic(recv, quic.clone())),
    )
}

fn bulk_stream(parent: Arc<dyn ParentLink>, (send, recv): Halves) -> (FrameSender, FrameReceiver) {
    (FrameSender::new(SendHalf::Bulk(send, parent.clone())), FrameReceiver::new(RecvHalf::Bulk(recv, parent)))
}

fn tcp_stream(tcp: &Arc<TcpCarrier>, (send, recv): Halves) -> (FrameSender, FrameReceiver) {
    (
        FrameSender::new(SendHalf::Tcp { send, _link: tcp.clone() }),
        FrameReceiver::new(RecvHalf::Tcp { recv, _link: tcp.clone() }),
    )
}

fn memory_stream((send, recv): memory::Halves) -> (FrameSender, FrameReceiver) {
    (FrameSender::new(SendHalf::Memory(send)), FrameReceiver::new(RecvHalf::Memory(recv)))
}

/// The results of a link's handshake other than the peer's identity.
#[derive(Default)]
pub(crate) struct HandshakeInfo {
    introduction: Introduction,
    certificate: Option<Arc<Certificate>>,
    /// The secret with which both ends authenticated, or `None` for an in-memory link.
    secret_id: Option<SecretId>,
}

impl HandshakeInfo {
    pub(crate) fn from_handshake(handshake: &Handshake) -> Self {
        let certificate = handshake.passport().cloned();
        Self { introduction: *handshake.introduction(), certificate, secret_id: Some(handshake.secret_id()) }
    }
}

impl Link {
    /// Returns the certificate with which the peer authenticated, or `None` if it used the secret or a worker
    /// credential.
    #[must_use]
    pub fn passport(&self) -> Option<&Arc<Certificate>> {
        self.0.handshake_info.certificate.as_ref()
    }

    /// Returns the [public key](crate::Credential::present_public) that identifies the cluster secret with
    /// which both ends authenticated. Returns `None` for an in-memory link.
    #[must_use]
    pub fn proved_by(&self) -> Option<&[u8; 32]> {
        self.0.handshake_info.secret_id.as_ref()
    }
}

/// A reference to a link that does not keep the link alive.
pub(crate) struct WeakLink(Weak<Inner>);

impl WeakLink {
    pub(crate) fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }

    pub(crate) fn upgrade(&self) -> Option<Link> {
        self.0.upgrade().map(Link)
    }
}

impl Link {
    pub(crate) fn downgrade(&self) -> WeakLink {
        WeakLink(Arc::downgrade(&self.0))
    }
}

// An on-demand check of whether a link's peer is alive.

/// The initial interval at which a liveness check polls for the peer's answer to a ping. It is short because
/// most peers are nearby.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// The maximum polling interval. At this interval the ping is also repeated, in case one was lost.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// How long the peer has to answer after an ICMP message reports its port as closed, in addition to two round
/// trips. This allows for the 25 ms by which the peer can delay an acknowledgement.
const HINT_GRACE: Duration = Duration::from_millis(50);

impl Link {
    /// Pings the peer and returns `true` as soon as it sends an authenticated response. Returns `false` if
    /// `limit` expires, if the link is lost, or shortly after the peer's host reports that its port is
    /// closed. The peer of an in-memory link is alive as long as the link is open.
    ///
    /// Cancellation safe.
    pub async fn answers(&self, limit: Duration) -> bool {
        let mut until = Instant::now() + limit;
        let mut interval = POLL_INTERVAL_MIN;
        let before = self.response_count();
        let hints = self.hints();
        let mut is_hinted = false;

        self.ping();
        while !self.is_closed() {
            if self.response_count() > before || matches!(self.0.carrier, Carrier::Memory(_)) {
                return true;
            }

            if !is_hinted && self.hints() > hints {
                // Any host can forge the ICMP message, so ping the peer once more.
                is_hinted = true;
                interval = POLL_INTERVAL_MIN;
                until = until.min(Instant::now() + HINT_GRACE + 2 * self.round_trip());
                self.ping();
            }

            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            sleep(interval.min(left)).await;
            if interval == POLL_INTERVAL_MAX {
                self.ping();
            }
            interval = (interval * 2).min(POLL_INTERVAL_MAX);
        }
        false
    }

    fn ping(&self) {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.ping(),
            Carrier::Tcp(tcp) => tcp.mux().ping(),
            Carrier::Memory(_) => {}
        }
    }

    fn response_count(&self) -> u64 {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.acknowledged(),
            Carrier::Tcp(tcp) => tcp.mux().answered(),
            Carrier::Memory(_) => 0,
        }
    }

    /// Returns the number of ICMP messages that have reported the peer's port as closed. Always 0 for TCP
    /// links, which end when the peer's process dies.
    fn hints(&self) -> u64 {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.hints(),
            Carrier::Tcp(_) | Carrier::Memory(_) => 0,
        }
    }
}
