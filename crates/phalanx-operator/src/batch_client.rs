//! The operator's side of requests about batches: a pool of connections that fails over between control nodes.
//!
//! A connection of the pool has one request at a time. All chunks share a further connection on the bulk lane, so that
//! they delay no other request.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, Shared, select_ok, try_join};
use phalanx::{Address, BatchError, BatchErrorKind, Batches, SystemEntropy};
use phalanx_base::release::Release;
use phalanx_batch::internal::{
    ArtifactRequest, Backend, BackupRequest, Pipe, PipeError, Request, Response, StorageRequest,
    with_direct_transfers,
};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::batch_service::{IDLE_TIMEOUT, OPEN};
use crate::calls::CurrentRuntime;
use crate::client::Target;
use crate::compat::batch_wire::{GREETING, Peer, decode_response};
use crate::message::{Envelope, ReplyV2, RequestV2};
use crate::{AskError, Client, ConnectError, Denied, FailureKind, Part};

/// The number of requests in flight. As many again may wait for results. Each takes one of the 64 streams of a
/// network link, which calls and transfers share.
const IN_FLIGHT_MAX: usize = 16;

/// The number of connections that stay open for reuse. They count toward the node's limit for all operators.
const IDLE_MAX: usize = 8;

/// The timeout for connecting, and for an old node's response in addition to the request's own wait.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How long a failover waits for another control node before it settles for the same one.
const FAILOVER_DELAY: Duration = Duration::from_millis(500);

impl Client {
    /// Returns a handle for submitting batches and reading their results. Use it within a tokio runtime.
    ///
    /// The handle opens its own connections, and reconnects by itself. Over the network, it fails over to any
    /// control node of the cluster.
    #[must_use]
    pub fn batches(&self) -> Batches {
        BatchClient::new(&self.target).batches
    }
}

/// A handle to the batches, and the node that it uses.
pub(crate) struct BatchClient {
    pub(crate) batches: Batches,
    #[cfg(feature = "json")]
    route: Arc<tokio::sync::Mutex<Route>>,
}

impl BatchClient {
    pub(crate) fn new(target: &Target) -> Self {
        let route =
            Arc::new(tokio::sync::Mutex::new(Route { target: target.clone(), number: 0, peers: None }));
        let backend: Arc<dyn Backend> = match target {
            Target::InProcess(service) => service.clone(),
            _ => {
                let remote = Remote {
                    route: route.clone(),
                    failed: AtomicU64::new(0),
                    idle: Mutex::default(),
                    permits: [const { Semaphore::const_new(IN_FLIGHT_MAX) }; 2],
                };
                let relay = Arc::new(Dispatcher { remote: Arc::new(remote), bulk: Mutex::default() });
                with_direct_transfers(relay, Arc::new(CurrentRuntime))
            }
        };
        Self {
            batches: Batches::new(backend, Arc::new(SystemEntropy::new()), Arc::new(CurrentRuntime)),
            #[cfg(feature = "json")]
            route,
        }
    }

    /// Returns the node that new connections go to.
    #[cfg(feature = "json")]
    pub(crate) async fn target(&self) -> Target {
        self.route.lock().await.target.clone()
    }
}

/// A backend that sends each request once.
struct Dispatcher {
    remote: Arc<Remote>,
    bulk: Mutex<Option<BulkConnection>>,
}

/// The connection for chunks, or the attempt to open it. An old node has no pipe.
type BulkConnection = Shared<BoxFuture<'static, Result<(Option<Pipe>, Node), BatchError>>>;

/// The pool of connections.
struct Remote {
    /// The lock is held while connecting, so that concurrent requests share one failover.
    route: Arc<tokio::sync::Mutex<Route>>,
    /// The routes with a lower number have failed.
    failed: AtomicU64,
    idle: Mutex<Vec<Connection>>,
    /// The permits of requests that respond at once, and of those that wait.
    permits: [Semaphore; 2],
}

/// The node that new connections go to.
struct Route {
    target: Target,
    number: u64,
    /// The addresses of the cluster's control nodes, once they are known.
    peers: Option<Vec<Address>>,
}

struct Connection {
    transport: Transport,
    node: Node,
    used: Instant,
}

enum Transport {
    Pipe(Pipe),
    /// The plain messages of 0.1.13.
    Messages(Client),
}

/// The other end of a connection.
#[derive(Clone)]
struct Node {
    target: Target,
    peer: Peer,
    route: u64,
}

impl Connection {
    fn new(client: Client, peer: Peer, route: u64) -> Self {
        let node = Node { target: client.target.clone(), peer, route };
        let transport = if peer.has_pipe {
            let (pipe, driver) = Pipe::new(client.into_frames());
            drop(tokio::spawn(driver));
            Transport::Pipe(pipe)
        } else {
            Transport::Messages(client)
        };
        Self { transport, node, used: Instant::now() }
    }
}

impl Node {
    async fn call(&self, pipe: &Pipe, message: Bytes) -> Result<Bytes, BatchError> {
        pipe.call(message).await.map_err(|error| {
            let refusal =
                if let Target::Network(operator, _) = &self.target { operator.refusal() } else { None };
            match (refusal, error) {
                (Some(why), _) => BatchError::new(BatchErrorKind::Denied, why),
                (None, PipeError::Closed) => unavailable(AskError::Closed),
                (None, PipeError::Stalled) => unavailable(AskError::TimedOut),
            }
        })
    }
}

fn decode(response: &[u8]) -> Result<Response, BatchError> {
    decode_response(response).map_err(|error| request_error(error.into()))?
}

fn unavailable(error: impl std::fmt::Display) -> BatchError {
    BatchError::new(BatchErrorKind::Unavailable, error)
}

fn connect_error(error: ConnectError) -> BatchError {
    match matches!(error, ConnectError::Denied { .. }) || Denied::is_told_by(&error.to_string()) {
        true => BatchError::new(BatchErrorKind::Denied, error),
        false => unavailable(error),
    }
}

fn request_error(error: AskError) -> BatchError {
    match error {
        AskError::Failed(failure) if failure.kind == FailureKind::NotUnderstood => BatchError::new(
            BatchErrorKind::Unsupported,
            "this node is too old for batches: upgrade it, or connect to an upgraded control node",
        ),
        AskError::Failed(failure) if failure.kind == FailureKind::Refused => {
            BatchError::new(BatchErrorKind::Denied, failure)
        }
        AskError::Wire(_) | AskError::Unexpected => {
            BatchError::new(BatchErrorKind::Unsupported, AskError::Unexpected)
        }
        error => unavailable(error),
    }
}

/// Opens a connection for batches. Over the network, also returns the addresses of the control nodes if
/// `wants_peers`.
async fn open(target: Target, wants_peers: bool) -> Result<(Client, Peer, Option<Vec<Address>>), BatchError> {
    let wants_peers = wants_peers && matches!(target, Target::Network(..));
    let mut client = Client::connect(target.clone()).await.map_err(connect_error)?;
    // A stream of its own saves a round trip.
    let peers = async {
        if !wants_peers {
            return Ok(None);
        }
        let mut client = Client::connect(target.clone()).await.map_err(connect_error)?;
        let Part::Control(control) = client.status().await.map_err(request_error)?.part else {
            return Ok(None);
        };
        Ok(Some(control.members.into_iter().flat_map(|member| member.addresses).collect()))
    };
    let envelope =
        Envelope { name: OPEN.to_owned(), parameters: GREETING.to_owned(), trace: None, body: Bytes::new() };
    let reply = async { client.request_v2(&RequestV2::Operation(envelope)).await.map_err(request_error) };
    let (peers, reply) = try_join(peers, reply).await?;
    let ReplyV2::Output(greeting) = reply else { return Err(request_error(AskError::Unexpected)) };
    client.channel.allow_large_requests();

    let mut node = Peer::from_greeting(&greeting);
    if node.release.is_none() {
        let status = Client::connect(target).await.map_err(connect_error)?.status().await;
        node.release = Release::parse(&status.map_err(request_error)?.version);
    }
    Ok((client, node, peers))
}

impl Route {
    /// Opens a connection. After a failure, it goes to the first other control node that responds, if there is one.
    async fn connect(&self, has_failed: bool) -> Result<(Client, Peer, Option<Vec<Address>>), BatchError> {
        let (Target::Network(current, dial), true) = (&self.target, has_failed) else {
            return open(self.target.clone(), self.peers.is_none()).await;
        };
        let learned = self.peers.iter().flatten().filter(|address| !dial.addresses.contains(address));
        let attempts = dial.addresses.iter().chain(learned).map(|address| {
            Box::pin(async move {
                let operator = dial.connect(std::slice::from_ref(address)).await.map_err(connect_error)?;
                if operator.peer() == current.peer() {
                    sleep(FAILOVER_DELAY).await;
                }
                // An older control node is no reason to give up, because the previous one may return.
                open(Target::Network(operator, dial.clone()), true).await.map_err(|error| {
                    match error.kind() {
                        BatchErrorKind::Unsupported => unavailable(error),
                        _ => error,
                    }
                })
            })
        });
        // The list is not empty, because one of the addresses has connected before.
        Ok(select_ok(attempts.collect::<Vec<_>>()).await?.0)
    }
}

impl Remote {
    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        let (mut idle, failed) =
            (self.idle.lock().unwrap_or_else(PoisonError::into_inner), self.failed.load(Ordering::Relaxed));
        idle.retain(|connection| {
            connection.node.route >= failed && connection.used.elapsed() < IDLE_TIMEOUT / 3
        });
        idle
    }

    async fn connection(&self) -> Result<Connection, BatchError> {
        if let Some(connection) = self.idle().pop() {
            return Ok(connection);
        }
        let mut route =
            timeout(TIMEOUT, self.route.lock()).await.map_err(|_| unavailable(AskError::TimedOut))?;
        let has_failed = route.number < self.failed.load(Ordering::Relaxed);
        let connected = timeout(TIMEOUT, Box::pin(route.connect(has_failed))).await;
        let connected = connected.unwrap_or_else(|_| Err(unavailable(AskError::TimedOut)));
        let (client, node, peers) = connected.inspect_err(|error| self.note_failure(route.number, error))?;
        let (number, peers) = (route.number + u64::from(has_failed), peers.or_else(|| route.peers.take()));
        *route = Route { target: client.target.clone(), number, peers };
        Ok(Connection::new(client, node, number))
    }

    fn release(&self, connection: Connection) {
        let mut idle = self.idle();
        if idle.len() < IDLE_MAX {
            idle.push(Connection { used: Instant::now(), ..connection });
        }
    }

    /// Opens the connection for chunks. Without a `current` route, the pool finds one.
    async fn open_bulk(
        self: Arc<Self>,
        current: Option<(Target, u64)>,
    ) -> Result<(Option<Pipe>, Node), BatchError> {
        let (mut target, route) = match current {
            Some(current) => current,
            None => {
                let connection = self.connection().await?;
                let Node { target, route, .. } = connection.node.clone();
                self.release(connection);
                (target, route)
            }
        };
        if let Target::Network(operator, _) = &mut target {
            *operator = operator.for_bulk();
        }
        let opened = timeout(TIMEOUT, Box::pin(open(target, false))).await;
        let opened = opened.unwrap_or_else(|_| Err(unavailable(AskError::TimedOut)));
        let (client, peer, _) = opened.inspect_err(|error| self.note_failure(route, error))?;
        let Connection { transport, node, .. } = Connection::new(client, peer, route);
        Ok((if let Transport::Pipe(pipe) = transport { Some(pipe) } else { None }, node))
    }

    /// Abandons a route whose node is unreachable or cut off from the quorum.
    fn note_failure(&self, route: u64, error: &BatchError) {
        if error.kind() == BatchErrorKind::Unavailable {
            self.failed.fetch_max(route + 1, Ordering::Relaxed);
        }
    }

    async fn send(&self, request: Request) -> Result<Response, BatchError> {
        let wait = match request {
            Request::Status { wait, .. } | Request::Results { wait, .. } => wait.min(TIMEOUT),
            _ => Duration::ZERO,
        };
        let _permit = self.permits[usize::from(!wait.is_zero())].acquire().await;
        let mut connection = self.connection().await?;
        let (message, route) = (connection.node.peer.encode_request(request)?, connection.node.route);
        let response = match &mut connection.transport {
            Transport::Pipe(pipe) => connection.node.call(pipe, message).await,
            Transport::Messages(client) => {
                let exchange = async {
                    client.channel.send(message).await.map_err(AskError::Broken)?;
                    client.next_bytes().await
                };
                timeout(TIMEOUT + wait, exchange)
                    .await
                    .unwrap_or(Err(AskError::TimedOut))
                    .map_err(request_error)
            }
        };
        let result = response.inspect(|_| self.release(connection)).and_then(|it| decode(&it));
        result.inspect_err(|error| self.note_failure(route, error))
    }
}

/// Runs `work` in a task. A reader of many files may stop polling some, which must not hold the pool's permits or lock.
fn in_task<T: Send + 'static>(
    work: impl Future<Output = Result<T, BatchError>> + Send + 'static,
) -> BoxFuture<'static, Result<T, BatchError>> {
    AbortOnDropHandle::new(tokio::spawn(work)).map(|result| result.map_err(unavailable)?).boxed()
}

impl Dispatcher {
    fn bulk(&self) -> BulkConnection {
        let mut bulk = self.bulk.lock().unwrap_or_else(PoisonError::into_inner);
        let failed = self.remote.failed.load(Ordering::Relaxed);
        // A prepared connection may not have been polled yet, so `peek` would miss that it has closed.
        bulk.take_if(|bulk| match bulk.clone().now_or_never() {
            Some(Ok((pipe, node))) => node.route < failed || pipe.is_some_and(|pipe| pipe.is_closed()),
            outcome => outcome.is_some(),
        });
        let open = || {
            let route = self.remote.route.try_lock().ok().filter(|route| route.number >= failed);
            in_task(self.remote.clone().open_bulk(route.map(|route| (route.target.clone(), route.number))))
                .shared()
        };
        bulk.get_or_insert_with(open).clone()
    }

    fn has_bulk_pipe(&self) -> bool {
        let bulk = self.bulk.lock().unwrap_or_else(PoisonError::into_inner);
        matches!(bulk.as_ref().and_then(Shared::peek), Some(Ok((Some(pipe), _))) if !pipe.is_closed())
    }

    async fn transfer(&self, request: Request) -> Result<Response, BatchError> {
        let (Some(pipe), node) = self.bulk().await? else {
            let remote = self.remote.clone();
            return in_task(async move { remote.send(request).await }).await;
        };
        let result = node.call(&pipe, node.peer.encode_request(request)?).await.and_then(|it| decode(&it));
        result.inspect_err(|error| self.remote.note_failure(node.route, error))
    }
}

impl Backend for Dispatcher {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, BatchError>> {
        match request {
            Request::PutChunk(..)
            | Request::GetChunk(..)
            | Request::Route(_)
            | Request::Storage(StorageRequest::Backup(BackupRequest::Get(..) | BackupRequest::Put(..)))
            | Request::Artifact { request: ArtifactRequest::Put(_), .. } => Box::pin(self.transfer(request)),
            // After an upload, the bulk connection is idle and has the larger congestion window.
            Request::Add { is_last: true, .. } if self.has_bulk_pipe() => Box::pin(self.transfer(request)),
            _ => Box::pin(self.remote.send(request)),
        }
    }

    fn prepare_transfers(&self) {
        drop(self.bulk());
    }
}
