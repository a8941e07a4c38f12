//! Serves the MQTT clients of workers. A worker multiplexes them on one stream of its link, and they are
//! admitted like socket clients.

use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::wire::{TOPICS_ROOM_BYTES, TopicsPiece, TopicsSays};
use phalanx_jobs::{CarrierLost, FrameSink, FrameSource, Stream};
use phalanx_mqtt::WorkerClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, mpsc};

use super::auth::AuthMethod;
use super::connection::Acceptor;
use super::rules;
use super::slots::ConnectionSlots;
use crate::{Inbox, Topics};

/// The size of the pipe between a client's connection and the stream, in each direction.
const PIPE_BYTES: usize = 64 << 10;

/// The maximum size of a chunk. The worker's other clients get a turn after each chunk.
const CHUNK_BYTES_MAX: usize = 16 << 10;

/// The maximum number of chunks queued for the stream, across all clients. Further data stays in the clients'
/// mailboxes.
const CHUNKS_MAX: usize = 8;

/// The placeholder address for a worker whose link has none.
const UNKNOWN_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The connection slots for the MQTT clients that run on workers. They are separate from other clients'
/// slots, and unlimited, because these clients use no file descriptors.
static SLOTS: LazyLock<Arc<ConnectionSlots>> = LazyLock::new(|| Arc::new(ConnectionSlots::new(usize::MAX)));

impl Topics {
    /// Serves a worker's clients until its stream ends. The link has already authenticated the worker.
    pub(crate) async fn serve_worker(&self, worker: &NodeId, address: Option<SocketAddr>, stream: Stream) {
        // Load the rules first, or the worker's first clients would be wrongly denied.
        rules::follow(&self.0).await;
        let Stream { sink, source } = stream;
        let (chunks, outgoing) = mpsc::channel(CHUNKS_MAX);
        let (add, added) = mpsc::channel(1);
        let clients = WorkerClients {
            worker: worker.clone(),
            address: address.unwrap_or(UNKNOWN_ADDRESS),
            inbox: self.0.clone(),
            connections: SortedMap::new(),
            add,
        };
        // When one of these ends, all of the worker's connections end.
        tokio::select! {
            biased;
            () = clients.read_stream(source) => {}
            () = write_stream(sink, outgoing) => {}
            () = forward_all(added, chunks) => {}
        }
    }
}

/// The connected clients of one worker.
struct WorkerClients {
    worker: NodeId,
    address: SocketAddr,
    inbox: Inbox,
    connections: SortedMap<u32, Inbound>,
    /// Hands each new connection to the task that forwards the connection's output to the worker.
    add: mpsc::Sender<Outbound>,
}

/// The receiving side of the connection of an MQTT client that runs on a worker.
struct Inbound {
    pipe: WriteHalf<DuplexStream>,
    /// The client's flow-control credit: the number of additional bytes that it will accept.
    credit: Arc<Semaphore>,
}

/// The outbound side of a worker client's connection.
struct Outbound {
    client: u32,
    pipe: ReadHalf<DuplexStream>,
    credit: Arc<Semaphore>,
}

impl WorkerClients {
    /// Dispatches the worker's frames to the clients' connections, until the stream ends or the worker
    /// violates the protocol.
    async fn read_stream(mut self, mut source: Box<dyn FrameSource>) {
        while let Ok(Some(frame)) = source.next().await {
            let Ok(TopicsPiece { client, says: content }) = TopicsPiece::from_frame(&frame) else { return };
            match content {
                TopicsSays::Bytes(bytes) => {
                    if !self.connections.contains_key(&client) && self.open(client).await.is_none() {
                        return;
                    }
                    if let Some(inbound) = self.connections.get_mut(&client) {
                        // Writes to a closed connection are dropped. The client is notified of the close
                        // separately.
                        let _ = inbound.pipe.write_all(&bytes).await;
                    }
                }
                TopicsSays::End => {
                    if let Some(mut inbound) = self.connections.remove(&client) {
                        let _ = inbound.pipe.shutdown().await;
                    }
                }
                TopicsSays::Room(bytes) => {
                    if let Some(inbound) = self.connections.get(&client) {
                        let more =
                            (TOPICS_ROOM_BYTES as usize).saturating_sub(inbound.credit.available_permits());
                        inbound.credit.add_permits(more.min(bytes as usize));
                    }
                }
            }
        }
    }

    /// Opens a connection for a client. Returns `None` if the number is out of range or this node is
    /// stopping.
    async fn open(&mut self, client: u32) -> Option<()> {
        let auth = AuthMethod::Worker(WorkerClient::new(self.worker.as_str(), client)?);
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        let (reader, writer) = tokio::io::split(ours);
        let credit = Arc::new(Semaphore::new(TOPICS_ROOM_BYTES as usize));
        self.add.send(Outbound { client, pipe: reader, credit: credit.clone() }).await.ok()?;
        self.connections.insert(client, Inbound { pipe: writer, credit });
        let (inbox, slots) = (self.inbox.clone(), SLOTS.clone());
        let (connection, slot) = (inbox.next_connection(), slots.begin_handshake().await);
        let acceptor = Arc::new(Acceptor { proxies: Vec::new(), tls: None, web: None, auth, slots, inbox });
        let serving = acceptor.serve(connection, Box::new(theirs), self.address, slot);
        self.inbox.context().spawn.spawn_topics(Box::pin(serving));
        Some(())
    }
}

/// Forwards the output of all connections.
async fn forward_all(mut added: mpsc::Receiver<Outbound>, chunks: mpsc::Sender<TopicsPiece>) {
    let mut all = FuturesUnordered::new();
    loop {
        let next = async {
            if all.next().await.is_none() {
                pending().await
            }
        };
        tokio::select! {
            biased;
            outbound = added.recv() => match outbound {
                Some(outbound) => all.push(outbound.forward(chunks.clone())),
                None => return,
            },
            () = next => {}
        }
    }
}

impl Outbound {
    /// Forwards one connection's output to the client, as far as the client's flow-control credit allows.
    /// Sends an end marker when the output ends.
    async fn forward(mut self, chunks: mpsc::Sender<TopicsPiece>) {
        let client = self.client;
        while let Some(bytes) = self.next().await {
            if chunks.send(TopicsPiece { client, says: TopicsSays::Bytes(bytes) }).await.is_err() {
                return;
            }
        }
        // If the stream is gone, the client already knows that the connection has ended.
        let _ = chunks.send(TopicsPiece { client, says: TopicsSays::End }).await;
    }

    async fn next(&mut self) -> Option<Bytes> {
        // The semaphore is never closed.
        self.credit.acquire().await.ok()?.forget();
        let more = self.credit.available_permits().min(CHUNK_BYTES_MAX - 1);
        let mut bytes = BytesMut::new();
        let count = (&mut self.pipe).take(more as u64 + 1).read_buf(&mut bytes).await.ok()?;
        // Nothing else consumes credit, so these permits are still available.
        self.credit.forget_permits(count.saturating_sub(1));
        (count > 0).then(|| bytes.freeze())
    }
}

/// Writes the queued chunks to the worker's stream.
async fn write_stream(mut sink: Box<dyn FrameSink>, mut chunks: mpsc::Receiver<TopicsPiece>) {
    let mut next = Vec::with_capacity(CHUNKS_MAX);
    while chunks.recv_many(&mut next, CHUNKS_MAX).await > 0 {
        let frames: Vec<_> = next.drain(..).map(|chunk| chunk.to_frame()).collect();
        if let Err(CarrierLost) = sink.send(&frames).await {
            return;
        }
    }
}
