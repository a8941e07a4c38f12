//! The real network: tokio's sockets, driven through quinn-udp so that segmentation offload (GSO, GRO) and
//! ECN work where the operating system supports them.
//!
//! On Linux, the socket's error queue (`error_queue`) reports peers whose port is closed. Enabling it has two
//! costs. An error about one datagram fails the next call, whichever peer that call concerns, so such calls
//! are retried. Also, tokio treats the first error as the write side closing, so its write readiness is
//! unreliable from then on.

mod buffers;
#[cfg(target_os = "linux")]
mod error_queue;
#[cfg(target_os = "linux")]
mod route;
mod tcp;

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{BATCH_SIZE, EcnCodepoint, RecvMeta, UdpSocketState};
use tokio::io::{Interest, Ready};

#[cfg(target_os = "linux")]
use crate::network::Unreachable;
use crate::network::{CongestionMark, Network, Received, Tcp, Transmit, UdpSocket, Writable};
use tcp::TokioTcp;
#[cfg(test)]
pub(crate) use tcp::find as find_proxy;

/// The maximum number of tries to send one datagram. A send can fail with an error that an earlier datagram
/// left on the socket, and each failed try clears one such error. More errors than this indicate a flood, so
/// the datagram is then dropped.
const TRIES_MAX: usize = 4;

/// How long to wait before retrying when the send buffer is full and tokio's write readiness can no longer be
/// trusted. This is one sixteenth of the time needed to drain the buffer at 1 Gbit/s.
const FULL_BUFFER_BACKOFF: Duration = Duration::from_millis(1);

/// Whether one receive call fills as many buffers as it can (`recvmmsg`). If so, a short batch means that the
/// socket is drained, so no extra call is needed to get `WouldBlock`. The extra call would add 5% to the time
/// of a small request.
const RECEIVES_BATCHES: bool = cfg!(target_os = "linux");

/// The real network. Sockets must be bound inside a tokio runtime with I/O enabled.
///
/// A socket bound to `[::]` also serves IPv4 if that is the operating system's default, as on Linux.
#[derive(Debug, Clone, Copy, Default)]
pub struct TokioNetwork;

impl Network for TokioNetwork {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        let socket = std::net::UdpSocket::bind(listen)?;
        let state = UdpSocketState::new((&socket).into())?;
        buffers::enlarge(&state, &socket);
        #[cfg(target_os = "linux")]
        if let Err(error) = error_queue::enable(&socket) {
            tracing::debug!(%error, "cannot enable ICMP error reports on the socket; dead peers are detected only by the \
                 idle timeout");
        }
        let io = tokio::net::UdpSocket::from_std(socket)?;
        Ok(Arc::new(TokioSocket { io, state, is_full: AtomicBool::new(false) }))
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        Some(Arc::new(TokioTcp))
    }
}

#[derive(Debug)]
struct TokioSocket {
    io: tokio::net::UdpSocket,
    state: UdpSocketState,
    /// Whether the last send failed because the send buffer was full.
    is_full: AtomicBool,
}

impl TokioSocket {
    fn send(&self, transmit: &quinn::udp::Transmit<'_>) -> io::Result<()> {
        let mut outcome = Ok(());
        for _ in 0..TRIES_MAX {
            outcome = self.state.try_send((&self.io).into(), transmit);
            match &outcome {
                Err(error) if concerns_earlier_datagram(error) => {}
                _ => break,
            }
        }
        outcome
    }
}

/// Returns whether `error` may concern an earlier datagram, possibly one sent to another peer. Only Linux
/// reports such errors on unconnected sockets.
fn concerns_earlier_datagram(error: &io::Error) -> bool {
    #[cfg(target_os = "linux")]
    return error_queue::is_from_network(error);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = error;
        false
    }
}

impl UdpSocket for TokioSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let transmit = quinn::udp::Transmit {
            destination: transmit.destination,
            ecn: transmit.mark.map(to_quinn),
            contents: transmit.contents,
            segment_size: transmit.segment_bytes,
            src_ip: transmit.source,
        };
        let outcome = self.io.try_io(Interest::WRITABLE, || self.send(&transmit));
        let is_full = outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        if is_full {
            self.is_full.store(true, Ordering::Relaxed);
        }
        outcome
    }

    fn writable(self: Arc<Self>) -> Writable {
        Box::pin(async move {
            if self.is_full.load(Ordering::Relaxed) {
                let ready = self.io.ready(Interest::WRITABLE).await?;
                if (ready & Ready::WRITABLE).is_empty() {
                    tokio::time::sleep(FULL_BUFFER_BACKOFF).await;
                }
                self.is_full.store(false, Ordering::Relaxed);
            }
            Ok(())
        })
    }

    #[cfg(target_os = "linux")]
    fn unreachable(self: Arc<Self>) -> Unreachable {
        Box::pin(async move {
            // Fails only when the runtime shuts down.
            while self.io.ready(Interest::ERROR).await.is_ok() {
                match self.io.try_io(Interest::ERROR, || error_queue::read(&self.io)) {
                    Ok(Some(address)) => return address,
                    // The queued error was not a port-unreachable message, or the queue is empty.
                    Ok(None) => tokio::task::yield_now().await,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => {
                        tracing::debug!(%error, "cannot read the socket's error queue");
                        break;
                    }
                }
            }
            std::future::pending().await
        })
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [Received],
    ) -> Poll<io::Result<usize>> {
        let batch_size = buffers.len().min(received.len()).min(BATCH_SIZE);
        loop {
            ready!(self.io.poll_recv_ready(cx))?;

            let mut meta = [RecvMeta::default(); BATCH_SIZE];
            let mut count = 0;
            let outcome = self.io.try_io(Interest::READABLE, || {
                count = self.state.recv(
                    (&self.io).into(),
                    &mut buffers[..batch_size],
                    &mut meta[..batch_size],
                )?;
                // Returning `WouldBlock` here clears only the readiness that tokio saw before the call, so a
                // datagram that has arrived since is not missed.
                if RECEIVES_BATCHES && count < batch_size {
                    Err(io::ErrorKind::WouldBlock.into())
                } else {
                    Ok(())
                }
            });

            match outcome {
                _ if count > 0 => {
                    for (to, from) in received.iter_mut().zip(&meta).take(count) {
                        *to = Received {
                            source: from.addr,
                            bytes: from.len,
                            segment_bytes: from.stride,
                            mark: from.ecn.map(from_quinn),
                            destination: from.dst_ip,
                        };
                    }
                    return Poll::Ready(Ok(count));
                }
                Ok(()) => return Poll::Ready(Ok(0)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if concerns_earlier_datagram(&error) => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn transmit_segments_max(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn receive_segments_max(&self) -> usize {
        self.state.gro_segments()
    }

    #[cfg(target_os = "linux")]
    fn datagram_bytes_max(&self, towards: SocketAddr) -> Option<usize> {
        route::datagram_bytes_max(towards)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

fn to_quinn(mark: CongestionMark) -> EcnCodepoint {
    match mark {
        CongestionMark::Ect0 => EcnCodepoint::Ect0,
        CongestionMark::Ect1 => EcnCodepoint::Ect1,
        CongestionMark::Congested => EcnCodepoint::Ce,
    }
}

fn from_quinn(mark: EcnCodepoint) -> CongestionMark {
    match mark {
        EcnCodepoint::Ect0 => CongestionMark::Ect0,
        EcnCodepoint::Ect1 => CongestionMark::Ect1,
        EcnCodepoint::Ce => CongestionMark::Congested,
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
