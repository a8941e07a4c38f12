//! News: best-effort broadcasts from a control node to every node, over the existing links.
//!
//! Each control node relays news that it has not seen before, so that it gets around a broken link between
//! two of them. Workers only receive it. Nothing is stored for nodes that connect later, and news for a slow
//! peer is dropped when its queue is full. Use a request for anything that must arrive.
//!
//! `relay` detects duplicates and picks the recipients. This file does the sending and receiving.

mod relay;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Lane, NodeId, Role};
use phalanx_jobs::wire::{Kind, NEWS_BYTES_MAX, NEWS_NAME_BYTES_MAX, News as Content, Opening, Published};
use phalanx_jobs::{Carrier, LinkNumber, Stream};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::links::SharedLinks;
use super::name_conflicts::NameConflicts;
use relay::Relay;

/// The capacity of the news queue to one peer. It absorbs a burst, but not a backlog.
const WAITING_MAX: usize = 64;

/// Receives a node's named events: the name of the node that emitted one, the event's name, and its payload.
pub type EventSink = Arc<dyn Fn(NodeId, String, Bytes) + Send + Sync>;

/// An error from `Control::publish`. No node has received the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The name is empty or too long.
    #[error("the name has {bytes} bytes, but must have 1 to {NEWS_NAME_BYTES_MAX}")]
    Name {
        /// The length of the name in bytes.
        bytes: usize,
    },
    /// The payload is too long.
    #[error(
        "the payload has {bytes} bytes, but the broadcast limit is {NEWS_BYTES_MAX}: send a transfer to \
         the nodes that need it"
    )]
    TooLarge {
        /// The length of the payload in bytes.
        bytes: usize,
    },
}

/// Publishes, receives and relays news: best-effort broadcasts from a control node to every node. Cheap to
/// clone.
#[derive(Clone)]
pub struct News(Arc<Inner>);

phalanx_base::opaque_debug!(News);

struct Inner {
    events: EventSink,
    links: SharedLinks,
    name_conflicts: NameConflicts,
    state: Mutex<State>,
    /// The queue of received requests to forget a worker.
    forget: mpsc::Sender<NodeId>,
}

struct State {
    relay: Relay,
    /// The queue of outgoing news for each link.
    waiting: SortedMap<LinkNumber, mpsc::Sender<Bytes>>,
}

impl News {
    /// Creates the handle for news, which are best-effort broadcasts from a control node to all nodes. Also
    /// returns the channel that receives requests to forget a worker.
    pub(crate) fn new(
        me: Boot,
        role: Role,
        events: EventSink,
        links: SharedLinks,
        name_conflicts: NameConflicts,
    ) -> (Self, mpsc::Receiver<NodeId>) {
        let (forget, forget_requests) = mpsc::channel(WAITING_MAX);
        let state = Mutex::new(State { relay: Relay::new(me, role), waiting: SortedMap::new() });
        (Self(Arc::new(Inner { events, links, name_conflicts, state, forget })), forget_requests)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new link. Returns a future that sends broadcast messages over the link, and that completes
    /// when the link ends.
    pub(crate) fn link_up(&self, carrier: Arc<dyn Carrier>) -> impl Future<Output = ()> + Send + 'static {
        let (waiting, queue) = mpsc::channel(WAITING_MAX);
        let mut state = self.state();
        state.relay.handle_link_up(carrier.id(), carrier.role());
        state.waiting.insert(carrier.id(), waiting);
        drop(state);
        send(carrier, queue)
    }

    pub(crate) fn link_lost(&self, link: LinkNumber) {
        let mut state = self.state();
        state.relay.handle_link_lost(link);
        state.waiting.remove(&link);
    }

    /// Broadcasts an application-defined message to every node.
    pub fn publish(&self, name: &str, payload: Bytes) -> Result<(), PublishError> {
        if !(1..=NEWS_NAME_BYTES_MAX).contains(&name.len()) {
            return Err(PublishError::Name { bytes: name.len() });
        }
        if payload.len() > NEWS_BYTES_MAX {
            return Err(PublishError::TooLarge { bytes: payload.len() });
        }
        self.broadcast(Content::User { name: name.to_owned(), payload });
        Ok(())
    }

    /// Broadcasts a request to forget a worker to every control node.
    pub fn forget(&self, worker: NodeId) {
        self.broadcast(Content::Forget { worker });
    }

    fn broadcast(&self, news: Content) {
        let published = self.state().relay.publish(news);
        self.receive(published, None);
    }

    /// Handles a news item (a cluster-wide broadcast), and relays it over every link except the one it came
    /// from. Ignores an item that this node has already seen.
    fn receive(&self, published: Published, from: Option<LinkNumber>) {
        {
            let mut state = self.state();
            let Some(peers) = state.relay.handle_news(&published, from) else { return };
            let frame = published.to_frame().body;
            for link in peers {
                let waiting = state.waiting.get(&link);
                if waiting.is_some_and(|waiting| waiting.try_send(frame.clone()).is_err()) {
                    tracing::debug!(?link, "dropping news because the peer's queue is full");
                }
            }
        }
        match published.news {
            Content::User { name, payload } => {
                if let Some(refused) = crate::compat::refused_boot(&name) {
                    return self.handle_name_conflict(&refused, &payload);
                }
                (self.0.events)(published.origin.node, name, payload);
            }
            // If the queue is full, the request is dropped and the operator has to repeat it.
            Content::Forget { worker } => drop(self.0.forget.try_send(worker)),
        }
    }

    /// Handles a broadcast which reports that the node process `refused` was rejected because its name is in
    /// use. Only two kinds of nodes act on it: control nodes, because that process might dial them too, and
    /// nodes that have the same name.
    fn handle_name_conflict(&self, refused: &Boot, details: &[u8]) {
        let is_concerned = self.state().relay.is_concerned_by(refused);
        if is_concerned {
            self.0.links.lock().block(Instant::now(), refused);
            self.0.name_conflicts.note(&refused.node, &String::from_utf8_lossy(details));
        }
    }

    /// Reads broadcast messages from a control node's stream until the stream ends.
    pub(crate) async fn read(self, from: LinkNumber, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.source.next().await {
            match Published::from_frame(&frame) {
                Ok(published) if published.is_within_bounds() => self.receive(published, Some(from)),
                _ => return,
            }
        }
    }
}

async fn send(carrier: Arc<dyn Carrier>, mut waiting: mpsc::Receiver<Bytes>) {
    let mut stream: Option<Stream> = None;
    while let Some(body) = waiting.recv().await {
        if stream.is_none() {
            let Ok(mut opened) = carrier.open(Lane::Event).await else { return };
            if opened.sink.send(&[Opening::News.to_frame()]).await.is_err() {
                return;
            }
            stream = Some(opened);
        }
        let frame = phalanx_jobs::wire::Frame { kind: Kind::Published as u8, body };
        if let Some(stream) = &mut stream
            && stream.sink.send(&[frame]).await.is_err()
        {
            return;
        }
    }
}
