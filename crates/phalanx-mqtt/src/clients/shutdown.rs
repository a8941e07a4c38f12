//! Graceful shutdown. Connections are closed in batches so that the clients do not all reconnect to other
//! nodes at once. Those nodes take over the persistent sessions.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::Clients;
use crate::codec::Reason;

/// The delay between two batches of clients.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum number of clients that are disconnected in each batch during shutdown. This amounts to 200
/// clients per second.
const BATCH_SIZE_MIN: usize = 20;

/// The maximum number of batches in which clients are disconnected at shutdown. With this limit,
/// disconnecting all clients takes at most 25 seconds.
const BATCHES_MAX: usize = 250;

/// How long a graceful shutdown keeps waiting for other nodes after the handover of sessions has stopped
/// making progress.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// The progress of a graceful shutdown.
#[derive(Debug)]
pub(super) struct Shutdown {
    /// The clients that have not been processed yet.
    queue: VecDeque<SubscriberId>,
    batch_size: usize,
    next_at: Instant,
    /// The number of sessions that remained when the shutdown last made progress. `progress_at` is the time
    /// of that progress.
    remaining: usize,
    progress_at: Instant,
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
        let queue: VecDeque<SubscriberId> =
            self.registry.after(None).map(|client| client.subscriber).collect();
        let remaining = queue.len();
        let batch_size = if self.has_capable_peers() {
            BATCH_SIZE_MIN.max(remaining.div_ceil(BATCHES_MAX))
        } else {
            remaining
        };
        let (next_at, progress_at) = (now.at, now.at);
        self.shutdown =
            Some(Shutdown { queue, batch_size, next_at, remaining, progress_at, is_stuck: false });
        self.expire_takeovers(now);
        self.shut_down_batch(now, exchange);
    }

    /// Disconnects the next batch of clients during a shutdown, if it is due.
    pub(super) fn shut_down_batch(&mut self, now: Now, exchange: &mut Exchange) {
        let remaining = self.registry.len() + self.unsaved_changes();
        let Some(shutdown) = self.shutdown.as_mut().filter(|shutdown| shutdown.next_at <= now.at) else {
            return;
        };
        shutdown.next_at = now.at + BATCH_INTERVAL;
        if remaining < shutdown.remaining || !shutdown.queue.is_empty() {
            (shutdown.remaining, shutdown.progress_at) = (remaining, now.at);
        }
        shutdown.is_stuck = shutdown.progress_at + STUCK_AFTER <= now.at;
        let count = shutdown.batch_size.min(shutdown.queue.len());
        let batch: Vec<SubscriberId> = shutdown.queue.drain(..count).collect();
        let has_peers = self.has_capable_peers();
        for subscriber in &batch {
            if self.registry.get(*subscriber).is_some_and(|client| client.connection.is_some()) {
                self.close(now, exchange, *subscriber, Reason::SERVER_SHUTTING_DOWN);
            } else if !has_peers {
                self.publish_will(now, exchange, *subscriber);
            }
        }
        self.hand_over_sessions(&batch);
    }

    /// Asks the backup nodes of these clients to take over their sessions.
    fn hand_over_sessions(&mut self, batch: &[SubscriberId]) {
        let mut by_backup = SortedMap::<NodeId, Vec<String>>::new();
        let clients = batch.iter().filter_map(|subscriber| self.registry.get(*subscriber));
        for client in clients.filter(|client| client.outbound.is_none()) {
            if let Some(backup) = self.migrations.backup_for(&client.id) {
                by_backup.entry(backup.clone()).or_default().push(client.id.to_string());
            }
        }
        for (backup, clients) in by_backup {
            self.request_fetch(&backup, &clients);
        }
    }

    /// Returns when the next batch of client connections is due to be closed during a graceful shutdown.
    pub(super) fn next_shutdown_batch(&self) -> Option<Instant> {
        self.shutdown.as_ref().filter(|shutdown| !shutdown.is_stuck).map(|shutdown| shutdown.next_at)
    }

    /// Returns whether a stopping node has no sessions left that another node could take over.
    #[must_use]
    pub fn has_given_all(&self) -> bool {
        self.registry.len() == 0 || !self.has_capable_peers()
    }

    /// Returns whether the graceful shutdown may end. It may end once the other nodes have received all
    /// sessions and all published messages, or once the handover to them has stalled.
    #[must_use]
    pub fn has_parted(&self, exchange: &Exchange) -> bool {
        let Some(shutdown) = &self.shutdown else { return false };
        let is_done = self.has_given_all() && self.unsaved_changes() == 0 && exchange.has_delivered();
        shutdown.queue.is_empty() && (is_done || shutdown.is_stuck)
    }
}
