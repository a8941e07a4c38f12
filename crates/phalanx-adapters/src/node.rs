//! The endpoint and the background tasks that members, callers and workers have in common.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use phalanx_base::sorted::SortedSet;
use phalanx_base::{Address, Boot, Entropy, Generation, Role, Spawn, Work};
use phalanx_transport::{
    AdmitAll, CloseReason, DialError, Endpoint, EndpointConfig, Link, LocalNode, Seams, SystemEntropy,
};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::settings::{Settings, StartError};

/// How long a graceful stop waits for the peers to receive pending data.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of addresses whose refusals are remembered, so that each is logged once.
const REFUSALS_MAX: usize = 1_024;

/// A bound endpoint, and the spawner of its node's tasks.
pub(crate) struct Node {
    pub(crate) boot: Boot,
    pub(crate) endpoint: Endpoint,
    runtime: Handle,
    stopped: CancellationToken,
    refusals: Mutex<SortedSet<SocketAddr>>,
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
        let endpoint =
            Endpoint::bind(config, local, settings.credential, listen, &Seams::real(), Arc::new(AdmitAll))?;

        // Binding has failed if there is no runtime.
        let runtime = Handle::current();
        let stopped = CancellationToken::new();
        Ok(Self(Arc::new(Node { boot, endpoint, runtime, stopped, refusals: Mutex::default() })))
    }

    /// Closes the links in a way that tells the peers of a graceful stop.
    pub(crate) async fn close(&self) {
        self.0.endpoint.close_flushed(CloseReason::Shutdown, FLUSH_TIMEOUT).await;
        self.0.stopped.cancel();
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.0.endpoint.wait_idle()).await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.endpoint.close(CloseReason::Dropped);
        self.0.stopped.cancel();
    }
}

impl Node {
    /// Dials the sockets of `address` in turn, until a member or a caller answers.
    pub(crate) async fn dial(&self, address: &Address) -> Result<Link, DialError> {
        let mut error = DialError::TimedOut;
        for socket in resolve(address).await {
            error = match self.endpoint.dial(socket).await {
                Ok(link) => return Ok(link),
                Err(error) => error,
            };
            self.log_failure(socket, &error);
        }
        Err(error)
    }

    /// Warns once of each address that refuses this node, as for a wrong secret. A peer that is down is normal.
    fn log_failure(&self, socket: SocketAddr, error: &DialError) {
        let is_refusal = !matches!(
            error,
            DialError::Unreachable { .. }
                | DialError::TimedOut
                | DialError::Closed
                | DialError::Myself
                | DialError::Busy
                | DialError::Lost(_)
        );

        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if is_refusal && refusals.len() < REFUSALS_MAX && refusals.insert(socket) {
            tracing::warn!(%socket, %error, "cannot connect; retrying");
        } else {
            tracing::debug!(%socket, %error, "a dial failed");
        }
    }
}

impl Spawn for Node {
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
