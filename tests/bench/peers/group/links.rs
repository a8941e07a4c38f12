//! A member's links to its peers, and the tasks that serve them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use phalanx_membership::LinkLoss;
use phalanx_membership::driver::Incoming;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::frame::{self, Packet};

/// The capacity of the send queue of each TCP connection.
const SYNC_QUEUE_CAPACITY: usize = 16;

/// How long a TCP connection may be idle before it is closed. Few connections need to stay open, because a
/// member exchanges state with only a few peers at a time.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The number of `Hello` packets to send to an address before giving up.
const HELLOS_MAX: usize = 25;
const HELLO_INTERVAL: Duration = Duration::from_millis(200);

/// A member to which a link exists.
struct Peer {
    boot: Boot,
    address: SocketAddr,
    /// The queue of the task that owns the TCP connection, if one was opened.
    syncs: Option<mpsc::Sender<Bytes>>,
}

#[derive(Default)]
struct Table {
    peers: BTreeMap<NodeId, Peer>,
    nodes: BTreeMap<SocketAddr, NodeId>,
    dialling: BTreeSet<SocketAddr>,
}

/// One member's links to other members.
pub(super) struct Links {
    boot: Boot,
    socket: UdpSocket,
    table: Mutex<Table>,
    incoming: mpsc::Sender<Incoming>,
    tasks: Mutex<JoinSet<()>>,
}

impl Links {
    /// Creates an empty set of links. Messages received over TCP are sent to `incoming`.
    pub(super) fn new(boot: Boot, socket: UdpSocket, incoming: mpsc::Sender<Incoming>) -> Self {
        Self { boot, socket, table: Mutex::default(), incoming, tasks: Mutex::default() }
    }

    pub(super) fn socket(&self) -> &UdpSocket {
        &self.socket
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Spawns a task that is aborted when the member is killed.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }

    /// Aborts all tasks, which closes every TCP connection.
    pub(super) async fn abort_all(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        tasks.shutdown().await;
    }

    /// Requests a link to `address`, unless one exists or is already being requested.
    pub(super) fn dial(self: &Arc<Self>, address: SocketAddr) {
        let mut table = self.table();
        if !table.nodes.contains_key(&address) && table.dialling.insert(address) {
            self.spawn(self.clone().send_hellos(address));
        }
    }

    async fn send_hellos(self: Arc<Self>, address: SocketAddr) {
        let hello = Packet::Hello(self.boot.clone()).encode();
        for _ in 0..HELLOS_MAX {
            if self.table().nodes.contains_key(&address) {
                break;
            }
            // Treat a failed send like a lost packet.
            let _ = self.socket.send_to(&hello, address).await;
            sleep(HELLO_INTERVAL).await;
        }
        self.table().dialling.remove(&address);
    }

    /// Handles a UDP packet and returns the resulting input for the membership protocol, if any.
    pub(super) fn handle(&self, packet: &[u8], from: SocketAddr) -> Option<Incoming> {
        match Packet::decode(packet)? {
            Packet::Hello(boot) => {
                // If the send fails, the peer repeats its `Hello`.
                let _ = self.socket.try_send_to(&Packet::Welcome(self.boot.clone()).encode(), from);
                self.link(boot, from)
            }
            Packet::Welcome(boot) => self.link(boot, from),
            Packet::Gossip(body) => {
                let from = self.table().nodes.get(&from)?.clone();
                Some(Incoming::Datagram { from, bytes: Bytes::copy_from_slice(body) })
            }
        }
    }

    fn link(&self, boot: Boot, address: SocketAddr) -> Option<Incoming> {
        let mut table = self.table();
        if table.peers.get(&boot.node).is_some_and(|peer| peer.boot == boot) {
            return None;
        }
        table.nodes.insert(address, boot.node.clone());
        table.peers.insert(boot.node.clone(), Peer { boot: boot.clone(), address, syncs: None });
        Some(Incoming::Reachable { peer: boot, address: Some(address.into()) })
    }

    /// Removes the link to `boot` and reports the peer as unreachable.
    async fn lose(&self, boot: &Boot) {
        {
            let mut table = self.table();
            if table.peers.get(&boot.node).is_none_or(|peer| peer.boot != *boot) {
                return;
            }
            if let Some(peer) = table.peers.remove(&boot.node) {
                table.nodes.remove(&peer.address);
            }
        }
        let unreachable = Incoming::Unreachable { node: boot.node.clone(), cause: LinkLoss::Unknown };
        // The receiver is gone only if the member has stopped.
        let _ = self.incoming.send(unreachable).await;
    }

    /// Sends a datagram on a best-effort basis.
    pub(super) fn send_datagram(&self, to: &NodeId, payload: &[u8]) {
        let address = self.table().peers.get(to).map(|peer| peer.address);
        if let Some(address) = address {
            let _ = self.socket.try_send_to(&Packet::Gossip(payload).encode(), address);
        }
    }

    /// Sends a message over the TCP connection to a peer, opening the connection if necessary.
    pub(super) fn send_sync(self: &Arc<Self>, to: &NodeId, payload: Bytes) {
        let mut table = self.table();
        let Some(peer) = table.peers.get_mut(to) else { return };
        let payload = match peer.syncs.as_ref().map(|syncs| syncs.try_send(payload.clone())) {
            Some(Ok(())) => return,
            // The peer is not reading. It misses this state exchange and catches up with the next.
            Some(Err(mpsc::error::TrySendError::Full(_))) => return,
            Some(Err(mpsc::error::TrySendError::Closed(payload))) => payload,
            None => payload,
        };
        let (syncs, waiting) = mpsc::channel(SYNC_QUEUE_CAPACITY);
        // The channel is new, so it cannot be full.
        let _ = syncs.try_send(payload);
        peer.syncs = Some(syncs);
        self.spawn(self.clone().write(peer.boot.clone(), peer.address, waiting));
    }

    async fn write(self: Arc<Self>, to: Boot, address: SocketAddr, waiting: mpsc::Receiver<Bytes>) {
        if self.write_all(address, waiting).await.is_err() {
            self.lose(&to).await;
        }
    }

    async fn write_all(&self, address: SocketAddr, mut waiting: mpsc::Receiver<Bytes>) -> io::Result<()> {
        let mut stream = TcpStream::connect(address).await?;
        // Disable Nagle's algorithm, which would hold back the first message until the node name that
        // precedes it is acknowledged.
        stream.set_nodelay(true)?;
        frame::write(&mut stream, self.boot.node.as_str().as_bytes()).await?;
        while let Some(payload) = next(&mut waiting).await {
            frame::write(&mut stream, &payload).await?;
        }
        stream.shutdown().await
    }

    /// Accepts TCP connections and spawns a reader for each.
    pub(super) async fn accept(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            self.spawn(self.clone().read(stream));
        }
    }

    async fn read(self: Arc<Self>, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        let Ok(name) = frame::read(&mut stream).await else { return };
        let Some(from) = std::str::from_utf8(&name).ok().and_then(|name| name.parse::<NodeId>().ok()) else {
            return;
        };
        while let Ok(bytes) = frame::read(&mut stream).await {
            if self.incoming.send(Incoming::Sync { from: from.clone(), bytes }).await.is_err() {
                return;
            }
        }
    }
}

/// Returns the next queued message. After [`IDLE_MAX`] without one, closes the queue and returns `None` once
/// it is empty.
async fn next(waiting: &mut mpsc::Receiver<Bytes>) -> Option<Bytes> {
    match timeout(IDLE_MAX, waiting.recv()).await {
        Ok(payload) => payload,
        Err(_) => {
            waiting.close();
            waiting.recv().await
        }
    }
}
