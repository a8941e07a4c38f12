//! A test network that wraps real sockets and can drop packets and inject ICMP messages.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::{Mutex as AsyncMutex, mpsc};

use crate::network::{Network, Received, Tcp, Transmit, UdpSocket, Unreachable, Writable};
use crate::network_tokio::TokioNetwork;

/// A network of real sockets that can drop UDP datagrams and report forged ICMP port-unreachable messages.
#[derive(Debug, Clone)]
pub(crate) struct Liar {
    forge: mpsc::Sender<SocketAddr>,
    forged: Arc<AsyncMutex<mpsc::Receiver<SocketAddr>>>,
    mute: Arc<AtomicBool>,
    /// The maximum size of a datagram that is delivered, in bytes.
    longest: Arc<AtomicUsize>,
    /// The maximum datagram size reported for the first hop, or 0 to report the real one.
    first_hop: usize,
}

impl Liar {
    pub(crate) fn new() -> Self {
        let (forge, forged) = mpsc::channel(1000);
        let longest = Arc::new(AtomicUsize::new(usize::MAX));
        Self { forge, forged: Arc::new(AsyncMutex::new(forged)), mute: Arc::default(), longest, first_hop: 0 }
    }

    /// Makes the network report that its first hop carries datagrams of up to `bytes` bytes.
    pub(crate) fn with_first_hop(self, bytes: usize) -> Self {
        Self { first_hop: bytes, ..self }
    }

    /// Drops all UDP datagrams from now on.
    pub(crate) fn mute(&self) {
        self.mute.store(true, Ordering::SeqCst);
    }

    /// Drops outgoing datagrams longer than `bytes` from now on.
    pub(crate) fn swallow_longer_than(&self, bytes: usize) {
        self.longest.store(bytes, Ordering::SeqCst);
    }

    /// Reverses [`block`](Self::block).
    pub(crate) fn unmute(&self) {
        self.mute.store(false, Ordering::SeqCst);
    }

    /// Injects an ICMP port-unreachable message for `address`.
    pub(crate) fn say_dead(&self, address: SocketAddr) {
        self.forge.try_send(address).unwrap();
    }
}

impl Network for Liar {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        Ok(Arc::new(LyingSocket { real: TokioNetwork.bind(listen)?, liar: self.clone() }))
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        TokioNetwork.tcp()
    }
}

#[derive(Debug)]
struct LyingSocket {
    real: Arc<dyn UdpSocket>,
    liar: Liar,
}

impl UdpSocket for LyingSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let is_long = transmit.contents.len() > self.liar.longest.load(Ordering::SeqCst);
        if is_long || self.liar.mute.load(Ordering::SeqCst) { Ok(()) } else { self.real.try_send(transmit) }
    }
    fn datagram_bytes_max(&self, towards: SocketAddr) -> Option<usize> {
        match self.liar.first_hop {
            0 => self.real.datagram_bytes_max(towards),
            bytes => Some(bytes),
        }
    }
    fn writable(self: Arc<Self>) -> Writable {
        self.real.clone().writable()
    }
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [Received],
    ) -> Poll<io::Result<usize>> {
        loop {
            let count = ready!(self.real.poll_recv(cx, buffers, received))?;
            if !self.liar.mute.load(Ordering::SeqCst) {
                return Poll::Ready(Ok(count));
            }
        }
    }
    fn unreachable(self: Arc<Self>) -> Unreachable {
        let forged = self.liar.forged.clone();
        Box::pin(async move { forged.lock().await.recv().await.unwrap() })
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.real.local_addr()
    }
}
