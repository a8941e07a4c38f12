//! Carries membership messages over the links between control nodes: datagrams directly, and state syncs on a
//! stream.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Lane, NodeId};
use phalanx_jobs::wire::{Frame, Kind, Opening};
use phalanx_jobs::{Carrier, Stream};
use phalanx_membership::driver::{DatagramSocket, Incoming};
use phalanx_membership::{Channel, LinkLoss};
use phalanx_transport::{FrameReceiver, FrameSender, Link, LinkLost};
use tokio::sync::{Mutex as AsyncMutex, mpsc};

use crate::carrier::{carrier, stream};

/// The capacity of the queue of incoming messages. Excess datagrams are dropped, because gossip is repeated
/// anyway.
const INCOMING_MAX: usize = 1_024;

/// The capacity of the queue of state syncs to one peer. A peer that does not read them misses one and gets a
/// later one.
const SYNCS_WAITING_MAX: usize = 16;

struct Peer {
    link: Link,
    syncs: mpsc::Sender<Bytes>,
}

/// The [`DatagramSocket`] that runs `phalanx-membership` over links of `phalanx-transport`. Cheap to clone.
///
/// Pass one clone to `phalanx_membership::driver::drive`, and [`serve`](Self::serve) each link to another member.
#[derive(Clone)]
pub struct Gossip(Arc<Inner>);

phalanx_base::opaque_debug!(Gossip);

struct Inner {
    /// The current link to each other control node.
    peers: Mutex<SortedMap<NodeId, Peer>>,
    incoming: mpsc::Sender<Incoming>,
    inbox: AsyncMutex<mpsc::Receiver<Incoming>>,
}

impl Default for Gossip {
    fn default() -> Self {
        let (incoming, inbox) = mpsc::channel(INCOMING_MAX);
        Self(Arc::new(Inner { peers: Mutex::default(), incoming, inbox: AsyncMutex::new(inbox) }))
    }
}

impl Gossip {
    /// Gossips over `link` until it is lost, and returns the reason. This takes the link's datagrams and its streams on
    /// [`Lane::Control`]. The peer's other streams go to `on_stream`.
    pub async fn serve(
        &self,
        link: Link,
        mut on_stream: impl FnMut(Lane, FrameSender, FrameReceiver),
    ) -> LinkLost {
        let peer = &link.peer().boot.node;
        let syncs = self.link_up(link.clone(), carrier(link.clone())).await;
        let mut streams = FuturesUnordered::from_iter([syncs.boxed()]);

        let lost = loop {
            tokio::select! {
                biased;
                Some(()) = streams.next() => {}
                accepted = link.accept() => match accepted {
                    Ok((Lane::Control, sender, receiver)) => {
                        streams.push(self.clone().accept(peer.clone(), stream(sender, receiver)).boxed());
                    }
                    Ok((lane, sender, receiver)) => on_stream(lane, sender, receiver),
                    Err(lost) => break lost,
                },
                datagram = link.recv_datagram() => match datagram {
                    Ok(bytes) => self.datagram(peer, bytes),
                    Err(lost) => break lost,
                },
            }
        };

        self.link_lost(&link, &lost).await;
        lost
    }

    /// Reads a new stream, if its first frame opens a stream of state syncs.
    async fn accept(self, from: NodeId, mut stream: Stream) {
        if let Ok(Some(first)) = stream.source.next().await
            && matches!(Opening::from_frame(&first), Ok(Opening::Gossip))
        {
            self.read(from, stream).await;
        }
    }

    fn peers(&self) -> MutexGuard<'_, SortedMap<NodeId, Peer>> {
        self.0.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new link to a control node. Returns the future that sends state syncs over it, which ends
    /// with the link.
    #[doc(hidden)]
    pub async fn link_up(
        &self,
        link: Link,
        carrier: Arc<dyn Carrier>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (syncs, waiting) = mpsc::channel(SYNCS_WAITING_MAX);
        let peer = link.peer().boot.clone();
        self.peers().insert(peer.node.clone(), Peer { link, syncs });
        self.deliver(Incoming::Reachable { peer, address: None }).await;
        send_syncs(carrier, waiting)
    }

    /// Unregisters a lost link. Reports the peer as unreachable, unless a newer link has replaced this one.
    #[doc(hidden)]
    pub async fn link_lost(&self, link: &Link, lost: &LinkLost) {
        let peer = &link.peer().boot;
        let removed = {
            let mut peers = self.peers();
            let is_current = peers.get(&peer.node).is_some_and(|current| current.link.id() == link.id());
            is_current && peers.remove(&peer.node).is_some()
        };
        if removed {
            let cause = match lost {
                LinkLost::ProcessGone | LinkLost::Reset => LinkLoss::ProcessGone,
                _ => LinkLoss::Unknown,
            };
            self.deliver(Incoming::Unreachable { node: peer.node.clone(), cause }).await;
        }
    }

    /// Returns the current links to all other control nodes.
    #[doc(hidden)]
    pub fn links(&self) -> Vec<Link> {
        self.peers().values().map(|peer| peer.link.clone()).collect()
    }

    /// Returns the current link to a control node.
    #[doc(hidden)]
    pub fn link(&self, node: &NodeId) -> Option<Link> {
        self.peers().get(node).map(|peer| peer.link.clone())
    }

    /// Queues a received datagram for membership, or drops it if the queue is full.
    #[doc(hidden)]
    pub fn datagram(&self, from: &NodeId, bytes: Bytes) {
        let _ = self.0.incoming.try_send(Incoming::Datagram { from: from.clone(), bytes });
    }

    /// Reads state syncs from a stream that a peer has opened, until the stream ends.
    #[doc(hidden)]
    pub async fn read(self, from: NodeId, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.source.next().await {
            if frame.kind != Kind::Gossip as u8 {
                return;
            }
            self.deliver(Incoming::Sync { from: from.clone(), bytes: frame.body }).await;
        }
    }

    async fn deliver(&self, incoming: Incoming) {
        // This cannot fail, because `self` owns the receiver.
        let _ = self.0.incoming.send(incoming).await;
    }
}

async fn send_syncs(carrier: Arc<dyn Carrier>, mut waiting: mpsc::Receiver<Bytes>) {
    let mut stream: Option<Stream> = None;
    while let Some(payload) = waiting.recv().await {
        if stream.is_none() {
            let Ok(mut opened) = carrier.open(Lane::Control).await else { return };
            if opened.sink.send(&[Opening::Gossip.to_frame()]).await.is_err() {
                return;
            }
            stream = Some(opened);
        }
        if let Some(stream) = &mut stream
            && stream.sink.send(&[Frame { kind: Kind::Gossip as u8, body: payload }]).await.is_err()
        {
            return;
        }
    }
}

impl DatagramSocket for Gossip {
    fn send(&self, to: &NodeId, channel: Channel, payload: Bytes) {
        let peers = self.peers();
        let Some(peer) = peers.get(to) else { return };
        match channel {
            Channel::Datagram => {
                if let Err(error) = peer.link.send_datagram(payload) {
                    tracing::debug!(%to, %error, "cannot send a gossip datagram");
                }
            }
            Channel::Sync => {
                if peer.syncs.try_send(payload).is_err() {
                    tracing::debug!(%to, "dropping a state sync because the peer's queue is full");
                }
            }
        }
    }

    async fn recv(&self) -> Option<Incoming> {
        self.0.inbox.lock().await.recv().await
    }
}
