//! Graceful shutdown. Connections are closed in batches so that the clients do not all reconnect to other
//! nodes at once. Those nodes take over the persistent sessions.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::Clients;
use crate::codec::Reason;

/// The delay between two batches of clients.
const PAUSE: Duration = Duration::from_millis(100);

/// The minimum number of clients per batch, which makes 200 per second.
const AT_ONCE_MIN: usize = 20;

/// The maximum number of batches, which limits disconnecting all clients to 25 seconds.
const TURNS_MAX: usize = 250;

/// How long the shutdown waits for other nodes while no session is handed over.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// The progress of a graceful shutdown.
#[derive(Debug)]
pub(super) struct Stopping {
    /// The clients that have not been processed yet.
    queue: VecDeque<SubscriberId>,
    at_once: usize,
    next_at: Instant,
    /// The number of sessions that remained at the last progress, which was at `progress_at`.
    left: usize,
    went_at: Instant,
    is_stuck: bool,
}

impl Clients {
    /// Starts a graceful shutdown. New clients are refused, and existing connections are closed at 200 per
    /// second, or faster if needed to finish within 25 seconds.
    ///
    /// Wills are published as for any closed connection: immediately, unless they have a delay. Other nodes
    /// take over the persistent sessions and delayed wills. If there is no other node, all connections are
    /// closed at once, and the wills of offline clients are published without further delay.
    pub fn stop(&mut self, now: Now, exchange: &mut Exchange) {
        let queue: VecDeque<SubscriberId> = self.shelf.after(None).map(|client| client.who).collect();
        let left = queue.len();
        let at_once = if self.has_others() { AT_ONCE_MIN.max(left.div_ceil(TURNS_MAX)) } else { left };
        let (next_at, went_at) = (now.at, now.at);
        self.stopping = Some(Stopping { queue, at_once, next_at, left, went_at, is_stuck: false });
        self.stop_some(now, exchange);
    }

    /// Disconnects the next batch of clients during a shutdown, if it is due.
    pub(super) fn stop_some(&mut self, now: Now, exchange: &mut Exchange) {
        let left = self.shelf.len();
        let Some(stopping) = self.stopping.as_mut().filter(|stopping| stopping.next_at <= now.at) else {
            return;
        };
        stopping.next_at = now.at + PAUSE;
        if left < stopping.left || !stopping.queue.is_empty() {
            (stopping.left, stopping.went_at) = (left, now.at);
        }
        stopping.is_stuck = stopping.went_at + STUCK_AFTER <= now.at;
        let count = stopping.at_once.min(stopping.queue.len());
        let some: Vec<SubscriberId> = stopping.queue.drain(..count).collect();
        let has_others = self.has_others();
        for who in &some {
            if self.shelf.get(*who).is_some_and(|client| client.connection.is_some()) {
                self.close(now, exchange, *who, Reason::SERVER_SHUTTING_DOWN);
            } else if !has_others {
                self.publish_will(now, exchange, *who);
            }
        }
        self.give_away(&some);
    }

    /// Asks the backup nodes of these clients to take over their sessions.
    fn give_away(&mut self, some: &[SubscriberId]) {
        let mut by_guard = BTreeMap::<NodeId, Vec<String>>::new();
        let clients = some.iter().filter_map(|who| self.shelf.get(*who));
        for client in clients.filter(|client| client.leaving.is_none()) {
            if let Some(guard) = self.moving.guard_of(&client.id) {
                by_guard.entry(guard.clone()).or_default().push(client.id.to_string());
            }
        }
        for (guard, clients) in by_guard {
            self.ask_to_fetch(&guard, &clients);
        }
    }

    /// Returns when the next shutdown batch is due.
    pub(super) fn next_stop(&self) -> Option<Instant> {
        self.stopping.as_ref().filter(|stopping| !stopping.is_stuck).map(|stopping| stopping.next_at)
    }

    /// Returns whether a stopping node has no sessions left that another node could take over.
    #[must_use]
    pub fn has_given_all(&self) -> bool {
        self.shelf.len() == 0 || !self.has_others()
    }

    /// Returns whether the shutdown is complete: other nodes have all sessions and all published messages, or
    /// the handover has stalled.
    #[must_use]
    pub fn has_parted(&self, exchange: &Exchange) -> bool {
        let Some(stopping) = &self.stopping else { return false };
        let is_done = self.has_given_all() && exchange.has_delivered();
        stopping.queue.is_empty() && (is_done || stopping.is_stuck)
    }
}
