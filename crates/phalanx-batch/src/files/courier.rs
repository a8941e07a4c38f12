//! Both ends of the channel through which the items on a worker put and get chunks.
//!
//! The scheduler polls the worker for requests, and names the ones that it is already serving. The worker keeps no
//! state about schedulers, so a new one receives every unanswered request. A request carries no chunk: the scheduler
//! fetches that once it has memory for it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, ContentError, InputRequest};
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_node::internal::{NodeContext, builtin_class};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::transfer::{Transfer, TransferStore, encode};
use crate::error::{BatchError, BatchErrorKind};

/// The number of one worker's requests for one batch that are served concurrently.
pub(super) const WINDOW: usize = 16;

/// How long a poll waits at the worker for a request, and how long the scheduler waits for the poll's reply.
const POLL_WAIT: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request rests after a temporary failure.
const BACKOFF: Duration = Duration::from_millis(500);

builtin_class! {
    /// The class through which schedulers fetch and answer a worker's chunk requests.
    pub(super) CourierClass = "phalanx.batch-courier"
}

/// A scheduler's message about one batch.
#[derive(Serialize, Deserialize)]
enum Message {
    /// Returns [`Requests`] other than these.
    Poll(BTreeSet<u64>),
    /// Returns the chunk of a put, or `None` if the request is gone.
    Fetch(u64),
    /// Completes a request.
    Answer(u64, Result<Bytes, ContentError>),
    /// Returns the set of all batches and artifacts that have requests.
    List,
}

pub(super) fn list_request() -> Bytes {
    encode(&(BatchId(0), Message::List))
}

/// A [`Transfer`] without its chunk.
#[derive(Serialize, Deserialize)]
enum Summary {
    Put,
    Get(ChunkHash),
    Input(InputRequest),
}

/// Some requests, with their IDs.
type Requests = Vec<(u64, Summary)>;

struct Pending {
    transfer: Transfer,
    /// How often the request was handed out. Requests that keep failing must not hold up the others.
    tries: u32,
    done: oneshot::Sender<Result<Bytes, ContentError>>,
}

#[derive(Default)]
struct Queue {
    last_id: u64,
    /// Each entry lives only as long as an item's future, and shares its chunk with that item.
    pending: BTreeMap<(BatchId, u64), Pending>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Wakes the polls when a request is added or removed.
    changed: Notify,
    requested: Notify,
}

/// A worker's queue of chunk requests. Workers cannot call control nodes, so the scheduler fetches them.
#[derive(Clone)]
pub(crate) struct Courier(Arc<Shared>);

/// Withdraws a request when it is dropped.
struct Ticket(Courier, (BatchId, u64));

impl Drop for Ticket {
    fn drop(&mut self) {
        self.0.queue().pending.remove(&self.1);
        self.0.0.changed.notify_waiters();
    }
}

fn keys(batch: BatchId) -> RangeInclusive<(BatchId, u64)> {
    (batch, 0)..=(batch, u64::MAX)
}

impl Courier {
    /// Registers the built-in class through which schedulers fetch and answer the requests.
    pub(crate) fn start(cx: &mut NodeContext) -> Self {
        let courier = Self::new(cx.environment.entropy.bits64());
        cx.class::<CourierClass>(courier.clone());
        courier
    }

    /// IDs start at `random`, so that a late answer to an earlier process of this worker matches no request.
    pub(super) fn new(random: u64) -> Self {
        let queue = Mutex::new(Queue { last_id: random >> 1, ..Queue::default() });
        Self(Arc::new(Shared { queue, ..Shared::default() }))
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the store for the items of a batch.
    pub(crate) fn store(&self, batch: BatchId) -> Arc<dyn ChunkStore> {
        let courier = self.clone();
        Arc::new(TransferStore(move |transfer| courier.clone().submit(batch, transfer).boxed()))
    }

    async fn submit(self, batch: BatchId, transfer: Transfer) -> Result<Bytes, ContentError> {
        let (done, answer) = oneshot::channel();
        let (key, is_first) = {
            let mut queue = self.queue();
            queue.last_id += 1;
            let (key, is_first) = ((batch, queue.last_id), queue.pending.range(keys(batch)).next().is_none());
            queue.pending.insert(key, Pending { transfer, tries: 0, done });
            (key, is_first)
        };
        self.0.changed.notify_waiters();
        if is_first {
            self.0.requested.notify_one();
        }
        let _ticket = Ticket(self, key);
        answer.await.unwrap_or_else(|_| Err(ContentError("the worker is stopping".to_owned())))
    }

    /// Returns whether a batch has unanswered requests.
    pub(crate) fn is_waiting(&self, batch: BatchId) -> bool {
        self.queue().pending.range(keys(batch)).next().is_some()
    }

    /// Waits until a batch without unanswered requests has got one since the last call returned. Only one task may wait.
    /// Cancellation safe.
    pub(crate) async fn requested(&self) {
        self.0.requested.notified().await;
    }

    /// Returns as many requests as fit into the window beside those that are `served`.
    fn hand_out(&self, batch: BatchId, served: &BTreeSet<u64>) -> Requests {
        let mut queue = self.queue();
        let (held, mut waiting): (Vec<_>, Vec<_>) =
            queue.pending.range_mut(keys(batch)).partition(|((_, id), _)| served.contains(id));
        waiting.sort_by_key(|(_, pending)| pending.tries);
        let chosen = waiting.into_iter().take(WINDOW.saturating_sub(held.len()));
        let requests = chosen.map(|((_, id), pending)| {
            pending.tries = pending.tries.saturating_add(1);
            let summary = match pending.transfer {
                Transfer::Put(_) => Summary::Put,
                Transfer::Get(hash) => Summary::Get(hash),
                Transfer::Input(request) => Summary::Input(request),
            };
            (*id, summary)
        });
        requests.collect()
    }

    /// Handles a scheduler's message, or returns `None` if it cannot be decoded.
    pub(super) async fn respond(&self, message: &[u8]) -> Option<Bytes> {
        let (batch, message) = postcard::from_bytes(message).ok()?;
        Some(match message {
            Message::Poll(served) => {
                let deadline = Instant::now() + POLL_WAIT;
                loop {
                    let (changed, requests) = (self.0.changed.notified(), self.hand_out(batch, &served));
                    if !requests.is_empty() || timeout_at(deadline, changed).await.is_err() {
                        break encode(&requests);
                    }
                }
            }
            Message::List => encode(&self.queue().pending.keys().map(|key| key.0).collect::<BTreeSet<_>>()),
            Message::Fetch(id) => {
                let chunk = match self.queue().pending.get(&(batch, id)) {
                    Some(Pending { transfer: Transfer::Put(chunk), .. }) => Some(chunk.clone()),
                    _ => None,
                };
                encode(&chunk)
            }
            Message::Answer(id, result) => {
                let pending = self.queue().pending.remove(&(batch, id));
                drop(pending.map(|pending| pending.done.send(result)));
                self.0.changed.notify_waiters();
                Bytes::new()
            }
        })
    }
}

impl JobHandler<CourierClass> for Courier {
    async fn request(&self, cx: RequestContext, message: Bytes) -> Result<Bytes, Nothing> {
        match self.respond(&message).await {
            Some(reply) => Ok(reply),
            None => cx.refuse().await,
        }
    }
}

type AsyncCall<A, E> = Box<dyn Fn(A) -> BoxFuture<'static, Result<Bytes, E>> + Send + Sync>;

/// The scheduler's end of the channel, for one worker and one batch.
pub(super) struct Relay {
    pub(super) batch: BatchId,
    /// Sends a request of [`CourierClass`] to the worker.
    pub(super) worker: AsyncCall<Bytes, String>,
    pub(super) storage: AsyncCall<Transfer, BatchError>,
    /// Limits the chunks that all relays of this node hold in memory.
    pub(super) permits: Arc<Semaphore>,
}

impl Relay {
    /// Serves requests until the worker has had none for a moment, or is unreachable.
    pub(super) async fn run(self) {
        let (mut served, mut transfers) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            // A worker's window excludes the requests whose answers it has, and the worker may ignore the window.
            while served.len() > WINDOW
                && let Some(id) = transfers.next().await
            {
                served.remove(&id);
            }
            let was_idle = served.is_empty();
            let mut poll = std::pin::pin!(timeout(POLL_TIMEOUT, self.send(Message::Poll(served.clone()))));
            let reply = loop {
                tokio::select! {
                    biased;
                    Some(id) = transfers.next() => served.remove(&id),
                    reply = &mut poll => break reply,
                };
            };
            let Some(requests) =
                reply.ok().flatten().and_then(|it| postcard::from_bytes::<Requests>(&it).ok())
            else {
                return;
            };
            if was_idle && requests.is_empty() {
                return;
            }
            for (id, summary) in requests.into_iter().take(WINDOW) {
                if served.insert(id) {
                    transfers.push(self.serve(id, summary));
                }
            }
        }
    }

    async fn send(&self, message: Message) -> Option<Bytes> {
        (self.worker)(encode(&(self.batch, message))).await.ok()
    }

    /// Serves a request once, and returns its ID. The worker hands it out again unless it was answered.
    async fn serve(&self, id: u64, summary: Summary) -> u64 {
        if self.answer(id, summary).await.is_none() {
            sleep(BACKOFF).await;
        }
        id
    }

    async fn answer(&self, id: u64, summary: Summary) -> Option<Bytes> {
        let _permit = self.permits.acquire().await;
        let transfer = match summary {
            Summary::Get(hash) => Transfer::Get(hash),
            Summary::Input(request) => Transfer::Input(request),
            Summary::Put => {
                Transfer::Put(postcard::from_bytes::<Option<_>>(&self.send(Message::Fetch(id)).await?).ok()??)
            }
        };
        match (self.storage)(transfer).await {
            Err(error) if error.kind() == BatchErrorKind::Unavailable => None,
            result => self.send(Message::Answer(id, result.map_err(|it| ContentError(it.to_string())))).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("courier": Message, Requests);
    }
}
