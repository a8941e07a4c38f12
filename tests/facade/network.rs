//! A custom network that wraps the system's sockets.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use phalanx::TokioNetwork;
use phalanx::seams::{
    ByteStream, Connecting, Network, Received, Tcp, TcpListener, Transmit, UdpSocket, Unreachable, Writable,
};

/// A [`Network`] that counts the datagrams that its sockets send.
#[derive(Clone, Default)]
pub struct Sockets {
    sent: Arc<AtomicU64>,
}

impl Sockets {
    /// Returns the number of send calls so far.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

impl Network for Sockets {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        Ok(Arc::new(Socket { inner: TokioNetwork.bind(listen)?, sent: self.sent.clone() }))
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        Some(Arc::new(Streams(TokioNetwork.tcp()?)))
    }
}

#[derive(Debug)]
struct Socket {
    inner: Arc<dyn UdpSocket>,
    sent: Arc<AtomicU64>,
}

impl UdpSocket for Socket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.sent.fetch_add(1, Ordering::Relaxed);
        self.inner.try_send(transmit)
    }

    fn writable(self: Arc<Self>) -> Writable {
        self.inner.clone().writable()
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [Received],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(cx, buffers, received)
    }

    fn unreachable(self: Arc<Self>) -> Unreachable {
        self.inner.clone().unreachable()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

struct Streams(Arc<dyn Tcp>);

impl Tcp for Streams {
    fn listen(&self, listen: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        Ok(Box::new(Listener(self.0.listen(listen)?)))
    }

    fn connect(&self, from: IpAddr, address: SocketAddr) -> Connecting {
        self.0.connect(from, address)
    }
}

struct Listener(Box<dyn TcpListener>);

impl TcpListener for Listener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        self.0.poll_accept(cx)
    }
}
