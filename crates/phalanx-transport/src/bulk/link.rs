//! The bulk connection state of one link: its connections, whether another may be attempted, and the streams
//! received on them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::{Lane, Role};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::negotiation::establish;
use super::task::serve;
use super::{BulkConnector, ParentLink};
use crate::bulk::auth::Name;
use crate::close::{CloseReason, LinkLost};
use crate::handshake::End;
use crate::mux::carrier::{Halves, MuxCarrier};

/// The first wire version in which a link over TCP has a bulk connection.
const OVER_TCP_SINCE: u16 = 10;

/// How long a new bulk stream of a QUIC link waits for the bulk connection, in addition to the round trips of
/// the setup. This allows for a busy peer. After that, it is better to start the transfer over QUIC.
const SETUP_GRACE: Duration = Duration::from_millis(300);
/// The number of round trips allowed for setting up a bulk connection. They cover sending the name that
/// identifies the new connection, the TCP and TLS handshakes, exchanging the authentication tags, and
/// resending one lost packet.
const ROUND_TRIPS: u32 = 6;
/// How long bulk streams stay on the link after a bulk connection could not be established, or has stalled.
/// Firewalls rarely change, and each attempt delays one transfer.
const RETRY_BACKOFF: Duration = Duration::from_secs(300);
/// The first such delay on a link over TCP, which doubles with each further failure. Behind a load balancer, a dial
/// also fails while another node restarts.
const TCP_RETRY_BACKOFF_MIN: Duration = Duration::from_secs(5);
/// The maximum number of bulk connections per link, counting those about to close. Further ones are rejected.
const CONNECTIONS_MAX: usize = 4;
/// The number of bulk connections from which new streams share one with a large transfer. It is below
/// [`CONNECTIONS_MAX`], because the peer may still count a connection that has ended here.
const SEPARATE_MAX: usize = 3;
/// The idle time after which no new stream is opened on a bulk connection. The connection itself is closed a
/// little later, so that a new stream does not race with the close. The delay is needed because the two ends
/// see the idle period start at slightly different times.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(30);

/// The slot for a link's bulk connection, which may be empty.
pub(crate) struct BulkSlot {
    /// The connector with which the endpoint establishes bulk connections, or `None` if the link cannot have
    /// one.
    pub(super) connector: Option<Arc<BulkConnector>>,
    /// Whether this node dials or accepts the bulk connection. This can differ from which end dialled the
    /// link.
    pub(super) end: End,
    kind: LinkKind,
    pub(super) peer_role: Role,
    /// The link's wire version.
    pub(super) wire: u16,
    state: Mutex<State>,
    /// Notified when a stream arrives or a bulk connection ends.
    arrived: Notify,
    /// Notified when a connection attempt ends.
    attempt_finished: Notify,
}

/// The transport of the link to which the bulk connections belong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkKind {
    Quic,
    /// TLS or WebSocket, which may pass through a proxy or a load balancer.
    Tcp,
}

#[derive(Default)]
pub(super) struct State {
    /// The bulk connections being served, oldest first, including those about to close.
    connections: Vec<Arc<MuxCarrier>>,
    attempt: Attempt,
    /// The number of attempts that have failed in a row.
    failures: u32,
    /// When a bulk connection last timed out.
    stalled_at: Option<Instant>,
    /// Streams received on bulk connections and not yet accepted. Bounded by the number of streams that the
    /// peer may have open.
    arrivals: VecDeque<Halves>,
    /// The identifier that the next bulk connection must present to be accepted for this link.
    pub(super) name: Option<Name>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    #[default]
    None,
    InFlight,
    /// The last attempt failed or took too long. No new one starts before this time.
    NotBefore(Instant),
}

/// The path that a new bulk stream takes.
enum StreamPath {
    Bulk(Arc<MuxCarrier>),
    /// The link's own connection.
    Link,
    /// The stream must wait until a bulk connection (the link's separate connection for large transfers) is
    /// established. If `begin` is set, the caller must start connecting.
    Wait {
        begin: bool,
    },
}

impl State {
    /// Returns whether a bulk connection has timed out recently, although its link survived. This happens on a
    /// path that silently drops large packets, where a new TCP connection would stall again.
    pub(super) fn has_stalled(&self, now: Instant) -> bool {
        self.connections.iter().any(|mux| has_timed_out(mux))
            || self.stalled_at.is_some_and(|at| now < at + RETRY_BACKOFF)
    }

    /// Returns the newest connection that takes new streams, preferring one without a large transfer.
    fn best(&self, now: Instant) -> Option<Arc<MuxCarrier>> {
        let usable = self.connections.iter().rev().filter(|mux| may_open(mux, now));
        usable.min_by_key(|mux| mux.has_large_stream()).cloned()
    }

    fn choose_path(&mut self, now: Instant, kind: LinkKind) -> StreamPath {
        let best = self.best(now);

        // A large transfer fills a proxy's buffers, and a new stream on its connection would wait behind that data.
        let may_separate = kind == LinkKind::Tcp && self.connections.len() < SEPARATE_MAX;
        let needs_connection = best.as_ref().is_none_or(|mux| may_separate && mux.has_large_stream());

        let existing = best.map_or(StreamPath::Link, StreamPath::Bulk);
        if !needs_connection || self.has_stalled(now) {
            return existing;
        }

        match self.attempt {
            Attempt::InFlight => StreamPath::Wait { begin: false },
            Attempt::NotBefore(at) if now < at => existing,
            Attempt::None | Attempt::NotBefore(_) => {
                self.attempt = Attempt::InFlight;
                StreamPath::Wait { begin: true }
            }
        }
    }
}

/// Returns whether new streams may be opened on the bulk connection `mux`.
fn may_open(mux: &MuxCarrier, now: Instant) -> bool {
    mux.close_reason().is_none() && mux.idle_since().is_none_or(|since| now < since + IDLE_MAX)
}

fn has_timed_out(mux: &MuxCarrier) -> bool {
    mux.close_reason() == Some(LinkLost::TimedOut)
}

impl BulkSlot {
    /// Creates the empty slot of a QUIC link. `theirs` is the role of the link's peer, and `end` says whether this
    /// node dialled or accepted the link.
    pub(crate) fn for_quic(connector: Option<Arc<BulkConnector>>, end: End, theirs: Role, wire: u16) -> Self {
        let ours = connector.as_ref().map_or(Role::Worker, |connector| connector.role);
        let end = match (ours, theirs) {
            (Role::Control, Role::Control) => end,
            (Role::Control, Role::Worker | Role::Operator) => End::Acceptor,
            (Role::Worker | Role::Operator, _) => End::Dialler,
        };

        let connector = connector.filter(|connector| end == End::Dialler || connector.listens);
        Self::new(connector, end, LinkKind::Quic, theirs, wire)
    }

    /// Creates the empty slot of a link over TCP. Only the end that dialled the link knows a route to the other, so
    /// it also dials the bulk connection.
    pub(crate) fn for_tcp(connector: Option<Arc<BulkConnector>>, end: End, theirs: Role, wire: u16) -> Self {
        let connector = if wire >= OVER_TCP_SINCE { connector } else { None };
        Self::new(connector, end, LinkKind::Tcp, theirs, wire)
    }

    fn new(
        connector: Option<Arc<BulkConnector>>,
        end: End,
        kind: LinkKind,
        peer_role: Role,
        wire: u16,
    ) -> Self {
        Self {
            connector,
            end,
            kind,
            peer_role,
            wire,
            state: Mutex::default(),
            arrived: Notify::new(),
            attempt_finished: Notify::new(),
        }
    }

    /// Locks the state. Poisoning is ignored because no code that holds the lock can panic during an update.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the newest bulk connection, even if it no longer takes new streams.
    #[cfg(test)]
    pub(crate) fn current(&self) -> Option<Arc<MuxCarrier>> {
        self.state().connections.last().cloned()
    }

    /// Closes the bulk connections with the reason for which their link closes.
    pub(crate) fn close(&self, reason: &CloseReason) {
        let connections = self.state().connections.clone();
        for mux in connections {
            mux.close(reason.clone());
        }
    }

    /// Finishes the streams of the bulk connections, and returns whether the peer has received their data.
    pub(crate) async fn flush(&self, reason: CloseReason) -> bool {
        let connections = self.state().connections.clone();
        let open = connections.iter().filter(|mux| mux.close_reason().is_none());
        let flushed = join_all(open.map(|mux| mux.flush(reason.clone()))).await;
        !flushed.contains(&false)
    }

    /// Records that the peer has started a connection attempt, so that this end starts no second one. Returns
    /// `false` if an attempt is in flight already.
    pub(super) fn join_attempt(&self) -> bool {
        std::mem::replace(&mut self.state().attempt, Attempt::InFlight) != Attempt::InFlight
    }

    /// Waits until no connection attempt is in flight.
    pub(super) async fn attempt_finished(&self) {
        // Created before the check, so that it receives every later notification.
        let finished = self.attempt_finished.notified();
        if self.state().attempt == Attempt::InFlight {
            finished.await;
        }
    }

    /// Ends the current connection attempt. If it produced no connection, the next attempt waits for up to
    /// [`RETRY_BACKOFF`].
    pub(super) fn finish_attempt(&self) {
        let mut state = self.state();
        if state.attempt == Attempt::InFlight {
            let backoff = match self.kind {
                LinkKind::Quic => RETRY_BACKOFF,
                LinkKind::Tcp => RETRY_BACKOFF.min(TCP_RETRY_BACKOFF_MIN * (1 << state.failures.min(8))),
            };
            state.attempt = Attempt::NotBefore(Instant::now() + backoff);
            state.failures += 1;
        }
        drop(state);
        self.attempt_finished.notify_waiters();
    }

    /// Installs an authenticated bulk connection and returns the future that serves it, which the caller must
    /// run. Returns `None` if the link has too many.
    pub(super) fn attach(
        &self,
        link: &Arc<dyn ParentLink>,
        mux: Arc<MuxCarrier>,
    ) -> Option<impl Future<Output = ()> + Send + 'static> {
        let mut state = self.state();
        if state.connections.len() >= CONNECTIONS_MAX {
            return None;
        }
        state.connections.push(mux.clone());
        state.attempt = Attempt::None;
        state.failures = 0;
        drop(state);
        self.attempt_finished.notify_waiters();
        Some(serve(link, mux))
    }

    #[cfg(test)]
    pub(crate) fn connection_count(&self) -> usize {
        self.state().connections.len()
    }

    /// Removes a bulk connection that has ended. Every stream that arrived on the connection has already been
    /// queued.
    pub(super) fn detach(&self, mux: &Arc<MuxCarrier>) {
        let mut state = self.state();
        state.connections.retain(|other| !Arc::ptr_eq(other, mux));
        if has_timed_out(mux) {
            state.stalled_at = Some(Instant::now());
        }
        drop(state);
        self.arrived.notify_one();
    }

    pub(super) fn push_arrival(&self, halves: Halves) {
        self.state().arrivals.push_back(halves);
        self.arrived.notify_one();
    }

    /// Takes the next stream that the peer has opened on a bulk connection.
    pub(crate) fn pop_arrival(&self) -> Option<Halves> {
        let halves = self.state().arrivals.pop_front()?;
        halves.0.mark_accepted();
        Some(halves)
    }

    /// Waits until a stream may have arrived or a bulk connection has ended. Cancellation safe.
    pub(crate) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Returns whether there may be more streams to accept although the link has closed. Such streams were
    /// sent by the peer before the close.
    pub(crate) fn may_arrive(&self) -> bool {
        let state = self.state();
        !state.connections.is_empty() || !state.arrivals.is_empty()
    }

    /// Chooses the path for a new bulk stream, and starts a connection attempt if one is due.
    fn path(&self, link: &Arc<dyn ParentLink>) -> StreamPath {
        let Some(connector) = &self.connector else { return StreamPath::Link };
        if link.is_closing() {
            return StreamPath::Link;
        }

        let path = self.state().choose_path(Instant::now(), self.kind);
        if let StreamPath::Wait { begin: true } = path {
            connector.spawn.spawn(Box::pin(establish(connector.clone(), link)));
        }
        path
    }

    /// Returns the bulk connection, establishing one if needed. Returns `None` if that fails or takes too
    /// long.
    async fn get_or_connect(&self, link: &Arc<dyn ParentLink>) -> Option<Arc<MuxCarrier>> {
        match self.path(link) {
            StreamPath::Bulk(mux) => return Some(mux),
            StreamPath::Link => return None,
            StreamPath::Wait { .. } => {}
        }

        let limit = match self.kind {
            // A firewall may drop TCP, and QUIC carries a transfer well.
            LinkKind::Quic => SETUP_GRACE + ROUND_TRIPS * link.round_trip(),
            // A load balancer can take several dials, and a transfer on the link would delay calls for longer.
            LinkKind::Tcp => self.connector.as_ref()?.handshake_timeout,
        };
        if timeout(limit, self.attempt_finished()).await.is_err() {
            let remote = link.bulk_route().remote;
            tracing::debug!(%remote, "no bulk connection was established in time; bulk streams use the link");
            // The attempt may still succeed after this timeout, in which case its connection is used.
            self.finish_attempt();
        }
        self.state().best(Instant::now())
    }
}

impl Drop for BulkSlot {
    fn drop(&mut self) {
        let name = self.state().name.take();
        if let (Some(connector), Some(name)) = (&self.connector, name) {
            connector.forget(&name);
        }
    }
}

impl std::fmt::Debug for BulkSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BulkSlot").field("connections", &self.state().connections).finish_non_exhaustive()
    }
}

/// Starts to establish the link's bulk connection, if a new bulk stream would do so.
pub(crate) fn prepare(link: &Arc<dyn ParentLink>) {
    link.bulk().path(link);
}

/// Opens a stream on the link's bulk connection. Returns `None` if the stream should use the link instead.
pub(crate) async fn open(link: &Arc<dyn ParentLink>) -> Option<Halves> {
    // Boxed because this path is rare and would otherwise enlarge every future that opens a stream.
    let mux = Box::pin(link.bulk().get_or_connect(link)).await?;
    // Fails if the bulk connection has just been lost.
    mux.open(Lane::Bulk.into()).await.ok()
}
