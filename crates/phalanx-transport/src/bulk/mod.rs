//! Bulk connections. A *bulk connection* is a second connection of a link, over TCP, that carries only its bulk
//! streams. It keeps large transfers from delaying small messages, which priorities cannot do once the data is in
//! a proxy's buffer. TLS over TCP also has several times the throughput of QUIC for the same CPU time.
//!
//! The connection is established when either end opens or prepares for the first bulk stream, and is closed
//! after a period without streams. On a QUIC link, the end that is not a control node dials, over TLS. On a
//! link over TCP, the link's dialler dials again along the same route. It does so while it waits for the name:
//!
//! ```text
//! dialler                                listener
//!   stream on the link   SIGNAL →                       or   ← SIGNAL ‖ name
//!                                     ← name
//!   new connection       name ‖ tag →
//!                                     ← tag
//! ```
//!
//! The name is random and valid for one bulk connection. A tag is an HMAC over the exporter of the bulk
//! connection's own TLS session, with a key that is derived for that name from the link's TLS session. Only
//! the two authenticated ends of the link have that key. No other process can therefore attach a connection
//! to the link or intercept one, and no second handshake or admission is needed. See `auth.rs`.
//!
//! On a link over TCP, a large transfer keeps its connection to itself: the next stream opens another one in the
//! same way. Otherwise a small transfer, such as a program's output, would wait in the proxy's buffer.
//!
//! A load balancer may pass the connection to another node, which does not know the name and closes the
//! connection. The dialler then tries again with the same name, up to [`DIALS_MAX`] times.
//!
//! If no bulk connection can be established, bulk streams use the link itself. This happens when a firewall
//! allows only UDP, a proxy allows no further connection, the peer does not listen, or an older peer refuses
//! the signal stream. The failure is remembered for up to a few minutes, and so is a bulk connection that has timed out.

pub(crate) mod auth;
mod link;
mod negotiation;
mod parent;
mod signal;
mod task;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, Role, Spawn};
use tokio::time::{Instant, timeout_at};

pub(crate) use link::{BulkSlot, open, prepare};
pub(crate) use negotiation::handle_signal;
pub(crate) use parent::ParentLink;
pub(crate) use signal::SignalStream;

use crate::bulk::auth::{BulkAuthError, Name, authenticate_incoming, authenticate_outgoing};
use crate::canonical::canonical;
use crate::config::EndpointConfig;
use crate::dial_error::DialError;
use crate::entropy::random_bytes;
use crate::handshake::End;
use crate::mux::carrier::Route;
use crate::mux::windows::BulkScale;
use crate::seams::Seams;
use crate::tcp::{Secured, TcpSide};

/// The maximum number of open streams on which a peer negotiates a bulk connection. A peer needs only one.
pub(crate) const SIGNALS_MAX: u16 = 1;

/// The maximum number of dials in one attempt. If a load balancer picks one of three nodes at random, all of them
/// miss the link's peer in one attempt of 650.
pub(crate) const DIALS_MAX: usize = 16;

/// The reason why one dial produced no bulk connection.
#[derive(Debug, thiserror::Error)]
enum BulkDialError {
    #[error("the peer has declined")]
    Declined,
    #[error("the link has ended")]
    LinkEnded,
    #[error(transparent)]
    Connect(DialError),
    #[error("the process that answered is not the link's peer: {0}")]
    Authenticate(BulkAuthError),
}

impl BulkDialError {
    /// Returns whether a load balancer may have passed the connection to another node, or to one that is down.
    fn may_be_misrouted(&self) -> bool {
        matches!(self, Self::Connect(DialError::Lost(_)) | Self::Authenticate(_))
    }
}

/// Dials and accepts the bulk connections of all links of an endpoint.
pub(crate) struct BulkConnector {
    /// The endpoint's TCP side. After the endpoint is dropped, its links and their bulk connections keep
    /// working, but no new bulk connection is established.
    tcp: Weak<TcpSide>,
    role: Role,
    /// Whether the endpoint accepts TLS over TCP, which the bulk connections of QUIC links use.
    listens: bool,
    entropy: Arc<dyn Entropy>,
    spawn: Arc<dyn Spawn>,
    handshake_timeout: Duration,
    /// The links that are waiting for a bulk connection. The key is the name with which that connection will
    /// identify itself. Each link has at most one such name.
    expected: Mutex<SortedMap<Name, Weak<dyn ParentLink>>>,
}

impl BulkConnector {
    pub(crate) fn new(
        tcp: &Arc<TcpSide>,
        role: Role,
        entropy: Arc<dyn Entropy>,
        config: &EndpointConfig,
        seams: &Seams<'_>,
    ) -> Self {
        Self {
            tcp: Arc::downgrade(tcp),
            role,
            listens: config.listen_tls,
            entropy,
            spawn: seams.spawn.clone(),
            handshake_timeout: config.handshake_timeout,
            expected: Mutex::default(),
        }
    }

    /// Locks the map of links that are waiting for a bulk connection. Poisoning is ignored because no code
    /// that holds the lock can panic.
    fn expected(&self) -> MutexGuard<'_, SortedMap<Name, Weak<dyn ParentLink>>> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the random identifier that the next bulk connection must present to show that it belongs to
    /// `link`. The identifier stays the same until it is presented, because both ends may start an attempt at once.
    pub(crate) fn expect(&self, link: &Arc<dyn ParentLink>) -> Name {
        let mut expected = self.expected();
        let mut state = link.bulk().state();
        let unused = state.name.filter(|name| expected.contains_key(name));
        let name = *state.name.insert(unused.unwrap_or_else(|| random_bytes(&*self.entropy)));
        expected.insert(name, Arc::downgrade(link));
        name
    }

    fn forget(&self, name: &Name) {
        self.expected().remove(name);
    }

    /// Dials the bulk connection that the peer expects under `name`, and attaches it to `link`. Gives up as soon
    /// as the peer declines to send a name.
    pub(crate) async fn dial(&self, link: &Weak<dyn ParentLink>, name: impl Future<Output = Option<Name>>) {
        let Some(tcp) = self.tcp.upgrade() else { return };
        let Some(route) = link.upgrade().map(|link| link.bulk_route()) else { return };
        let name = name.shared();

        for _ in 0..DIALS_MAX {
            let Err(error) = self.dial_once(&tcp, link, route, name.clone()).await else { return };
            tracing::debug!(remote = %route.remote, %error, "cannot open a bulk connection");
            if !error.may_be_misrouted() {
                return;
            }
        }
    }

    async fn dial_once(
        &self,
        tcp: &TcpSide,
        link: &Weak<dyn ParentLink>,
        route: Route,
        name: impl Future<Output = Option<Name>>,
    ) -> Result<(), BulkDialError> {
        let name = name.map(|name| name.ok_or(BulkDialError::Declined));
        let connecting = tcp.connect_bulk(route).map(|secured| secured.map_err(BulkDialError::Connect));
        let (name, mut secured) = tokio::try_join!(biased; name, connecting)?;

        // Keying material is missing only after a session has ended.
        let key = link.upgrade().and_then(|link| link.bulk_key(&name));
        let (key, exporter) = key.zip(secured.exporter).ok_or(BulkDialError::LinkEnded)?;
        let authenticated = authenticate_outgoing(&mut secured.io, &name, &key, &exporter).await;
        authenticated.map_err(BulkDialError::Authenticate)?;

        self.attach(&link.upgrade().ok_or(BulkDialError::LinkEnded)?, End::Dialler, secured);
        Ok(())
    }

    /// Verifies an incoming bulk connection and attaches it to its link. Drops the connection if verification
    /// fails.
    pub(crate) async fn incoming(&self, mut secured: Secured, deadline: Instant) {
        let remote = canonical(secured.route.remote);
        let Some(exporter) = secured.exporter else { return };
        // A peer that guesses a name can only invalidate that name. It cannot attach to the link without the
        // key.
        let link = |name: &Name| self.expected().remove(name).and_then(|link| link.upgrade());
        let key = |name: &[u8]| {
            let name = name.try_into().ok()?;
            link(name).and_then(|link| Some((link.bulk_key(name)?, link)))
        };
        match timeout_at(deadline, authenticate_incoming(&mut secured.io, key, &exporter)).await {
            Ok(Ok(link)) => self.attach(&link, End::Acceptor, secured),
            // Both are normal behind a load balancer: the link is at another node, or the dialler has given up.
            Ok(Err(error @ (BulkAuthError::Unknown | BulkAuthError::Lost(_)))) => {
                tracing::debug!(%remote, %error, "dropped a bulk connection");
            }
            Ok(Err(error @ (BulkAuthError::WrongTag | BulkAuthError::Malformed))) => {
                tracing::warn!(%remote, %error, "rejected a bulk connection that failed to authenticate")
            }
            Err(_elapsed) => tracing::debug!(%remote, "a bulk connection did not authenticate in time"),
        }
    }

    fn attach(&self, link: &Arc<dyn ParentLink>, end: End, secured: Secured) {
        let Some(tcp) = self.tcp.upgrade() else { return };
        let scale = BulkScale::of_link(link.bulk().wire, link.round_trip());
        let roles = (self.role, link.bulk().peer_role);
        let remote = secured.route.remote;
        let mux = tcp.links.begin_bulk(secured.io, end, secured.route, roles, scale);

        match link.bulk().attach(link, mux) {
            Some(task) => self.spawn.spawn(Box::pin(task)),
            // Dropping the connection closes it.
            None => {
                tracing::warn!(%remote, "rejected a bulk connection: the peer has opened too many")
            }
        }
    }
}
