//! The bulk connection state of one link: the current connection, whether another may be attempted, and the
//! streams received on it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::{Lane, Role};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::BulkConnector;
use super::negotiation::establish;
use super::task::serve;
use crate::auth::bulk::Name;
use crate::close::LinkLost;
use crate::handshake::End;
use crate::mux::carrier::{Halves, MuxCarrier};
use crate::quic::carrier::QuicCarrier;

/// How long a new bulk stream waits for the separate TCP connection that carries bulk data, in addition to
/// the round trips of the setup. This allows for a busy peer. After that, it is better to start the transfer
/// over QUIC.
const SETUP_GRACE: Duration = Duration::from_millis(300);
/// The number of round trips allowed for setting up a bulk connection. They cover sending the name that
/// identifies the new connection, the TCP and TLS handshakes, exchanging the authentication tags, and
/// resending one lost packet.
const ROUND_TRIPS: u32 = 6;
/// How long bulk streams stay on QUIC after a bulk connection could not be established, or has stalled.
/// Firewalls rarely change, and each attempt delays one transfer.
const RETRY_BACKOFF: Duration = Duration::from_secs(300);
/// The maximum number of bulk connections per link, counting the current one and those about to close.
/// Further ones are rejected.
const CONNECTIONS_MAX: usize = 4;
/// The idle time after which no new stream is opened on a bulk connection. The connection itself is closed a
/// little later, so that a new stream does not race with the close. The delay is needed because the two ends
/// see the idle period start at slightly different times.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(30);

/// The slot for a link's bulk connection, which may be empty.
pub(crate) struct BulkSlot {
    /// The connector with which the endpoint establishes bulk connections, or `None` if the network does not
    /// support TCP.
    pub(super) connector: Option<Arc<BulkConnector>>,
    /// Whether this node dials or accepts the bulk connection. This can differ from which end dialled the
    /// link.
    pub(super) end: End,
    /// The link's wire version.
    pub(super) wire: u16,
    state: Mutex<State>,
    /// Notified when a stream arrives or a bulk connection ends.
    arrived: Notify,
    /// Notified when a connection attempt ends.
    attempt_finished: Notify,
}

#[derive(Default)]
pub(super) struct State {
    current: Option<Arc<MuxCarrier>>,
    attempt: Attempt,
    /// When a bulk connection last timed out.
    stalled_at: Option<Instant>,
    /// Streams received on bulk connections and not yet accepted. Bounded by the number of streams that the
    /// peer may have open.
    arrivals: VecDeque<Halves>,
    /// The number of bulk connections being served, including those about to close.
    connection_count: usize,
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
    Quic,
    /// The stream must wait until a bulk connection (the link's separate connection for large transfers) is
    /// established. If `begin` is set, the caller must start connecting.
    Wait {
        begin: bool,
    },
}

impl State {
    /// Returns whether a bulk connection has timed out recently, although its link survived. This happens on a
    /// path that silently drops large packets, where QUIC adapts and a new TCP connection would stall again.
    pub(super) fn has_stalled(&self, now: Instant) -> bool {
        self.current.as_deref().is_some_and(has_timed_out)
            || self.stalled_at.is_some_and(|at| now < at + RETRY_BACKOFF)
    }

    fn choose_path(&mut self, now: Instant) -> StreamPath {
        if let Some(mux) = self.current.as_ref().filter(|mux| may_open(mux, now)) {
            return StreamPath::Bulk(mux.clone());
        }
        if self.has_stalled(now) {
            return StreamPath::Quic;
        }
        match self.attempt {
            Attempt::InFlight => StreamPath::Wait { begin: false },
            Attempt::NotBefore(at) if now < at => StreamPath::Quic,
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
    /// Creates a slot that holds no bulk connection yet. `theirs` is the role of the link's peer, and `end`
    /// says whether this node dialled or accepted the link.
    pub(crate) fn new(connector: Option<Arc<BulkConnector>>, end: End, theirs: Role, wire: u16) -> Self {
        let ours = connector.as_ref().map_or(Role::Worker, |connector| connector.role);
        let end = match (ours, theirs) {
            (Role::Control, Role::Control) => end,
            (Role::Control, Role::Worker | Role::Operator) => End::Acceptor,
            (Role::Worker | Role::Operator, _) => End::Dialler,
        };
        Self {
            connector,
            end,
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

    /// Returns the current bulk connection, even if it no longer takes new streams.
    pub(crate) fn current(&self) -> Option<Arc<MuxCarrier>> {
        self.state().current.clone()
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

    /// Ends the current connection attempt. If it produced no connection, the next attempt waits for
    /// [`RETRY_BACKOFF`].
    pub(super) fn finish_attempt(&self) {
        let mut state = self.state();
        if state.attempt == Attempt::InFlight {
            state.attempt = Attempt::NotBefore(Instant::now() + RETRY_BACKOFF);
        }
        drop(state);
        self.attempt_finished.notify_waiters();
    }

    /// Installs an authenticated bulk connection and returns the future that serves it, which the caller must
    /// run. Returns `None` if the link has too many.
    pub(super) fn attach(
        &self,
        link: &Arc<QuicCarrier>,
        mux: Arc<MuxCarrier>,
    ) -> Option<impl Future<Output = ()> + Send + 'static> {
        let mut state = self.state();
        if state.connection_count >= CONNECTIONS_MAX {
            return None;
        }
        state.current = Some(mux.clone());
        state.attempt = Attempt::None;
        state.connection_count += 1;
        drop(state);
        self.attempt_finished.notify_waiters();
        Some(serve(link, mux))
    }

    #[cfg(test)]
    pub(crate) fn connection_count(&self) -> usize {
        self.state().connection_count
    }

    /// Removes a bulk connection that has ended. Every stream that arrived on the connection has already been
    /// queued.
    pub(super) fn detach(&self, mux: &Arc<MuxCarrier>) {
        let mut state = self.state();
        state.current.take_if(|current| Arc::ptr_eq(current, mux));
        state.connection_count -= 1;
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
        state.connection_count > 0 || !state.arrivals.is_empty()
    }

    /// Chooses the path for a new bulk stream, and starts a connection attempt if one is due.
    fn path(&self, link: &Arc<QuicCarrier>) -> StreamPath {
        let connector =
            self.connector.as_ref().filter(|connector| self.end == End::Dialler || connector.listens);
        let Some(connector) = connector else { return StreamPath::Quic };
        if link.is_closing() {
            return StreamPath::Quic;
        }

        let path = self.state().choose_path(Instant::now());
        if let StreamPath::Wait { begin: true } = path {
            connector.spawn.spawn(Box::pin(establish(connector.clone(), link)));
        }
        path
    }

    /// Returns the bulk connection, establishing one if needed. Returns `None` if that fails or takes too
    /// long.
    async fn get_or_connect(&self, link: &Arc<QuicCarrier>) -> Option<Arc<MuxCarrier>> {
        match self.path(link) {
            StreamPath::Bulk(mux) => return Some(mux),
            StreamPath::Quic => return None,
            StreamPath::Wait { .. } => {}
        }
        let is_finished =
            timeout(SETUP_GRACE + ROUND_TRIPS * link.round_trip(), self.attempt_finished()).await.is_ok();
        if !is_finished {
            tracing::debug!(remote = %link.remote(), "no bulk connection was established in time; bulk streams use QUIC");
            // The attempt may still succeed after this timeout, in which case its connection is used.
            self.finish_attempt();
        }
        self.state().current.clone()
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
        f.debug_struct("BulkSlot").field("current", &self.state().current).finish_non_exhaustive()
    }
}

/// Starts to establish the link's bulk connection, if a new bulk stream would do so.
pub(crate) fn prepare(link: &Arc<QuicCarrier>) {
    link.bulk().path(link);
}

/// Opens a stream on the link's bulk connection. Returns `None` if the stream should use QUIC instead.
pub(crate) async fn open(link: &Arc<QuicCarrier>) -> Option<Halves> {
    // Boxed because this path is rare and would otherwise enlarge every future that opens a stream.
    let mux = Box::pin(link.bulk().get_or_connect(link)).await?;
    // Fails if the bulk connection has just been lost.
    mux.open(Lane::Bulk).await.ok()
}
