//! The endpoint and the background tasks that members, callers and workers have in common.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use phalanx_base::sorted::SortedSet;
use phalanx_base::{Address, Boot, Entropy, Generation, Role, Spawn, Work};
use phalanx_transport::{
    CloseReason, DialError, Endpoint, EndpointConfig, Link, LinkLost, LocalNode, Seams, SystemEntropy,
};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::peers::Peers;
use crate::settings::{Settings, StartError};

/// How long a graceful stop waits for the peers to receive pending data.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of addresses whose refusals are remembered, so that each is logged once.
const REFUSALS_MAX: usize = 1_024;

/// The close code for a peer of the wrong kind or name. The detail text says what to do.
const REFUSED: u16 = 2;

/// A bound endpoint, and the spawner of its node's tasks.
pub(crate) struct Node {
    pub(crate) boot: Boot,
    pub(crate) endpoint: Endpoint,
    pub(crate) tasks: Arc<Tasks>,
    peers: Arc<Peers>,
    refusals: Mutex<SortedSet<SocketAddr>>,
}

/// Spawns tasks that end with their node. It does not hold the socket, because handles that outlive the node hold it.
pub(crate) struct Tasks {
    runtime: Handle,
    stopped: CancellationToken,
}

/// The application's hold on a node. Dropping it closes the links, and cancels the tasks.
pub(crate) struct Running(pub(crate) Arc<Node>);

impl Running {
    pub(crate) fn bind(settings: Settings, role: Role) -> Result<Self, StartError> {
        let boot = Boot { node: settings.parse_name()?, generation: new_generation() };
        let listen = settings.parse_listen()?;

        let config =
            EndpointConfig { listen_tls: false, listen_websocket: false, ..EndpointConfig::default() };
        let local = LocalNode { cluster: settings.cluster, boot: boot.clone(), role };
        let peers = Arc::new(Peers::default());
        let endpoint =
            Endpoint::bind(config, local, settings.credential, listen, &Seams::real(), peers.clone())?;

        // Binding has failed if there is no runtime.
        let tasks = Arc::new(Tasks { runtime: Handle::current(), stopped: CancellationToken::new() });
        Ok(Self(Arc::new(Node { boot, endpoint, tasks, peers, refusals: Mutex::default() })))
    }

    /// Flushes and closes the links, so that the peers see a graceful shutdown.
    pub(crate) async fn close(&self) {
        self.0.endpoint.close_flushed(CloseReason::Shutdown, FLUSH_TIMEOUT).await;
        self.0.stop();
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.0.endpoint.wait_idle()).await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl Node {
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(Box::pin(work));
    }

    /// Closes the links that are still open, and cancels the tasks.
    fn stop(&self) {
        self.endpoint.close(CloseReason::Dropped);
        self.tasks.stopped.cancel();
        self.peers.clear();
    }

    pub(crate) async fn stopped(&self) {
        self.tasks.stopped.cancelled().await;
    }

    /// Registers a new link. Returns false if it leads to a process that a later one has replaced.
    pub(crate) fn adopt(self: &Arc<Self>, link: &Link) -> bool {
        if !self.peers.insert(link) {
            return false;
        }

        let node = self.clone();
        let link = link.clone();
        self.spawn(async move {
            let lost = link.closed().await;
            node.peers.remove(&link);
            if let LinkLost::ClosedByPeer(CloseReason::Application { code: REFUSED, detail }) = lost {
                node.log_refusal(link.remote(), &detail);
            }
        });
        true
    }

    /// Closes a link to a peer that does not belong here. Both ends log `reason`.
    pub(crate) fn refuse(&self, link: &Link, reason: String) {
        self.log_refusal(link.remote(), &reason);
        link.close(CloseReason::Application { code: REFUSED, detail: reason });
    }

    /// Dials the sockets of `address` in turn, until a member or a caller answers.
    pub(crate) async fn dial(&self, address: &Address) -> Result<Link, DialError> {
        let mut error = DialError::TimedOut;
        for socket in resolve(address).await {
            error = match self.endpoint.dial(socket).await {
                Ok(link) => return Ok(link),
                Err(error) => error,
            };
            if matches!(error, DialError::Stale { .. }) {
                tracing::error!(node = %self.boot.node, "stopping because a later process has this node's name");
                self.stop();
                break;
            }
            self.log_failure(socket, &error);
        }
        Err(error)
    }

    fn log_failure(&self, socket: SocketAddr, error: &DialError) {
        if is_refusal(error) {
            self.log_refusal(Some(socket), error);
        } else {
            tracing::debug!(%socket, %error, "a dial failed");
        }
    }

    /// Warns once for each address.
    fn log_refusal(&self, socket: Option<SocketAddr>, reason: &dyn Display) {
        let Some(socket) = socket else { return };
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.len() < REFUSALS_MAX && refusals.insert(socket) {
            tracing::warn!(%socket, "cannot connect: {reason}");
        }
    }
}

impl Spawn for Tasks {
    fn spawn(&self, work: Work) {
        self.runtime.spawn(self.stopped.clone().run_until_cancelled_owned(work));
    }

    fn spawn_user(&self, work: Work) {
        self.spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.runtime.spawn_blocking(work);
    }
}

/// Returns whether a failed dial deserves a warning. A peer that is down is normal, and a refusal, as for a wrong secret,
/// is not.
#[must_use]
pub fn is_refusal(error: &DialError) -> bool {
    !matches!(
        error,
        DialError::Unreachable { .. }
            | DialError::TimedOut
            | DialError::Closed
            | DialError::Myself
            | DialError::Busy
            | DialError::Lost(_)
            | DialError::Refused(CloseReason::Duplicate | CloseReason::Shutdown | CloseReason::Dropped)
    )
}

async fn resolve(address: &Address) -> Vec<SocketAddr> {
    if let Some(socket) = address.socket_addr() {
        return vec![socket];
    }

    match tokio::net::lookup_host((address.host().to_string(), address.port())).await {
        Ok(sockets) => sockets.collect(),
        Err(error) => {
            tracing::debug!(%address, %error, "cannot resolve an address");
            Vec::new()
        }
    }
}

pub(crate) fn random() -> u64 {
    SystemEntropy::new().bits64()
}

/// Without a store, only the wall clock makes the generation of a restarted node greater.
#[expect(clippy::disallowed_methods, reason = "these nodes run only in the real environment")]
fn new_generation() -> Generation {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Generation::next(u64::try_from(since_1970.as_millis()).unwrap_or(0), None, random() as u16)
}
