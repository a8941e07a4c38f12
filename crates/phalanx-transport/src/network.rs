//! Traits that abstract over sockets, so that a simulator can replace the network and nothing else.
//!
//! The interface supports what fast UDP needs: several datagrams per call, congestion marks, and the local
//! address of each datagram. An in-memory network can ignore these features and use the defaults. TCP support
//! is optional too.

use std::fmt::Debug;
use std::future::{Future, ready};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};

use crate::proxy::FindingProxy;

/// A network on which sockets can be created.
pub trait Network: Send + Sync + 'static {
    /// Binds a UDP socket to `listen`. Port 0 lets the operating system choose a port.
    ///
    /// # Errors
    /// Returns the operating system's error, for example if the port is in use.
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>>;

    /// Returns the network's TCP implementation, which links use if UDP is blocked, or `None` if it has no
    /// TCP.
    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        None
    }
}

/// An ordered, bidirectional byte stream, such as a TCP connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// The future returned by [`Tcp::connect`], which resolves to a connection.
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn ByteStream>>> + Send>>;

/// The TCP side of a [`Network`], which creates listeners and outgoing connections.
pub trait Tcp: Send + Sync + 'static {
    /// Starts listening for TCP connections on `listen`.
    ///
    /// # Errors
    /// Returns the operating system's error, for example if the port is in use.
    fn listen(&self, listen: SocketAddr) -> io::Result<Box<dyn TcpListener>>;

    /// Connects to `address` from the local address `from`, or from any local address if `from` is
    /// unspecified. Dropping the future cancels the attempt.
    fn connect(&self, from: IpAddr, address: SocketAddr) -> Connecting;

    /// Finds the HTTP proxy, if any, through which WebSocket connections to `address` must go. `name` is the
    /// peer's host name, if known.
    fn web_proxy(&self, name: Option<&str>, address: SocketAddr) -> FindingProxy {
        let _ = (name, address);
        Box::pin(ready(Ok(None)))
    }
}

/// A listener that accepts TCP connections until it is dropped.
pub trait TcpListener: Send + Sync + 'static {
    /// Polls for the next connection and its remote address.
    ///
    /// # Errors
    /// Returns the operating system's error. The next call may succeed.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>>;

    /// Returns the address that the listener is bound to.
    ///
    /// # Errors
    /// Returns the operating system's error, or [`io::ErrorKind::Unsupported`] if the network does not
    /// provide the address.
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Explicit congestion notification (RFC 3168) of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CongestionMark {
    /// The sender supports ECN, code point ECT(0).
    Ect0,
    /// The sender supports ECN, code point ECT(1).
    Ect1,
    /// A router on the path was congested.
    Congested,
}

/// Datagrams to send in one call.
#[derive(Debug, Clone)]
pub struct Transmit<'a> {
    /// The address to send the datagrams to.
    pub destination: SocketAddr,
    /// The ECN mark to set on the datagrams.
    pub mark: Option<CongestionMark>,
    /// One datagram, or several of `segment_bytes` each, of which the last may be shorter.
    pub contents: &'a [u8],
    /// The size of each datagram if `contents` holds several.
    pub segment_bytes: Option<usize>,
    /// The local address to send from.
    pub source: Option<IpAddr>,
}

/// Metadata about the datagrams received into one buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Received {
    /// The sender's address.
    pub source: SocketAddr,
    /// How many bytes of the buffer are filled.
    pub bytes: usize,
    /// The size of each datagram if the buffer holds several, of which the last may be shorter. Otherwise
    /// equal to `bytes`.
    pub segment_bytes: usize,
    /// The ECN mark on the datagrams.
    pub mark: Option<CongestionMark>,
    /// The local address that the datagrams were sent to.
    pub destination: Option<IpAddr>,
}

impl Default for Received {
    /// Returns a placeholder to be overwritten by a receive call.
    fn default() -> Self {
        let source = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0);
        Self { source, bytes: 0, segment_bytes: 0, mark: None, destination: None }
    }
}

/// A future that resolves when a socket may be able to send another datagram.
pub type Writable = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// The future returned by [`UdpSocket::unreachable`], which resolves to an address whose port is closed.
pub type Unreachable = Pin<Box<dyn Future<Output = SocketAddr> + Send>>;

/// A UDP socket that any number of tasks send on and one receives from.
pub trait UdpSocket: Send + Sync + Debug + 'static {
    /// Sends datagrams without blocking. After [`io::ErrorKind::WouldBlock`], await
    /// [`writable`](Self::writable) and retry.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the send buffer is full. Any other error only loses these datagrams.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()>;

    /// Returns a future that resolves when the socket may be able to send. Each caller gets an independent
    /// future. An in-memory network is always ready.
    fn writable(self: Arc<Self>) -> Writable;

    /// Receives datagrams into `buffers` and describes each filled buffer in `received`. Returns the number
    /// of buffers filled.
    ///
    /// # Errors
    /// An error ends the endpoint unless it concerns only one peer, such as
    /// [`io::ErrorKind::ConnectionRefused`].
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [Received],
    ) -> Poll<io::Result<usize>>;

    /// Waits for the next ICMP port-unreachable message and returns the address it concerns. A host sends one
    /// when the process that had the port is dead. Treat it only as a hint, since any host can forge it. Only
    /// one caller may wait at a time, and hints may be lost while none does. On a network without such
    /// messages, the future never resolves.
    ///
    /// Cancellation safe.
    fn unreachable(self: Arc<Self>) -> Unreachable {
        Box::pin(std::future::pending())
    }

    /// Returns the address that the socket is bound to.
    ///
    /// # Errors
    /// Returns the operating system's error.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Returns the maximum number of datagrams in one [`Transmit`].
    fn transmit_segments_max(&self) -> usize {
        1
    }

    /// Returns the maximum number of datagrams that [`poll_recv`](Self::poll_recv) puts into one buffer.
    fn receive_segments_max(&self) -> usize {
        1
    }

    /// Returns the largest datagram that can be sent to `towards` without fragmentation, or `None` if
    /// unknown. Datagrams above the usual Ethernet size are tried only if this limit allows them.
    fn datagram_bytes_max(&self, towards: SocketAddr) -> Option<usize> {
        let _ = towards;
        None
    }

    /// Returns whether the network may fragment datagrams. If so, path MTU discovery is disabled.
    fn may_fragment(&self) -> bool {
        false
    }
}
