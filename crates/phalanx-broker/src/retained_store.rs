//! Persists retained messages in the node's store, so that they survive a full cluster restart.

use phalanx_node::Store;
use phalanx_node::internal::StoreWriter;
use phalanx_topics::{Exchange, Now};
use tokio::time::{Duration, Instant};

/// The name of the retained messages in the node's store.
const STORE_KEY: &str = "retained";

/// The delay before changes are persisted, so that a burst of them is written at once. With the time for the
/// write itself, it is the window in which a crash of all nodes loses retained messages.
const STORE_INTERVAL: Duration = Duration::from_secs(1);

/// The limit on the rate at which retained messages are persisted. Each write is a full snapshot.
const BYTES_PER_SECOND: u64 = 1_000_000;

pub(super) struct RetainedStore {
    store_writer: StoreWriter,
    /// The value of the message router's change counter as of the persisted retained messages. If a write is
    /// scheduled for `at`, this is the value that the write will cover.
    changes: u64,
    at: Option<Instant>,
    interval: Duration,
}

impl RetainedStore {
    /// Restores the stored retained messages into the exchange.
    pub(super) fn restore(
        now: Now,
        exchange: &mut Exchange,
        store: &dyn Store,
        store_writer: StoreWriter,
    ) -> Self {
        match store.read(STORE_KEY) {
            Ok(Some(snapshot)) => {
                if let Err(error) = exchange.restore(now, &snapshot) {
                    tracing::warn!(%error, "cannot restore the stored retained messages; ignoring them");
                }
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the retained messages from the store"),
        }
        Self { store_writer, changes: exchange.retained_changes(), at: None, interval: STORE_INTERVAL }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.store_writer.is_failing()
    }

    /// Persists changes if a write is due. Returns the time of the next scheduled write.
    pub(super) fn store_if_due(&mut self, now: Now, exchange: &Exchange) -> Option<Instant> {
        if self.at.is_some_and(|at| at.into_std() <= now.at) {
            self.store(now, exchange);
        }
        if self.changes != exchange.retained_changes() {
            self.changes = exchange.retained_changes();
            self.at.get_or_insert(Instant::from_std(now.at) + self.interval);
        }
        self.at
    }

    /// Persists any pending changes immediately.
    pub(super) fn store(&mut self, now: Now, exchange: &Exchange) {
        if self.at.take().is_some() || self.changes != exchange.retained_changes() {
            self.changes = exchange.retained_changes();
            let snapshot = exchange.snapshot(now);
            self.interval = STORE_INTERVAL.max(Duration::from_secs(snapshot.len() as u64 / BYTES_PER_SECOND));
            self.store_writer.put(STORE_KEY, snapshot);
        }
    }
}
