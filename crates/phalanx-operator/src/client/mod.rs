//! The operator's side of the protocol: connects to a node, sends requests and receives replies.

/// Returns the value in a reply of the expected variant, and an error for any other reply.
macro_rules! unpack {
    ($reply:expr, $variant:pat => $value:expr) => {
        if let $variant = $reply { Ok($value) } else { Err(AskError::Unexpected) }
    };
}

mod certificates;
mod dial;
mod error;
mod events;
mod jobs;
mod mqtt;
mod nodes;
mod tokens;
mod topics;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx::{Address, Credential, Operator, Secret};
use tokio::net::UnixStream;
use tokio::time::timeout;

use self::dial::{Dial, Identity};
use self::error::connect_error;
pub use self::error::{AskError, ConnectError};
pub use self::events::{EventStream, Told};
pub use self::topics::MessageStream;
use crate::channel::Channel;
use crate::message::{ReplyV2, RequestV2};
use crate::service::Service;
use crate::wire::WireError;
use crate::{Calls, Failure, FailureKind, NodeNotice, Reply, Request, Status};

/// The timeout for each message of a reply. It allows for listing a large cluster, or dialing an unreachable
/// address.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// An operator's connection to a node. Dropping it stops waiting for replies, but the node completes any
/// operation that it has started.
///
/// The connection is unusable after a request's future is dropped, or after a request fails with
/// [`AskError::Broken`] or [`AskError::TimedOut`].
pub struct Client {
    pub(crate) channel: Channel,
    pub(crate) target: Target,
}

phalanx_base::opaque_debug!(Client);

/// The node that a client connects to, and the transport that reaches it.
#[derive(Clone)]
pub(crate) enum Target {
    /// The path of the node's Unix socket.
    Socket(PathBuf),
    /// A network link, which stays open as long as this value exists, and the way to open another.
    Network(Operator, Arc<Dial>),
    /// A node in this process, and the user to act as.
    InProcess(Arc<Service>),
}

impl Client {
    /// Connects to the node that listens on a local Unix socket.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no node listens there, or the socket cannot be opened.
    pub async fn connect_socket(path: impl AsRef<Path>) -> Result<Self, ConnectError> {
        Self::connect(Target::Socket(path.as_ref().to_owned())).await
    }

    /// Connects to the first node at these addresses that responds and has the same secret. Must be called
    /// within a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no node is reachable or accepts the secret.
    pub async fn connect_network(
        cluster: &str,
        secret: &Secret,
        addresses: &[Address],
    ) -> Result<Self, ConnectError> {
        Self::connect_by(cluster, secret, addresses).await
    }

    /// Like [`connect_network`](Self::connect_network), but accepts any control node credential, such as both
    /// [`Secrets`](phalanx::Secrets) during a secret rotation.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no node is reachable or accepts the credential.
    pub async fn connect_by(
        cluster: &str,
        credential: impl Into<Credential>,
        addresses: &[Address],
    ) -> Result<Self, ConnectError> {
        Self::dial(Identity::Secret(cluster.to_owned(), Box::new(credential.into())), addresses).await
    }

    async fn dial(identity: Identity, addresses: &[Address]) -> Result<Self, ConnectError> {
        let kept = match &identity {
            Identity::Login(login, _) if addresses.is_empty() => login.addresses(),
            _ => addresses,
        };
        let dial = Arc::new(Dial { addresses: kept.to_vec(), identity, runtime: None });
        Self::connect(Target::Network(dial.connect(addresses).await?, dial)).await
    }

    pub(crate) fn connect(target: Target) -> BoxFuture<'static, Result<Self, ConnectError>> {
        Box::pin(async move {
            let channel = match &target {
                Target::Socket(path) => {
                    let stream =
                        UnixStream::connect(path).await.map_err(|error| connect_error(path, error))?;
                    Channel::operator_end(stream)
                }
                Target::Network(operator, _) => {
                    let stream = operator.open().await;
                    let stream = stream.map_err(|error| {
                        let refusal = operator.refusal().map(io::Error::other);
                        ConnectError::Lost(refusal.unwrap_or_else(|| io::Error::other(error)))
                    })?;
                    Channel::Network(Box::new(stream))
                }
                // Only `Door::client` leads here. Operations call the service directly.
                Target::InProcess(service) => {
                    let (near, far) = UnixStream::pair().map_err(ConnectError::Lost)?;
                    // The task ends when the connection closes.
                    drop(tokio::spawn(Service::clone(service).serve(Channel::node_end(far), None)));
                    Channel::operator_end(near)
                }
            };
            Ok(Self { channel, target })
        })
    }

    /// Connects again, with a link that runs on the current tokio runtime instead of a thread of its own. Each call then
    /// changes threads less often, which raises the rate of calls and cuts their latency.
    ///
    /// The link is lost if that runtime is blocked for ten seconds, or shuts down. The new link may lead to another of the
    /// client's addresses. A client that is not connected over the network is returned unchanged.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no node is reachable any more.
    pub async fn on_current_runtime(self) -> Result<Self, ConnectError> {
        let Target::Network(_, dial) = &self.target else { return Ok(self) };
        let dial = Arc::new(Dial {
            identity: dial.identity.clone(),
            addresses: dial.addresses.clone(),
            runtime: Some(tokio::runtime::Handle::current()),
        });
        Self::connect(Target::Network(dial.connect(&dial.addresses).await?, dial)).await
    }

    /// Opens another connection to the same node, over the same transport.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if the node is no longer reachable.
    pub async fn another(&self) -> Result<Self, ConnectError> {
        Self::connect(self.target.clone()).await
    }

    /// Returns a handle for calling any worker through this node. The handle uses its own connections. Must
    /// be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails, for example because the node is not a control node.
    pub async fn calls(&self) -> Result<Calls, AskError> {
        Calls::start(self.target.clone(), self.target.clone()).await
    }

    /// Like [`calls`](Self::calls), but for large transfers. Over the network they get a TCP connection of their
    /// own, which takes three round trips to set up and is faster from then on.
    ///
    /// # Errors
    /// Fails like [`calls`](Self::calls).
    pub async fn bulk_calls(&self) -> Result<Calls, AskError> {
        let transfers = match &self.target {
            Target::Network(operator, dial) => Target::Network(operator.for_bulk(), dial.clone()),
            target => target.clone(),
        };
        Calls::start(self.target.clone(), transfers).await
    }

    pub(crate) fn into_frames(self) -> phalanx_jobs::Stream {
        self.channel.into_frames()
    }

    /// Returns the node's status and its view of the cluster.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn status(&mut self) -> Result<Status, AskError> {
        unpack!(self.request(Request::Status).await?, Reply::Status(status) => *status)
    }

    /// Returns the node's current notices for operators. Usually there are none.
    ///
    /// A node too old to support notices closes the connection, and the result is then empty. Make this the
    /// last request on a connection.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn notices(&mut self) -> Result<Vec<NodeNotice>, AskError> {
        match self.request_v2(&RequestV2::Notices).await {
            Ok(ReplyV2::Notices(notices)) => Ok(notices),
            Ok(_) => Err(AskError::Unexpected),
            Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotUnderstood => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Makes the node leave its cluster gracefully and exit. Returns once the node has accepted the request.
    /// Use [`closed`](Self::closed) to wait until it has left.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn leave(&mut self) -> Result<(), AskError> {
        unpack!(self.request(Request::Leave).await?, Reply::Leaving => ())
    }

    /// Waits until the node closes the connection, as it does after leaving the cluster.
    pub async fn closed(mut self) {
        while let Ok(Some(_)) = self.channel.receive().await {}
    }

    /// Broadcasts a named message to all nodes of the cluster.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn publish(&mut self, name: &str, payload: Bytes) -> Result<(), AskError> {
        self.execute(Request::Publish { name: name.to_owned(), payload }).await
    }

    async fn execute(&mut self, request: Request) -> Result<(), AskError> {
        unpack!(self.request(request).await?, Reply::Done => ())
    }

    pub(crate) async fn request(&mut self, request: Request) -> Result<Reply, AskError> {
        self.send(request.encode()?).await?;
        self.receive_reply().await
    }

    /// Sends a version 2 request. A node that does not support it replies with [`FailureKind::NotUnderstood`]
    /// and closes the connection.
    pub(crate) async fn request_v2(&mut self, request: &RequestV2) -> Result<ReplyV2, AskError> {
        self.send(request.encode()?).await?;
        self.receive_reply_v2().await
    }

    pub(crate) async fn receive_reply_v2(&mut self) -> Result<ReplyV2, AskError> {
        timeout(REPLY_TIMEOUT, self.next_reply_v2()).await.map_err(|_| AskError::TimedOut)?
    }

    async fn next_reply_v2(&mut self) -> Result<ReplyV2, AskError> {
        let bytes = self.next_bytes().await?;
        match ReplyV2::decode(&bytes) {
            Ok(reply) => Ok(reply),
            Err(WireError::Version { .. }) => decode_reply(&bytes).and(Err(AskError::Unexpected)),
            Err(error) => Err(error.into()),
        }
    }

    async fn send(&mut self, bytes: Bytes) -> Result<(), AskError> {
        let sent = timeout(REPLY_TIMEOUT, self.channel.send(bytes)).await;
        match sent.map_err(|_| AskError::TimedOut)? {
            Ok(()) => Ok(()),
            Err(_) if self.refusal().is_some() => Err(self.refusal_or(AskError::Closed)),
            // A busy node replies and closes the connection without reading, so its reply may still be
            // readable.
            Err(error) => match self.receive_reply().await {
                Err(AskError::Failed(failure)) => Err(failure.into()),
                _ => Err(AskError::Broken(error)),
            },
        }
    }

    async fn receive_reply(&mut self) -> Result<Reply, AskError> {
        timeout(REPLY_TIMEOUT, self.next_reply()).await.map_err(|_| AskError::TimedOut)?
    }

    async fn next_reply(&mut self) -> Result<Reply, AskError> {
        decode_reply(&self.next_bytes().await?)
    }

    pub(crate) async fn next_bytes(&mut self) -> Result<Bytes, AskError> {
        match self.channel.receive().await {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) => Err(self.refusal_or(AskError::Closed)),
            Err(error) => Err(self.refusal_or(AskError::Broken(error))),
        }
    }

    /// Returns the reason that the node gave for closing the link, if it rejected this client's certificate.
    fn refusal(&self) -> Option<String> {
        match &self.target {
            Target::Network(operator, _) => operator.refusal(),
            Target::Socket(_) | Target::InProcess(..) => None,
        }
    }

    fn refusal_or(&self, error: AskError) -> AskError {
        self.refusal().map_or(error, |why| AskError::Failed(Failure::new(FailureKind::Refused, why)))
    }
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn decode_reply(bytes: &[u8]) -> Result<Reply, AskError> {
    match Reply::decode(bytes)? {
        Reply::Failed(failure) => Err(failure.into()),
        reply => Ok(reply),
    }
}
