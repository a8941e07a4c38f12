//! In-memory connections from MQTT clients to the listeners of the simulated control nodes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::BytesMut;
use phalanx_transport::{ByteStream, Connecting, Network, Tcp, TcpListener, UdpSocket};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;

use super::packet::{Reply, Request};
use crate::properties::name;
use crate::world::World;

/// The address of every listener and client. A listener without authentication must be on loopback.
pub(super) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1883);

/// The buffer size in each direction. No client writes this much before it gives up on a node.
const BUFFER_BYTES: usize = 1 << 20;

/// The number of connections that can wait to be accepted.
const BACKLOG_MAX: usize = 128;

/// The sending end of a listener's backlog.
pub(super) type Backlog = mpsc::Sender<DuplexStream>;

/// A network that consists of one TCP listener.
#[derive(Clone)]
pub(super) struct Listener(Arc<Mutex<mpsc::Receiver<DuplexStream>>>);

impl Listener {
    pub(super) fn new() -> (Backlog, Self) {
        let (backlog, accepted) = mpsc::channel(BACKLOG_MAX);
        (backlog, Self(Arc::new(Mutex::new(accepted))))
    }
}

impl Network for Listener {
    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        Some(Arc::new(self.clone()))
    }
}

impl Tcp for Listener {
    fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        Ok(Box::new(self.clone()))
    }

    fn connect(&self, _: IpAddr, _: SocketAddr) -> Connecting {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

impl TcpListener for Listener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        match self.0.lock().unwrap_or_else(PoisonError::into_inner).poll_recv(cx) {
            Poll::Ready(Some(stream)) => Poll::Ready(Ok((Box::new(stream), ADDRESS))),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

/// The client's end of a connection. Adds every packet to the run's trace.
pub(super) struct Connection {
    world: Arc<World>,
    /// The names of the client and the node.
    label: String,
    is_v5: bool,
    stream: DuplexStream,
    input: BytesMut,
}

impl Connection {
    /// Connects to a listener. Returns `None` if its node has stopped or its backlog is full.
    pub(super) fn open(world: &Arc<World>, backlog: &Backlog, label: String, is_v5: bool) -> Option<Self> {
        let (stream, accepted) = tokio::io::duplex(BUFFER_BYTES);
        backlog.try_send(accepted).ok()?;
        Some(Self { world: world.clone(), label, is_v5, stream, input: BytesMut::new() })
    }

    pub(super) fn trace(&self, line: std::fmt::Arguments<'_>) {
        self.world.trace.add(self.world.clock.elapsed(), format_args!("mqtt {} {line}", self.label));
    }

    /// Sends a packet. If the connection is closed, the next [`receive`](Self::receive) reports that.
    pub(super) async fn send(&mut self, request: Request<'_>) {
        self.trace(format_args!("sends {request:?}"));
        let _ = self.stream.write_all(&request.encode(self.is_v5)).await;
    }

    /// Returns the next packet, or `None` once the connection is closed. Cancellation safe.
    pub(super) async fn receive(&mut self) -> Option<Reply> {
        loop {
            match Reply::take(&mut self.input, self.is_v5) {
                Some(Ok(reply)) => {
                    self.trace(format_args!("receives {reply:?}"));
                    return Some(reply);
                }
                Some(Err(bytes)) => {
                    let what = format!("{} received the malformed packet {bytes:?}", self.label);
                    self.world.history.violated(name::MQTT_PROTOCOL, what);
                    return None;
                }
                None => self.stream.read_buf(&mut self.input).await.ok().filter(|count| *count > 0)?,
            };
        }
    }
}
