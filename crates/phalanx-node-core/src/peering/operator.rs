//! Operator connections: clients that send requests to a control node over the network, and authenticate with
//! the cluster's secret or a certificate.
//!
//! An operator is not a member of the cluster. It gets no gossip, hosts and runs nothing, and its link is not
//! in the link table. The messages on its streams are defined in the crate `phalanx-operator`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Address, Boot, Generation, Host, Lane, NodeId, Role};
use phalanx_consensus::internal::Verdict;
use phalanx_jobs::wire::Frame;
use phalanx_jobs::{CarrierLost, FrameSink, Stream};
use phalanx_transport::{
    AdmitAll, Certificate, CloseReason, Credential, Endpoint, EndpointConfig, FrameCaps, FrameReceiver,
    FrameSender, Link, LinkLost, LocalNode, Login, Secret, StreamError,
};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, SetOnce, mpsc};

use super::dial_target::resolve_targets;
use super::follower::Follower;
use super::operator_requests::{OperatorQuestion, OperatorRequestHandler, REQUESTS_WAITING_MAX};
use crate::error::{ConnectError, StartError};
use crate::link::certificate::{CERTIFICATE_INVALID, SECRET_RETIRED};
use crate::runtime::caller_spawn::CallerSpawn;
use crate::runtime::environment::Environment;
use crate::runtime::store::Store;
use phalanx_adapters::internal::Trust;

/// The capacity of the queue of operator streams that wait to be accepted.
const STREAMS_WAITING_MAX: usize = 16;

/// The capacity of the queue of refused logins that wait to be audited.
const REFUSALS_WAITING_MAX: usize = 64;

/// The frame kind of every operator message. The body identifies the type of the message.
const MESSAGE: u8 = 1;

/// The maximum size of a message in bytes, enough for one page of a long list.
const MESSAGE_BYTES_MAX: u32 = 1 << 20;

/// The first wire version in which a control node accepts an operator's streams on the bulk lane.
const BULK_STREAMS_SINCE: u16 = 8;

static CAPS: FrameCaps = FrameCaps::new().with(MESSAGE, MESSAGE_BYTES_MAX);

/// A bidirectional message stream between an operator and a control node. It ends when either end is dropped.
pub struct OperatorStream {
    link: Link,
    sender: FrameSender,
    receiver: FrameReceiver,
    trust: Trust,
}

phalanx_base::opaque_debug!(OperatorStream);

impl OperatorStream {
    /// The maximum size of a message in bytes.
    pub const MESSAGE_BYTES_MAX: usize = MESSAGE_BYTES_MAX as usize;

    /// Returns the name and generation of the peer.
    #[must_use]
    pub fn peer(&self) -> &Boot {
        &self.link.peer().boot
    }

    /// Returns the peer's certificate, or `None` if it authenticated with the cluster's secret, which grants
    /// all permissions.
    #[must_use]
    pub fn passport(&self) -> Option<&Arc<Certificate>> {
        self.link.passport()
    }

    /// Returns whether the operator's login accepts this node's history, and so may make changes here.
    #[doc(hidden)]
    #[must_use]
    pub fn trust(&self) -> Trust {
        self.trust.clone()
    }

    /// Returns the peer's release, which clients announce since version 0.1.15.
    #[doc(hidden)]
    #[must_use]
    pub fn release(&self) -> Option<phalanx_base::release::Release> {
        self.link.introduction().release
    }

    /// Returns the peer's network address.
    #[must_use]
    pub fn remote(&self) -> Option<SocketAddr> {
        self.link.remote()
    }

    /// Sends a message. Not cancellation safe: a dropped call may have sent part of the message, which leaves
    /// the stream unusable.
    ///
    /// # Errors
    /// Returns [`StreamError`] if the stream has failed. It cannot be used afterwards.
    pub async fn send(&mut self, message: Bytes) -> Result<(), StreamError> {
        self.sender.send(MESSAGE, message).await
    }

    /// Closes the sending half, which signals that no more messages follow.
    pub fn finish(&mut self) {
        // This fails only if the stream has already ended.
        let _ = self.sender.finish();
    }

    /// Converts the stream into one that carries the frames of calls and transfers, within the size limits of
    /// their kinds. Both ends must first agree on this by a message. The returned stream keeps the link open.
    #[must_use]
    pub fn into_frames(self) -> Stream {
        let Self { link, sender, receiver, .. } = self;
        let Stream { sink, source } = phalanx_adapters::internal::stream(sender, receiver);
        Stream { sink: Box::new(SinkWithLink { sink, _link: link }), source }
    }

    /// Waits for the next message. Returns `None` once the peer has finished sending. Cancellation safe.
    ///
    /// # Errors
    /// Returns [`StreamError`] if the stream has failed. It cannot be used afterwards.
    pub async fn recv(&mut self) -> Result<Option<Bytes>, StreamError> {
        Ok(self.receiver.next(&CAPS).await?.map(|frame| frame.body))
    }
}

/// The sending half of a stream, which keeps its link open.
struct SinkWithLink {
    sink: Box<dyn FrameSink>,
    _link: Link,
}

impl FrameSink for SinkWithLink {
    fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
        self.sink.send(frames)
    }

    fn finish(&mut self) {
        self.sink.finish();
    }
}

/// Accepts the streams that operators open to a control node. Cheap to clone. Each stream goes to only one of
/// the clones.
#[derive(Clone)]
pub struct OperatorListener(Arc<Listener>);

phalanx_base::opaque_debug!(OperatorListener);

struct Listener {
    streams: Mutex<mpsc::Receiver<OperatorStream>>,
    requests: Mutex<mpsc::Receiver<OperatorQuestion>>,
    refusals: Mutex<mpsc::Receiver<RefusedLogin>>,
    listens: Arc<AtomicBool>,
    accepts_certificates: Arc<AtomicBool>,
}

/// A connection that the node has refused because its login is no longer valid.
#[derive(Debug)]
pub struct RefusedLogin {
    /// The name of the login.
    pub name: NodeId,
    /// The client's network address.
    pub remote: Option<SocketAddr>,
    /// What has happened to the login, such as "has expired".
    pub reason: String,
}

impl OperatorListener {
    /// Also admits operators that authenticate with a certificate. The application must then check their
    /// permissions with [`OperatorStream::passport`]. Such operators are refused by default, because an
    /// application that does not check permissions would let them do anything.
    #[must_use]
    pub fn with_passports(self) -> Self {
        self.0.accepts_certificates.store(true, Ordering::Relaxed);
        self
    }

    /// Waits for the next stream. Returns `None` once the node has stopped. Cancellation safe.
    pub async fn accept(&self) -> Option<OperatorStream> {
        self.0.streams.lock().await.recv().await
    }

    /// Waits for the next request from an operator that is connected to another control node. Returns `None`
    /// once the node has stopped. Cancellation safe.
    pub async fn question(&self) -> Option<OperatorQuestion> {
        self.0.requests.lock().await.recv().await
    }

    /// Waits for the next refused login. Returns `None` once the node has stopped. Cancellation safe.
    #[doc(hidden)]
    pub async fn refused_login(&self) -> Option<RefusedLogin> {
        self.0.refusals.lock().await.recv().await
    }

    /// Starts admitting operators.
    pub(crate) fn listening(self) -> Self {
        self.0.listens.store(true, Ordering::Relaxed);
        self
    }
}

/// Serves the links of operators. Operators are refused until the application starts listening for them.
#[derive(Clone)]
pub(crate) struct Operators {
    streams: mpsc::Sender<OperatorStream>,
    refusals: mpsc::Sender<RefusedLogin>,
    /// Whether the application has called `Control::operators`.
    listens: Arc<AtomicBool>,
    /// Whether the application checks the permissions in operators' certificates.
    accepts_certificates: Arc<AtomicBool>,
}

/// The close code for an operator that the application does not accept.
const OPERATOR_REFUSED: u16 = 2;

impl Operators {
    /// Creates the operator server, its listener, and the handler of requests that other control nodes
    /// forward.
    pub(crate) fn new() -> (Self, OperatorListener, OperatorRequestHandler) {
        let (streams, receiver) = mpsc::channel(STREAMS_WAITING_MAX);
        let (waiting, requests) = mpsc::channel(REQUESTS_WAITING_MAX);
        let (refusals, refused) = mpsc::channel(REFUSALS_WAITING_MAX);
        let (listens, accepts_certificates) =
            (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let listener = Listener {
            streams: Mutex::new(receiver),
            requests: Mutex::new(requests),
            refusals: Mutex::new(refused),
            listens: listens.clone(),
            accepts_certificates: accepts_certificates.clone(),
        };
        let requests = OperatorRequestHandler { waiting, listens: listens.clone() };
        (
            Self { streams, refusals, listens, accepts_certificates },
            OperatorListener(Arc::new(listener)),
            requests,
        )
    }

    pub(crate) fn report_refusal(&self, link: &Link, reason: String) {
        let name = link.peer().boot.node.clone();
        // The queue is full if the application keeps no audit log. The node's log has the refusal in any case.
        let _ = self.refusals.try_send(RefusedLogin { name, remote: link.remote(), reason });
    }

    /// Queues an operator's streams for the listener until its link is lost.
    pub(crate) async fn serve(self, link: Link, trust: Trust) {
        let refuse = |why: &str| {
            tracing::warn!(peer = %link.peer().boot, why, "refused an operator");
            link.close(CloseReason::Application { code: OPERATOR_REFUSED, detail: why.to_owned() });
        };
        if !self.listens.load(Ordering::Relaxed) {
            return refuse("this application does not accept operator connections");
        }
        if link.passport().is_some() && !self.accepts_certificates.load(Ordering::Relaxed) {
            return refuse(
                "this application does not accept operator certificates: use the cluster's secret",
            );
        }
        while let Ok((lane, sender, receiver)) = link.accept().await {
            if matches!(lane, Lane::Control | Lane::Event) {
                return refuse("operators may open only request and bulk streams");
            }
            let stream = OperatorStream { link: link.clone(), sender, receiver, trust: trust.clone() };
            // While the queue is full, the link's stream limit holds the operator back.
            let queued = tokio::select! {
                biased;
                queued = self.streams.send(stream) => queued,
                _ = link.closed() => return,
            };
            if queued.is_err() {
                return refuse("this node is shutting down");
            }
        }
    }
}

/// An operator's connection to a control node. It closes when the last clone and the last stream are dropped.
#[derive(Clone)]
pub struct Operator {
    /// Keeps the link's endpoint open.
    _endpoint: Arc<Endpoint>,
    link: Link,
    lane: Lane,
    /// Whether the control node has another history than the login, or none.
    is_last_resort: bool,
}

phalanx_base::opaque_debug!(Operator);

impl Operator {
    /// Connects as an operator of the named cluster to the first control node in `addresses` that responds.
    /// Must be called within a tokio runtime. Dropping the future cancels the attempt.
    ///
    /// # Errors
    /// Returns the [`OperatorError`] of the last address if none can be reached.
    pub async fn connect(
        cluster: &str,
        secret: &Secret,
        addresses: &[Address],
    ) -> Result<Self, OperatorError> {
        Self::connect_by(cluster, secret, addresses).await
    }

    /// Like [`connect`](Self::connect), but with any control node credential, such as both
    /// [`Secrets`](phalanx_transport::Secrets) of a cluster that is rotating its secret.
    ///
    /// # Errors
    /// Returns the [`OperatorError`] of the last address if none can be reached.
    pub async fn connect_by(
        cluster: &str,
        credential: impl Into<Credential>,
        addresses: &[Address],
    ) -> Result<Self, OperatorError> {
        Self::connect_on(None, cluster, &credential.into(), addresses).await
    }

    /// Like [`connect_by`](Self::connect_by), but runs the link on `runtime` if there is one, instead of a thread of its own.
    ///
    /// # Errors
    /// Returns the [`OperatorError`] of the last address if none can be reached.
    #[doc(hidden)]
    pub async fn connect_on(
        runtime: Option<&Handle>,
        cluster: &str,
        credential: &Credential,
        addresses: &[Address],
    ) -> Result<Self, OperatorError> {
        Self::connect_with(runtime, cluster, None, credential, addresses, None).await
    }

    /// Connects with the certificate in `login` to the first control node in `addresses` that responds. If
    /// `addresses` is empty, those in the login are used. Must be called within a tokio runtime. Dropping the
    /// future cancels the attempt.
    ///
    /// If the certificate is no longer valid, the link is closed just after this returns, and the first
    /// stream fails with the reason.
    ///
    /// # Errors
    /// Returns the [`OperatorError`] of the last address if none can be reached.
    pub async fn connect_as(login: &Login, addresses: &[Address]) -> Result<Self, OperatorError> {
        let addresses = if addresses.is_empty() { login.addresses() } else { addresses };
        let name = login.passport().name.clone();
        Self::connect_with(None, login.cluster(), Some(name), &login.into(), addresses, None).await
    }

    /// Like [`connect_as`](Self::connect_as), but keeps the login's anchor and the addresses of the control nodes
    /// in `store`, and prefers a node that has that anchor. If `addresses` is empty, the stored ones follow those
    /// in the login. See [`connect_on`](Self::connect_on) for `runtime`.
    ///
    /// # Errors
    /// Returns an [`OperatorError`] if no address can be reached, or `store` cannot be read.
    #[doc(hidden)]
    pub async fn connect_following(
        runtime: Option<&Handle>,
        login: &Login,
        addresses: &[Address],
        store: Arc<dyn Store>,
    ) -> Result<Self, OperatorError> {
        let follower = Follower::of_login(store).map_err(StartError::from)?;
        let connect = async |addresses: &[Address]| {
            let name = Some(login.passport().name.clone());
            Self::connect_with(runtime, login.cluster(), name, &login.into(), addresses, Some(&follower))
                .await
        };
        if !addresses.is_empty() {
            return connect(addresses).await;
        }
        let (own, known) = (login.addresses(), follower.bookmark.borrow().controls.clone());
        let is_new = |it: &&Address| own.iter().all(|own| (own.host(), own.port()) != (it.host(), it.port()));
        let learned: Vec<_> = known.iter().filter(is_new).cloned().collect();
        let first = connect(own).await;
        if first.as_ref().is_ok_and(|operator| !operator.is_last_resort) {
            return first;
        }
        match connect(&learned).await {
            Ok(second) if !second.is_last_resort || first.is_err() => Ok(second),
            _ => first,
        }
    }

    /// Waits for the control node's verdict on a login's anchor, and keeps the anchor current from then on.
    async fn over(
        endpoint: Endpoint,
        link: Link,
        follower: Option<&Follower>,
        environment: &Environment,
    ) -> Self {
        // The standard server for operators needs the services.
        let is_last_resort = link.introduction().lacks_services;
        let mut operator = Self { _endpoint: Arc::new(endpoint), link, lane: Lane::Request, is_last_resort };

        let Some(follower) = follower else { return operator };
        operator.is_last_resort |= match follower.subscribe(&operator.link).await {
            Some((reports, verdict)) => {
                environment.spawn.spawn(Box::pin(reports.follow()));
                verdict == Verdict::Refuse
            }
            None => operator.link.is_closed() && operator.refusal().is_none(),
        };
        operator
    }

    async fn connect_with(
        runtime: Option<&Handle>,
        cluster: &str,
        name: Option<NodeId>,
        credential: &Credential,
        addresses: &[Address],
        follower: Option<&Follower>,
    ) -> Result<Self, OperatorError> {
        let environment = match runtime {
            Some(runtime) => Environment::real_on(Arc::new(CallerSpawn::new(runtime.clone()))),
            None => Environment::real().map_err(StartError::Runtime)?,
        };

        // Without a certificate, use a random name, so that each connection has its own identity.
        let node = name.unwrap_or_else(|| NodeId::from_bits(environment.entropy.bits128()));
        let generation = Generation::next(environment.wall_clock.unix_ms(), None, 0);
        let boot = Boot { node, generation };
        let local = LocalNode { cluster: cluster.to_owned(), boot, role: Role::Operator };
        let (mut last, mut last_resort) = (OperatorError::NoAddress, None);
        for address in addresses {
            let found = resolve_targets(address, environment.resolver.as_ref()).await;
            if found.is_empty() {
                last = ConnectError::Unresolved { address: address.clone() }.into();
            }
            for target in found {
                let socket = target.socket;
                let endpoint = Endpoint::bind(
                    EndpointConfig {
                        listen_tls: false,
                        listen_websocket: false,
                        ..EndpointConfig::default()
                    },
                    local.clone(),
                    credential.clone(),
                    any_port(socket),
                    &environment.seams(),
                    Arc::new(AdmitAll),
                )
                .map_err(StartError::Bind)?;
                follower.inspect(|_| endpoint.announce_anchors());
                if let Host::Name(name) = address.host() {
                    endpoint.host_names().note(socket.ip(), name);
                }
                match target.dial(&endpoint, &SetOnce::new()).await {
                    Ok(link) => match Self::over(endpoint, link, follower, &environment).await {
                        operator if operator.is_last_resort => last_resort = last_resort.or(Some(operator)),
                        operator => return Ok(operator),
                    },
                    Err(error) => last = ConnectError::Dial { socket, error }.into(),
                }
            }
        }
        last_resort.ok_or(last)
    }

    /// Returns the name and generation of the connected control node.
    #[must_use]
    pub fn peer(&self) -> &Boot {
        &self.link.peer().boot
    }

    /// Returns the reason if the control node closed the link because the certificate is invalid or the
    /// secret was retired.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        match self.link.close_reason() {
            Some(LinkLost::ClosedByPeer(CloseReason::Application {
                code: CERTIFICATE_INVALID | SECRET_RETIRED,
                detail,
            })) => Some(detail),
            _ => None,
        }
    }

    /// Returns a handle whose streams use the link's bulk connection, and starts to open that connection.
    #[doc(hidden)]
    #[must_use]
    pub fn for_bulk(&self) -> Self {
        if self.link.wire() < BULK_STREAMS_SINCE {
            return self.clone();
        }
        self.link.prepare_bulk();
        Self { lane: Lane::Bulk, ..self.clone() }
    }

    /// Opens a stream to the control node. Cancellation safe.
    ///
    /// # Errors
    /// Returns [`StreamError`] if the link is lost.
    pub async fn open(&self) -> Result<OperatorStream, StreamError> {
        let (sender, receiver) = self.link.open(self.lane).await.map_err(StreamError::Link)?;
        Ok(OperatorStream { link: self.link.clone(), sender, receiver, trust: Trust::default() })
    }
}

/// Returns the wildcard address with port 0 in the IP family of `peer`.
fn any_port(peer: SocketAddr) -> SocketAddr {
    match peer {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// An error from connecting to a control node as an operator.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    /// The list of addresses is empty.
    #[error("no address of a control node was given")]
    NoAddress,
    /// The socket cannot be bound, or the cluster's name or secret is invalid.
    #[error(transparent)]
    Start(#[from] StartError),
    /// No control node responded, or the connection was refused.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}
