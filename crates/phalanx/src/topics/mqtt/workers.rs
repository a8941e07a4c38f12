//! Serves the MQTT clients of workers. A worker multiplexes them on one stream of its link, and they are
//! admitted like socket clients.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::wire::{TOPICS_ROOM_BYTES, TopicsPiece, TopicsSays};
use phalanx_jobs::{CarrierLost, FrameSink, FrameSource, Stream};
use phalanx_mqtt::WorkerClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, mpsc};

use super::connection::Entrance;
use super::places::Places;
use super::proof::Proof;
use super::rules;
use crate::topics::{Inbox, Topics};

/// The size of the pipe between a client's connection and the stream, in each direction.
const PIPE_BYTES: usize = 64 << 10;

/// The maximum size of a chunk. The worker's other clients get a turn after each chunk.
const PIECE_BYTES_MAX: usize = 16 << 10;

/// The number of chunks, from all clients, queued for the stream. Further data stays in the mailboxes.
const PIECES_MAX: usize = 8;

/// The placeholder address for a worker whose link has none.
const NOWHERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Separate, unlimited slots for workers' clients, which use no file descriptors.
static PLACES: LazyLock<Arc<Places>> = LazyLock::new(|| Arc::new(Places::new(usize::MAX)));

impl Topics {
    /// Serves a worker's clients until its stream ends. The link has already authenticated the worker.
    pub(crate) async fn serve_worker(&self, worker: &NodeId, address: Option<SocketAddr>, stream: Stream) {
        // Load the rules first, or the worker's first clients would be wrongly denied.
        rules::follow(&self.0).await;
        let Stream { sink, source } = stream;
        let (pieces, to_say) = mpsc::channel(PIECES_MAX);
        let (add, added) = mpsc::channel(1);
        let visitors = Visitors {
            worker: worker.clone(),
            address: address.unwrap_or(NOWHERE),
            inbox: self.0.clone(),
            present: BTreeMap::new(),
            add,
        };
        // When one of these ends, all of the worker's connections end.
        tokio::select! {
            biased;
            () = visitors.hear(source) => {}
            () = say(sink, to_say) => {}
            () = pass_all_on(added, pieces) => {}
        }
    }
}

/// The connected clients of one worker.
struct Visitors {
    worker: NodeId,
    address: SocketAddr,
    inbox: Inbox,
    present: BTreeMap<u32, Visitor>,
    /// The channel for new connections whose output must be forwarded to the worker.
    add: mpsc::Sender<Leaving>,
}

/// The inbound side of a worker client's connection.
struct Visitor {
    pipe: WriteHalf<DuplexStream>,
    /// The number of additional bytes that the client will accept.
    room: Arc<Semaphore>,
}

/// The outbound side of a worker client's connection.
struct Leaving {
    client: u32,
    pipe: ReadHalf<DuplexStream>,
    room: Arc<Semaphore>,
}

impl Visitors {
    /// Dispatches the worker's frames to the clients' connections, until the stream ends or the worker
    /// violates the protocol.
    async fn hear(mut self, mut source: Box<dyn FrameSource>) {
        while let Ok(Some(frame)) = source.next().await {
            let Ok(TopicsPiece { client, says }) = TopicsPiece::from_frame(&frame) else { return };
            match says {
                TopicsSays::Bytes(bytes) => {
                    if !self.present.contains_key(&client) && self.let_in(client).await.is_none() {
                        return;
                    }
                    if let Some(visitor) = self.present.get_mut(&client) {
                        // Writes to a closed connection are dropped. The client is notified of the close
                        // separately.
                        let _ = visitor.pipe.write_all(&bytes).await;
                    }
                }
                TopicsSays::End => {
                    if let Some(mut visitor) = self.present.remove(&client) {
                        let _ = visitor.pipe.shutdown().await;
                    }
                }
                TopicsSays::Room(bytes) => {
                    if let Some(visitor) = self.present.get(&client) {
                        let more =
                            (TOPICS_ROOM_BYTES as usize).saturating_sub(visitor.room.available_permits());
                        visitor.room.add_permits(more.min(bytes as usize));
                    }
                }
            }
        }
    }

    /// Opens a connection for a client. Returns `None` if the number is out of range or this node is
    /// stopping.
    async fn let_in(&mut self, client: u32) -> Option<()> {
        let proof = Proof::Worker(WorkerClient::new(self.worker.as_str(), client)?);
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        let (reader, writer) = tokio::io::split(ours);
        let room = Arc::new(Semaphore::new(TOPICS_ROOM_BYTES as usize));
        self.add.send(Leaving { client, pipe: reader, room: room.clone() }).await.ok()?;
        self.present.insert(client, Visitor { pipe: writer, room });
        let (inbox, places) = (self.inbox.clone(), PLACES.clone());
        let (connection, place) = (inbox.next_connection(), places.introduce().await);
        let entrance = Arc::new(Entrance { tls: None, web: None, proof, places, inbox });
        let serving = entrance.serve(connection, Box::new(theirs), self.address, place);
        self.inbox.parts().spawn.spawn_topics(Box::pin(serving));
        Some(())
    }
}

/// Forwards the output of all connections.
async fn pass_all_on(mut added: mpsc::Receiver<Leaving>, pieces: mpsc::Sender<TopicsPiece>) {
    let mut all = FuturesUnordered::new();
    loop {
        let next = async {
            if all.next().await.is_none() {
                pending().await
            }
        };
        tokio::select! {
            biased;
            leaving = added.recv() => match leaving {
                Some(leaving) => all.push(leaving.pass_on(pieces.clone())),
                None => return,
            },
            () = next => {}
        }
    }
}

impl Leaving {
    /// Forwards one connection's output within the client's credit, followed by an end marker.
    async fn pass_on(mut self, pieces: mpsc::Sender<TopicsPiece>) {
        let client = self.client;
        while let Some(bytes) = self.next().await {
            if pieces.send(TopicsPiece { client, says: TopicsSays::Bytes(bytes) }).await.is_err() {
                return;
            }
        }
        // If the stream is gone, the client already knows that the connection has ended.
        let _ = pieces.send(TopicsPiece { client, says: TopicsSays::End }).await;
    }

    async fn next(&mut self) -> Option<Bytes> {
        // The semaphore is never closed.
        self.room.acquire().await.ok()?.forget();
        let more = self.room.available_permits().min(PIECE_BYTES_MAX - 1);
        let mut bytes = BytesMut::new();
        let count = (&mut self.pipe).take(more as u64 + 1).read_buf(&mut bytes).await.ok()?;
        // Nothing else consumes credit, so these permits are still available.
        self.room.forget_permits(count.saturating_sub(1));
        (count > 0).then(|| bytes.freeze())
    }
}

/// Writes the queued chunks to the worker's stream.
async fn say(mut sink: Box<dyn FrameSink>, mut pieces: mpsc::Receiver<TopicsPiece>) {
    let mut next = Vec::with_capacity(PIECES_MAX);
    while pieces.recv_many(&mut next, PIECES_MAX).await > 0 {
        let frames: Vec<_> = next.drain(..).map(|piece| piece.to_frame()).collect();
        if let Err(CarrierLost) = sink.send(&frames).await {
            return;
        }
    }
}
