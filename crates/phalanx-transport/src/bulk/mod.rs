//! Bulk connections. A *bulk connection* is a TLS connection over TCP that belongs to a QUIC link and carries
//! only its bulk streams. TLS over TCP has several times the throughput of QUIC for the same CPU time, and a
//! separate connection keeps large transfers from delaying small messages.
//!
//! The connection is established when either end opens or prepares for the first bulk stream, and is closed
//! after a period without streams. Control nodes listen for TCP on the port of their QUIC socket, so the other
//! end dials. It does so while it waits for the name:
//!
//! ```text
//! dialler                                listener
//!   stream on the link   SIGNAL →                       or   ← SIGNAL ‖ name
//!                                     ← name
//!   TLS over TCP         name ‖ tag →
//!                                     ← tag
//! ```
//!
//! The name is random and valid for one bulk connection. A tag is an HMAC over the exporter of the bulk
//! connection's own TLS session, with a key that the QUIC connection's exporter derives for that name. Only
//! the two authenticated ends of the link have that key. No other process can therefore attach a connection
//! to the link or intercept one, and no second handshake or admission is needed. See `auth/bulk.rs`.
//!
//! If no bulk connection can be established, bulk streams use QUIC. This happens when a firewall allows only
//! UDP, the peer does not listen, or an older peer refuses the signal stream. The failure is remembered for a
//! few minutes, and so is a bulk connection that has timed out.

mod link;
mod negotiation;
mod task;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, Role, Spawn};
use tokio::time::{Instant, timeout_at};

pub(crate) use link::{BulkSlot, open, prepare};
pub(crate) use negotiation::handle_signal;

use crate::auth::Authenticator;
use crate::auth::bulk::{Name, authenticate_incoming, authenticate_outgoing};
use crate::canonical::canonical;
use crate::entropy::random_bytes;
use crate::handshake::End;
use crate::mux::windows::BulkScale;
use crate::quic::carrier::QuicCarrier;
use crate::seams::Seams;
use crate::tcp::{Secured, TcpSide};

/// The first byte of a stream that negotiates a bulk connection, sent in place of a lane code. Versions
/// without bulk connections refuse such a stream.
pub(crate) const SIGNAL: u8 = 0x40;

/// The maximum number of open streams on which a peer negotiates a bulk connection. A peer needs only one.
pub(crate) const SIGNALS_MAX: u16 = 1;

/// Dials and accepts the bulk connections of all links of an endpoint.
pub(crate) struct BulkConnector {
    /// The endpoint's TCP side. After the endpoint is dropped, its links and their bulk connections keep
    /// working, but no new bulk connection is established.
    tcp: Weak<TcpSide>,
    role: Role,
    listens: bool,
    entropy: Arc<dyn Entropy>,
    spawn: Arc<dyn Spawn>,
    handshake_timeout: Duration,
    /// The links that are waiting for a bulk connection. The key is the name with which that connection will
    /// identify itself. Each link has at most one such name.
    expected: Mutex<SortedMap<Name, Weak<QuicCarrier>>>,
}

impl BulkConnector {
    pub(crate) fn new(
        tcp: &Arc<TcpSide>,
        authenticator: &Authenticator,
        listens: bool,
        seams: &Seams<'_>,
    ) -> Self {
        Self {
            tcp: Arc::downgrade(tcp),
            role: authenticator.local.role,
            listens,
            entropy: authenticator.entropy.clone(),
            spawn: seams.spawn.clone(),
            handshake_timeout: authenticator.handshake_timeout,
            expected: Mutex::default(),
        }
    }

    /// Locks the map of links that are waiting for a bulk connection. Poisoning is ignored because no code
    /// that holds the lock can panic.
    fn expected(&self) -> MutexGuard<'_, SortedMap<Name, Weak<QuicCarrier>>> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the random identifier that the next bulk connection must present to show that it belongs to
    /// `link`. The identifier stays the same until it is presented, because both ends may start an attempt at once.
    pub(crate) fn expect(&self, link: &Arc<QuicCarrier>) -> Name {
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

    /// Dials the bulk connection that the peer expects under `name`, and attaches it to `link`. Returns
    /// `None` on failure, or as soon as the peer declines to send a name.
    pub(crate) async fn dial(
        &self,
        link: &Weak<QuicCarrier>,
        name: impl Future<Output = Option<Name>>,
    ) -> Option<()> {
        let tcp = self.tcp.upgrade()?;
        let remote = link.upgrade()?.remote();
        let connecting = async {
            tcp.connect_bulk(remote).await.map_err(|error| {
                tracing::debug!(%remote, %error, "cannot open a bulk connection; bulk streams stay on QUIC");
            })
        };
        let (name, mut secured) =
            tokio::try_join!(biased; name.map(|name| name.ok_or(())), connecting).ok()?;
        let exporter = secured.exporter?;
        let key = link.upgrade()?.bulk_key(&name)?;
        if let Err(error) = authenticate_outgoing(&mut secured.io, &name, &key, &exporter).await {
            tracing::debug!(%remote, %error, "cannot open a bulk connection: the process that answered is not the link's peer");
            return None;
        }
        self.attach(&link.upgrade()?, End::Dialler, secured);
        Some(())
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
            Ok(Err(error)) => {
                tracing::warn!(%remote, %error, "rejected a bulk connection that does not belong to any link of this node")
            }
            Err(_elapsed) => tracing::debug!(%remote, "a bulk connection did not authenticate in time"),
        }
    }

    fn attach(&self, link: &Arc<QuicCarrier>, end: End, secured: Secured) {
        let Some(tcp) = self.tcp.upgrade() else { return };
        let scale = BulkScale::of_link(link.bulk().wire, link.round_trip());
        let mux = tcp.links.begin_bulk(secured.io, end, secured.route, scale);
        match link.bulk().attach(link, mux) {
            Some(task) => self.spawn.spawn(Box::pin(task)),
            // Dropping the connection closes it.
            None => {
                tracing::warn!(remote = %link.remote(), "rejected a bulk connection: the peer has opened too many")
            }
        }
    }
}
