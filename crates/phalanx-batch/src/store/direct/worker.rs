//! A worker's routes, and the store through which its items use them.
//!
//! A worker never asks for a route. Without one, a transfer waits for the relay. The scheduler sends the route before
//! it relays anything, and the transfer then starts again.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use phalanx_base::Spawn;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, ContentError, InputRequest};
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_node::internal::{Node, NodeContext, Service, SharedLinks, reachable_ip};
use tokio::sync::watch;
use tokio::time::Instant;

use super::connections::Connections;
use super::inputs::Inputs;
use super::listener::listen;
use super::protocol::{CONNECTION_LIFETIME, Call, Listing, PeersClass, Purpose, ROUTE_LIFETIME, Route};
use super::recent::Recent;
use super::storage::Storage;
use crate::store::FileServer;
use crate::store::streams::Owner;
use crate::store::transfer::encode;

#[derive(Default)]
pub(super) struct HeldRoute {
    pub(super) route: Route,
    /// Whether the upstream worker has lacked a chunk. It is then too far ahead, too slow or gone.
    has_missed: AtomicBool,
}

/// A worker's part in direct transfers.
pub(crate) struct Peers {
    pub(super) started: Instant,
    pub(super) storage: Storage,
    pub(super) recent: Recent,
    pub(super) inputs: Inputs,
    owner: Arc<Owner>,
    /// The routes, each after its expiry.
    routes: watch::Sender<SortedMap<Purpose, (Instant, Arc<HeldRoute>)>>,
}

impl Peers {
    /// Starts accepting routes, and also peers if the node listens for them.
    pub(crate) fn start(cx: &mut NodeContext, store: Option<FileServer>) -> Arc<Self> {
        let environment = cx.environment.clone();
        let connections = Connections::new(Box::new(move || environment.ticket_dialler()), cx.spawn.clone());
        let peers = Self::new(Storage { connections, local: store.map(|it| (cx.boot.node.clone(), it.0)) });
        let listing = cx.tickets.take().map(|listener| {
            let (host, secret, peers) =
                ((listener.address, cx.boot.generation), listener.secret, peers.clone());
            cx.spawn.spawn(Box::pin(listen(peers.clone(), listener, cx.spawn.clone())));
            cx.spawn.spawn(Box::pin(async move { peers.recent.expire().await }));
            Listing { host, secret, uptime: Duration::ZERO }
        });
        let handler =
            Handler { peers: peers.clone(), listing, address: cx.task_address, links: Arc::default() };
        cx.class::<PeersClass>(handler.clone());
        cx.add(handler);
        peers
    }

    pub(super) fn new(storage: Storage) -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            owner: Owner::new(storage.connections.spawn.clone()),
            storage,
            recent: Recent::default(),
            inputs: Inputs::default(),
            routes: Default::default(),
        })
    }

    /// Returns the store for the items of a batch, which falls back to the worker's owner, and then to `courier`.
    pub(crate) fn store(
        self: &Arc<Self>,
        batch: BatchId,
        courier: Arc<dyn ChunkStore>,
    ) -> Arc<dyn ChunkStore> {
        let relay = self.owner.store(batch, courier);
        Arc::new(ItemStore { peers: self.clone(), batch, relay, is_common: false })
    }

    pub(super) fn route(&self, purpose: Purpose) -> Option<Arc<HeldRoute>> {
        self.routes
            .borrow()
            .get(&purpose)
            .filter(|(expiry, _)| Instant::now() < *expiry)
            .map(|it| it.1.clone())
    }

    pub(super) fn set_route(&self, purpose: Purpose, route: Route) {
        let lifetime = match purpose {
            Purpose::Items(_) => ROUTE_LIFETIME,
            // This route must outlast the writers' routes.
            Purpose::Replication(_) => ROUTE_LIFETIME + CONNECTION_LIFETIME,
        };
        self.routes.send_modify(|routes| {
            let now = Instant::now();
            routes.retain(|_, (expiry, _)| now < *expiry);
            routes.insert(purpose, (now + lifetime, Arc::new(HeldRoute { route, has_missed: false.into() })));
        });
    }
}

#[derive(Clone)]
struct Handler {
    peers: Arc<Peers>,
    listing: Option<Listing>,
    /// The configured address at which other machines reach this one.
    address: Option<IpAddr>,
    links: Arc<OnceLock<SharedLinks>>,
}

impl Handler {
    fn describe(&self) -> Option<Listing> {
        let (mut listing, links) = (self.listing.clone()?, self.links.get()?);
        let socket = &mut listing.host.0;
        socket.set_ip(self.address.unwrap_or_else(|| reachable_ip(socket.ip(), links)));
        Some(Listing { uptime: self.peers.started.elapsed(), ..listing })
    }
}

impl Service for Handler {
    fn attach(&self, node: &Node) {
        self.links.get_or_init(|| node.links.clone());
        self.peers.owner.attach(node);
    }
}

impl JobHandler<PeersClass> for Handler {
    async fn request(&self, cx: RequestContext, call: Bytes) -> Result<Bytes, Nothing> {
        match postcard::from_bytes(&call) {
            Ok(Call::Describe) => Ok(encode(&self.describe())),
            Ok(Call::Route(purpose, route)) => {
                self.peers.set_route(purpose, route);
                Ok(Bytes::new())
            }
            Ok(Call::Pass(batch, pass)) => {
                // A pass must not outlast a route, which the worker gets again only by using the courier.
                self.peers.owner.set_pass(batch, pass, ROUTE_LIFETIME);
                Ok(Bytes::new())
            }
            Err(_) => cx.refuse().await,
        }
    }
}

#[derive(Clone)]
struct ItemStore {
    peers: Arc<Peers>,
    batch: BatchId,
    relay: Arc<dyn ChunkStore>,
    /// Whether the store reads the batch's uploads.
    is_common: bool,
}

impl ItemStore {
    async fn route(&self) -> Arc<HeldRoute> {
        let mut routes = self.peers.routes.subscribe();
        loop {
            if let Some(route) = self.peers.route(Purpose::Items(self.batch)) {
                return route;
            }
            // `self` keeps the sender alive.
            let _ = routes.changed().await;
        }
    }

    async fn download(&self, held: &HeldRoute, hash: ChunkHash) -> Result<Bytes, ContentError> {
        let (HeldRoute { route, has_missed }, storage) = (held, &self.peers.storage);
        if let Some(upstream) =
            route.upstream.as_ref().filter(|_| self.is_common && !has_missed.load(Relaxed))
        {
            match storage.connections.get(upstream, hash).await {
                Some(chunk) => return Ok(chunk),
                None => has_missed.store(true, Relaxed),
            }
        }
        match storage.get(route, hash).await {
            Some(chunk) => Ok(chunk),
            None => self.relay.get(hash).await,
        }
    }
}

impl ChunkStore for ItemStore {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.put_hashed(blake3::hash(&chunk).into(), chunk)
    }

    fn put_hashed(&self, hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(async move {
            let relay = || async { self.relay.put_hashed(hash, chunk.clone()).await };
            let held = tokio::select! {
                biased;
                held = self.route() => held,
                result = relay() => return result,
            };
            match Box::pin(self.peers.storage.put(&held.route, hash, &chunk)).await {
                Some(()) => Ok(()),
                None => relay().await,
            }
        })
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move {
            let held = tokio::select! {
                biased;
                held = self.route() => held,
                result = async { self.relay.get(hash).await } => return result,
            };
            let download = Box::pin(self.download(&held, hash));
            match self.is_common && held.route.passes_on {
                true => self.peers.recent.keep((self.batch, hash), download).await,
                false => download.await,
            }
        })
    }

    fn common(&self) -> Option<Arc<dyn ChunkStore>> {
        Some(Arc::new(Self { is_common: true, ..self.clone() }))
    }

    fn request_input(&self, request: InputRequest) -> BoxFuture<'_, Result<(), ContentError>> {
        self.relay.request_input(request)
    }

    fn receive_input(&self, token: u128) -> BoxFuture<'_, BoxStream<'static, Bytes>> {
        Box::pin(self.peers.inputs.receive(self.batch, token))
    }
}
