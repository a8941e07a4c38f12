//! The large items that the bridge keeps in memory, and sends to the workers that run them.
//!
//! An unnamed batch ends with the bridge, so a copy on the control nodes would not make its items more durable.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use phalanx::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_batch::internal::send_input;
use phalanx_jobs::items::{BatchId, InputRequest, Item};
use phalanx_jobs::job_class;
use phalanx_jobs::wire::CHUNK_BYTES_MAX;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::connection::Connection;

/// The size from which an item is held. Storing a smaller one is about as fast as a task and a transfer.
const ITEM_BYTES_MIN: usize = 4 << 20;

/// The limit on the size of all held items.
const BYTES_MAX: usize = 512 << 20;

/// The limit on the batches with held items. Each occupies one of the bridge's connections.
const BATCHES_MAX: usize = 4;

/// The limit on concurrent transfers.
const TRANSFERS_MAX: usize = 8;

/// The number of consecutive failed transfers at which the user is warned.
const FAILURES_WARNED: u32 = 10;

/// The delay after a batch's requests could not be fetched.
const BACKOFF: Duration = Duration::from_secs(1);

/// How long the items for a worker are relayed after a direct transfer to it has failed.
const RELAY_PERIOD: Duration = Duration::from_secs(60);

job_class! {
    /// The Python driver's class, which only Linux builds contain. A task receives the item for a request's token,
    /// or ends the idle interpreters for a runtime's token.
    pub(super) struct Python = "python", version 1 { task: u128 => () }
}

struct Held {
    batch: BatchId,
    /// `None` until the item is added to its batch.
    index: Option<u64>,
    bytes: Bytes,
}

#[derive(Default)]
struct State {
    /// The batches whose items may be held.
    eligible: BTreeSet<BatchId>,
    /// The batches whose requests are being fetched.
    served: BTreeSet<BatchId>,
    items: SortedMap<u64, Held>,
    last_key: u64,
    /// The tokens of the transfers that wait or run. Workers repeat their requests meanwhile.
    tokens: SortedSet<u128>,
    failures: u32,
    /// The time of each worker's last failed direct transfer.
    relayed: SortedMap<NodeId, Instant>,
}

impl State {
    /// Adds an item if the limits allow it, and returns its key.
    fn insert(&mut self, batch: BatchId, bytes: &Bytes) -> Option<u64> {
        let free = BYTES_MAX - self.items.values().map(|held| held.bytes.len()).sum::<usize>();
        let may_serve = self.served.contains(&batch) || self.served.len() < BATCHES_MAX;
        if !(may_serve && self.eligible.contains(&batch) && (ITEM_BYTES_MIN..=free).contains(&bytes.len())) {
            return None;
        }
        self.last_key += 1;
        self.items.insert(self.last_key, Held { batch, index: None, bytes: bytes.clone() });
        Some(self.last_key)
    }
}

pub(super) struct HeldItems {
    connection: Connection,
    state: Mutex<State>,
    transfers: Semaphore,
}

impl HeldItems {
    pub(super) fn new(connection: Connection) -> Arc<Self> {
        Arc::new(Self { connection, state: Mutex::default(), transfers: Semaphore::new(TRANSFERS_MAX) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allows holding the items of a batch, until [`close`](Self::close).
    pub(super) fn open(&self, batch: BatchId) {
        self.state().eligible.insert(batch);
    }

    /// Frees all items of a batch.
    pub(super) fn close(&self, batch: BatchId) {
        let mut state = self.state();
        state.eligible.remove(&batch);
        state.items.retain(|_, held| held.batch != batch);
    }

    /// Keeps an item and returns its key, or returns `None` if the caller must store the item.
    pub(super) fn hold(self: &Arc<Self>, batch: BatchId, bytes: &Bytes) -> Option<u64> {
        let mut state = self.state();
        let key = state.insert(batch, bytes)?;
        if state.served.insert(batch) {
            tokio::spawn(self.clone().serve(batch));
        }
        Some(key)
    }

    /// Records the index of a held item, and returns what stands for it in the batch.
    pub(super) fn place(&self, key: u64, index: u64) -> Option<Item> {
        let mut state = self.state();
        let held = state.items.get_mut(&key)?;
        held.index = Some(index);
        let len = (held.bytes.len() as u64).to_le_bytes();
        Some(Item::new(vec![Bytes::new(), Bytes::copy_from_slice(&len)], None))
    }

    /// Frees an item that has its final result.
    pub(super) fn release(&self, batch: BatchId, index: u64) {
        self.state().items.retain(|_, held| (held.batch, held.index) != (batch, Some(index)));
    }

    /// Answers a batch's requests while it has held items.
    async fn serve(self: Arc<Self>, batch: BatchId) {
        while self.keeps_serving(batch) {
            let Ok(requests) = self.connection.batches.input_requests(batch).await else {
                // The reader of the results reports the batch's errors.
                sleep(BACKOFF).await;
                continue;
            };
            for (worker, request) in requests {
                if self.state().tokens.insert(request.token) {
                    tokio::spawn(self.clone().answer(batch, worker, request));
                }
            }
        }
    }

    fn keeps_serving(&self, batch: BatchId) -> bool {
        let mut state = self.state();
        state.items.values().any(|held| held.batch == batch) || !state.served.remove(&batch)
    }

    /// Answers a request once. After a failure, the worker repeats it.
    async fn answer(self: Arc<Self>, batch: BatchId, worker: NodeId, request: InputRequest) {
        let _permit = self.transfers.acquire().await;
        let is_requested = |held: &&Held| (held.batch, held.index) == (batch, Some(request.index));
        let bytes = self.state().items.values().find(is_requested).map(|held| held.bytes.clone());
        let sent = match bytes {
            Some(bytes) if Box::pin(self.send_directly(batch, &worker, request.token, &bytes)).await => {
                Ok(())
            }
            Some(bytes) => Box::pin(self.relay(&worker, request.token, bytes)).await,
            None => Ok(()),
        };
        let mut state = self.state();
        state.tokens.remove(&request.token);
        state.failures = if sent.is_ok() { 0 } else { state.failures.saturating_add(1) };
        if let (Err(error), FAILURES_WARNED) = (sent, state.failures) {
            errln!("phalanx: warning: cannot send a call's arguments to {worker}, still trying: {error}");
        }
    }

    /// Returns whether the worker has received the item over a direct connection.
    async fn send_directly(&self, batch: BatchId, worker: &NodeId, token: u128, bytes: &[u8]) -> bool {
        self.state().relayed.retain(|_, failed| failed.elapsed() < RELAY_PERIOD);
        if self.state().relayed.contains_key(worker) {
            return false;
        }
        let is_sent = match self.connection.batches.input_route(batch, worker.clone(), token).await {
            Ok(Some(route)) => send_input(&route, bytes).await.is_some(),
            _ => false,
        };
        self.state().relayed.extend((!is_sent).then(|| (worker.clone(), Instant::now())));
        is_sent
    }

    async fn relay(&self, worker: &NodeId, token: u128, bytes: Bytes) -> Result<(), String> {
        let calls = self.connection.cx.after_failover().await.calls().await.map_err(|error| error.message)?;
        let task = calls.worker(worker).start::<Python>(token).await.map_err(|error| error.to_string())?;
        // A transfer hashes each piece before it sends any of it.
        let starts = (0..bytes.len()).step_by(CHUNK_BYTES_MAX);
        let pieces = starts.map(|start| bytes.slice(start..bytes.len().min(start + CHUNK_BYTES_MAX)));
        task.send(stream::iter(pieces.map(Ok::<_, !>))).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_items_of_eligible_batches_are_held_within_the_limits() {
        let (mut state, bytes) = (State::default(), Bytes::from(vec![0; ITEM_BYTES_MIN]));
        assert_eq!(state.insert(BatchId(0), &bytes), None);
        state.eligible.extend([BatchId(0), BatchId(9)]);
        assert_eq!(state.insert(BatchId(0), &bytes.slice(1..)), None);
        state.served.extend((0..BATCHES_MAX as u64).map(BatchId));
        assert_eq!(state.insert(BatchId(9), &bytes), None);
        let keys = std::iter::from_fn(|| state.insert(BatchId(0), &bytes));
        assert_eq!(keys.count(), BYTES_MAX / ITEM_BYTES_MIN);
    }
}
