//! A custom carrier for networks that block UDP. Each node tunnels its datagrams over a TCP connection to a
//! relay, like a VPN. Two clusters share the relay and use the same virtual addresses, which exist on no real
//! interface. At the end, the example prints the traffic that the relay forwarded.
//!
//! The carrier only replaces `Environment::network`. The datagrams are encrypted and authenticated end to
//! end, and Phalanx tolerates their loss or duplication. The relay therefore does not need to be trusted, and
//! reads only the addresses.
//!
//! ```text
//! cargo run -p examples --bin custom_carrier
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use phalanx::prelude::*;
use phalanx::{Environment, Network};
use phalanx_transport::{Received, Transmit, UdpSocket, Writable};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tracing_subscriber::filter::LevelFilter;

/// The ID and name of each cluster. The relay uses the ID to keep their traffic apart.
const CLUSTERS: [(u32, &str); 2] = [(1, "harbour"), (2, "station")];

/// The virtual addresses of the nodes, which are the same in both clusters.
const ATHENS: &str = "10.77.0.1:7000";
const SPARTA: &str = "10.77.0.2:7000";
const CAMERA: &str = "10.77.0.9:7000";

/// The capacity of each datagram queue. A full queue drops datagrams, like that of a network card.
const QUEUE_CAPACITY: usize = 1_024;

/// A datagram with its source and destination, as sent through the tunnel.
#[derive(Serialize, Deserialize)]
struct Packet {
    from: SocketAddr,
    to: SocketAddr,
    contents: Bytes,
}

/// The custom carrier. Its sockets send their datagrams to the relay over TCP.
struct Tunnel {
    relay: SocketAddr,
    cluster: u32,
}

impl Network for Tunnel {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        let connection = std::net::TcpStream::connect(self.relay)?;
        connection.set_nonblocking(true)?;
        connection.set_nodelay(true)?;
        let (reader, writer) = TcpStream::from_std(connection)?.into_split();
        let (send, outgoing) = mpsc::channel(QUEUE_CAPACITY);
        let (arrived, incoming) = mpsc::channel(QUEUE_CAPACITY);
        let hello = postcard::to_vec(&(self.cluster, listen)).map_err(io::Error::other)?;
        send.try_send(hello).map_err(io::Error::other)?;
        tokio::spawn(write_frames(writer, outgoing));
        tokio::spawn(async move { read_frames(reader, |frame| drop(arrived.try_send(frame))).await });
        Ok(Arc::new(TunnelSocket { local: listen, outgoing: send, incoming: Mutex::new(incoming) }))
    }
}

/// A node's end of a tunnel. Dropping it closes the TCP connection.
#[derive(Debug)]
struct TunnelSocket {
    local: SocketAddr,
    outgoing: mpsc::Sender<Vec<u8>>,
    /// Frames from the relay. The `UdpSocket` contract guarantees that only one task reads them.
    incoming: Mutex<mpsc::Receiver<Vec<u8>>>,
}

impl UdpSocket for TunnelSocket {
    /// Queues a datagram, or drops it as UDP would if the queue is full. The socket is therefore always
    /// writable.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let contents = Bytes::copy_from_slice(transmit.contents);
        let packet = Packet { from: self.local, to: transmit.destination, contents };
        let _ = self.outgoing.try_send(postcard::to_vec(&packet).map_err(io::Error::other)?);
        Ok(())
    }

    fn writable(self: Arc<Self>) -> Writable {
        Box::pin(std::future::ready(Ok(())))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [Received],
    ) -> Poll<io::Result<usize>> {
        let mut incoming = self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
        let (Some(buffer), Some(received)) = (buffers.first_mut(), received.first_mut()) else {
            return Poll::Ready(Ok(0));
        };
        loop {
            let Some(frame) = ready!(incoming.poll_recv(cx)) else {
                // The relay is gone. An error would stop the node, so behave like a network that is down
                // instead.
                return Poll::Pending;
            };
            let Ok(Packet { from, contents, .. }) = postcard::from_bytes(&frame) else { continue };
            let Some(target) = buffer.get_mut(..contents.len()) else { continue };
            target.copy_from_slice(&contents);
            let bytes = contents.len();
            *received = Received { source: from, bytes, segment_bytes: bytes, ..Received::default() };
            return Poll::Ready(Ok(1));
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

/// Writes each frame to the TCP connection as a two-byte length followed by the contents.
async fn write_frames(mut writer: OwnedWriteHalf, mut frames: mpsc::Receiver<Vec<u8>>) {
    while let Some(frame) = frames.recv().await {
        let Ok(length) = u16::try_from(frame.len()) else { continue };
        let written = [&length.to_be_bytes(), frame.as_slice()].concat();
        if writer.write_all(&written).await.is_err() {
            break;
        }
    }
}

async fn read_frames(mut reader: OwnedReadHalf, mut on_frame: impl FnMut(Vec<u8>)) {
    while let Some(frame) = read_frame(&mut reader).await {
        on_frame(frame);
    }
}

async fn read_frame(reader: &mut OwnedReadHalf) -> Option<Vec<u8>> {
    let mut frame = vec![0; usize::from(reader.read_u16().await.ok()?)];
    reader.read_exact(&mut frame).await.ok()?;
    Some(frame)
}

/// A route through the relay: cluster ID, source address and destination address.
type Route = (u32, SocketAddr, SocketAddr);

/// Forwards datagrams between tunnels and counts the traffic on each route.
#[derive(Clone, Default)]
struct Relay(Arc<Mutex<Switch>>);

#[derive(Default)]
struct Switch {
    tunnels: BTreeMap<(u32, SocketAddr), mpsc::Sender<Vec<u8>>>,
    /// Per route: the number of datagrams, their total bytes, and the number of datagrams dropped.
    traffic: BTreeMap<Route, (u64, u64, u64)>,
}

impl Relay {
    fn lock(&self) -> MutexGuard<'_, Switch> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn serve(self, listener: TcpListener) {
        while let Ok((connection, _)) = listener.accept().await {
            tokio::spawn(self.clone().serve_one(connection));
        }
    }

    /// Serves one node's tunnel. The first frame contains the node's cluster ID and virtual address.
    async fn serve_one(self, connection: TcpStream) {
        let (mut reader, writer) = connection.into_split();
        let Some(hello) = read_frame(&mut reader).await else { return };
        let Ok(end) = postcard::from_bytes::<(u32, SocketAddr)>(&hello) else { return };
        let (send, outgoing) = mpsc::channel(QUEUE_CAPACITY);
        self.lock().tunnels.insert(end, send);
        tokio::spawn(write_frames(writer, outgoing));
        read_frames(reader, |frame| self.forward(end, frame)).await;
        self.lock().tunnels.remove(&end);
    }

    /// Forwards a datagram within its cluster. Drops it if its source address is not that of the tunnel.
    fn forward(&self, (cluster, from): (u32, SocketAddr), frame: Vec<u8>) {
        let Ok(packet) = postcard::from_bytes::<Packet>(&frame) else { return };
        let Switch { tunnels, traffic } = &mut *self.lock();
        let (datagrams, bytes, lost) = traffic.entry((cluster, from, packet.to)).or_default();
        *datagrams += 1;
        *bytes += packet.contents.len() as u64;
        let end = tunnels.get(&(cluster, packet.to)).filter(|_| packet.from == from);
        *lost += u64::from(end.is_none_or(|end| end.try_send(frame).is_err()));
    }
}

job_class! {
    /// A job class whose request returns a picture.
    struct Camera = "camera", version 1 { request: () => String }
}

/// A cluster whose nodes use virtual addresses that only the relay can route.
struct Cluster {
    athens: Control,
    sparta: Control,
    camera: Worker,
}

impl Cluster {
    async fn start(relay: SocketAddr, number: u32, name: &'static str) -> Result<Self, Box<dyn Error>> {
        let mut environment = Environment::real()?;
        environment.network = Arc::new(Tunnel { relay, cluster: number });
        let secret = Secret::random();
        let control = |id: &str, listen: &str, peers: &str| {
            let builder = Control::builder(name, &secret).id(id).listen(listen).peers(peers);
            builder.expected_controls(2).environment(environment.clone()).start()
        };
        let athens = control("athens", ATHENS, SPARTA).await?;
        let sparta = control("sparta", SPARTA, ATHENS).await?;
        let camera = Worker::builder(name, secret.worker_credential())
            .id("camera")
            .listen(CAMERA)
            .peers([ATHENS, SPARTA])
            .environment(environment)
            .job::<Camera>(request_fn(async move |cx: RequestContext, ()| {
                Ok(format!("a picture of the {name} by {}", cx.worker()))
            }))
            .start()
            .await?;
        camera.wait_ready().await?;
        Ok(Self { athens, sparta, camera })
    }

    async fn shutdown(self) {
        self.camera.shutdown().await;
        self.sparta.shutdown().await;
        self.athens.shutdown().await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let at = listener.local_addr()?;
    let relay = Relay::default();
    tokio::spawn(relay.clone().serve(listener));
    println!("the relay is at {at}, over TCP");

    let mut clusters = Vec::new();
    for (number, name) in CLUSTERS {
        let cluster = Cluster::start(at, number, name).await?;
        // Call through both control nodes. One of them does not own the worker and must forward the call.
        for control in [&cluster.athens, &cluster.sparta] {
            let picture = control.worker(cluster.camera.id()).request::<Camera>(()).await?;
            assert_eq!(
                picture,
                format!("a picture of the {name} by camera"),
                "the response should come from the same cluster"
            );
            println!("{name}: {} at {} received {picture}", control.id(), control.local_addr());
        }
        clusters.push(cluster);
    }
    for cluster in clusters {
        cluster.shutdown().await;
    }

    println!("\ntraffic through the relay:");
    for ((number, from, to), (datagrams, bytes, lost)) in &relay.lock().traffic {
        println!(
            "  cluster {number}: {from:<15} -> {to:<15} {datagrams:>4} datagrams, {bytes:>6} bytes, {lost} lost"
        );
    }
    let carried =
        |number| relay.lock().traffic.keys().filter(|(cluster_id, ..)| *cluster_id == number).count();
    assert!(
        CLUSTERS.iter().all(|(number, _)| carried(*number) >= 4),
        "all traffic should go through the relay"
    );
    Ok(())
}
