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
pub(crate) struct FaultyNetwork {
    forge: mpsc::Sender<SocketAddr>,
    forged: Arc<AsyncMutex<mpsc::Receiver<SocketAddr>>>,
    is_blocked: Arc<AtomicBool>,
    /// The maximum size of a datagram that is delivered, in bytes.
    bytes_max: Arc<AtomicUsize>,
    /// The maximum datagram size that this network reports for the first hop of a path, or 0 to report the
    /// real size.
    first_hop: usize,
}

impl FaultyNetwork {
    pub(crate) fn new() -> Self {
        let (forge, forged) = mpsc::channel(1000);
        let bytes_max = Arc::new(AtomicUsize::new(usize::MAX));
        Self {
            forge,
            forged: Arc::new(AsyncMutex::new(forged)),
            is_blocked: Arc::default(),
            bytes_max,
            first_hop: 0,
        }
    }

    /// Makes the network report that its first hop carries datagrams of up to `bytes` bytes.
    pub(crate) fn with_first_hop(self, bytes: usize) -> Self {
        Self { first_hop: bytes, ..self }
    }

    /// Drops all UDP datagrams from now on.
    pub(crate) fn block(&self) {
        self.is_blocked.store(true, Ordering::SeqCst);
    }

    /// Drops outgoing datagrams longer than `bytes` from now on.
    pub(crate) fn drop_longer_than(&self, bytes: usize) {
        self.bytes_max.store(bytes, Ordering::SeqCst);
    }

    /// Reverses [`block`](Self::block).
    pub(crate) fn unblock(&self) {
        self.is_blocked.store(false, Ordering::SeqCst);
    }

    /// Injects an ICMP port-unreachable message for `address`.
    pub(crate) fn inject_unreachable(&self, address: SocketAddr) {
        self.forge.try_send(address).unwrap();
    }
}

impl Network for FaultyNetwork {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        Ok(Arc::new(FaultySocket { real: TokioNetwork.bind(listen)?, network: self.clone() }))
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        TokioNetwork.tcp()
    }
}

#[derive(Debug)]
struct FaultySocket {
    real: Arc<dyn UdpSocket>,
    network: FaultyNetwork,
}

impl UdpSocket for FaultySocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let is_long = transmit.contents.len() > self.network.bytes_max.load(Ordering::SeqCst);
        if is_long || self.network.is_blocked.load(Ordering::SeqCst) {
            Ok(())
        } else {
            self.real.try_send(transmit)
        }
    }
    fn datagram_bytes_max(&self, towards: SocketAddr) -> Option<usize> {
        match self.network.first_hop {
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
            if !self.network.is_blocked.load(Ordering::SeqCst) {
                return Poll::Ready(Ok(count));
            }
        }
    }
    fn unreachable(self: Arc<Self>) -> Unreachable {
        let forged = self.network.forged.clone();
        Box::pin(async move { forged.lock().await.recv().await.unwrap() })
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.real.local_addr()
    }
}
