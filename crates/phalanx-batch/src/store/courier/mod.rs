//! Both ends of the channel through which the items on a worker reach their scheduler.
//!
//! The channel carries the requests for inputs and artifacts, and the chunks that no [pipe](super::streams) has carried.
//!
//! The scheduler polls the worker for requests, and names the ones that it is already serving. The worker keeps no
//! state about schedulers, so a new one receives every unanswered request. A request carries only a small chunk: the
//! scheduler fetches a larger one once it has memory for it.
//!
//! Version 0.1.13 ignores the bytes after a message. An [`Exchange`] therefore follows an empty poll, and its reply
//! follows an empty list of requests. An old worker answers just the poll, and is then served one chunk at a time.

mod compat;
mod exchange;
mod pacer;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use phalanx_base::fields::{Codec, recode};
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, ChunkHash, ChunkStore, ContentError, InputRequest};
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_node::internal::{NodeContext, builtin_class};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

#[cfg(test)]
pub(super) use self::compat::WINDOW;
use super::transfer::{Transfer, TransferStore, encode};
use crate::model::error::BatchError;

/// The messages of couriers, for fuzzing.
pub(super) const CODECS: &[Codec] =
    &[recode::<Message>, recode::<Requests>, recode::<Exchange>, recode::<Exchanged>];

/// The number of a worker's requests for one batch that are served concurrently.
pub(super) const OFFERS_MAX: usize = 1 << 10;

/// The size up to which chunks share a message, and the size of an entry without its chunk.
pub(super) const SMALL_BYTES: usize = 64 << 10;
pub(super) const ENTRY_BYTES: usize = 48;

/// How long a poll waits at the worker for a request.
const POLL_WAIT: Duration = Duration::from_secs(1);

/// How long a request rests after a temporary failure.
pub(super) const BACKOFF: Duration = Duration::from_millis(500);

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

/// A scheduler's message to a worker from 0.1.14.
#[derive(Serialize, Deserialize)]
pub(super) struct Exchange {
    pub(super) answers: Vec<Answer>,
    /// The put and the part of its chunk to return.
    pub(super) fetch: Option<(u64, Range<usize>)>,
    pub(super) poll: Option<Poll>,
}

pub(super) type Answer = (u64, Result<Piece, ContentError>);

/// A part of a request's result.
#[derive(Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) offset: usize,
    pub(super) is_last: bool,
    pub(super) bytes: Bytes,
}

/// Asks for the requests whose IDs are not in the sorted ranges of `served`.
#[derive(Serialize, Deserialize)]
pub(super) struct Poll {
    pub(super) served: Vec<Range<u64>>,
    pub(super) bytes_max: usize,
    /// Whether the storage has no space. The worker then offers one put at a time, and its items free their resources.
    pub(super) is_full: bool,
}

/// The reply to an [`Exchange`].
#[derive(Serialize, Deserialize)]
pub(super) struct Exchanged {
    pub(super) fetched: Option<Bytes>,
    pub(super) offers: Vec<(u64, Offer)>,
    /// How long the poll has waited, which is not part of the link's latency.
    pub(super) held: Duration,
}

/// A [`Transfer`], with only the length of a large chunk.
#[derive(Serialize, Deserialize)]
pub(super) enum Offer {
    Put(Bytes),
    LargePut(usize),
    Get(ChunkHash),
    Input(InputRequest),
}

impl Offer {
    pub(super) fn size(&self) -> usize {
        ENTRY_BYTES + if let Self::Put(chunk) = self { chunk.len() } else { 0 }
    }
}

/// Why an [`Exchange`] has no reply.
#[derive(PartialEq, Eq)]
pub(super) enum NoExchange {
    Unreachable,
    OldWorker,
}

/// Reports that an item waits for space. Returns false if it must be called again.
type OnHold = Arc<dyn Fn() -> bool + Send + Sync>;

struct Pending {
    on_hold: Option<OnHold>,
    transfer: Transfer,
    /// The pieces of the result so far.
    received: Vec<u8>,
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
        if self.0.queue().pending.remove(&self.1).is_some() {
            self.0.0.changed.notify_waiters();
        }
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
        self.item_store(batch, Arc::new(|| true))
    }

    /// Returns the store for one item, which calls `on_hold` when a put must wait for space.
    pub(crate) fn item_store(&self, batch: BatchId, on_hold: OnHold) -> Arc<dyn ChunkStore> {
        let courier = self.clone();
        Arc::new(TransferStore(move |transfer| {
            courier.clone().submit(batch, transfer, on_hold.clone()).boxed()
        }))
    }

    async fn submit(
        self,
        batch: BatchId,
        transfer: Transfer,
        on_hold: OnHold,
    ) -> Result<Bytes, ContentError> {
        let (done, answer) = oneshot::channel();
        let (key, is_first) = {
            let mut queue = self.queue();
            queue.last_id += 1;
            let (key, is_first) = ((batch, queue.last_id), queue.pending.range(keys(batch)).next().is_none());
            queue.pending.insert(
                key,
                Pending { on_hold: Some(on_hold), transfer, received: Vec::new(), tries: 0, done },
            );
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

    fn offer(&self, batch: BatchId, Poll { served, bytes_max, is_full }: &Poll) -> Vec<(u64, Offer)> {
        let is_served =
            |id: u64| served.get(served.partition_point(|it| it.end <= id)).is_some_and(|it| it.start <= id);
        let (mut queue, mut offers, mut bytes) = (self.queue(), Vec::new(), 0);
        let mut waiting: Vec<_> =
            queue.pending.range_mut(keys(batch)).filter(|(key, _)| !is_served(key.1)).collect();
        waiting.shared_sort_by_key(|(_, pending)| pending.tries);
        if *is_full {
            let mut may_probe = served.is_empty();
            waiting.retain_mut(|(_, pending)| {
                let is_put = matches!(pending.transfer, Transfer::Put(_));
                pending.on_hold.take_if(|report| is_put && report());
                !is_put || std::mem::take(&mut may_probe)
            });
        }
        for ((_, id), pending) in waiting.into_iter().take(OFFERS_MAX) {
            let offer = match &pending.transfer {
                Transfer::Put(chunk) if chunk.len() > SMALL_BYTES.min(*bytes_max) => {
                    Offer::LargePut(chunk.len())
                }
                Transfer::Put(chunk) => Offer::Put(chunk.clone()),
                Transfer::Get(hash) => Offer::Get(*hash),
                Transfer::Input(request) => Offer::Input(*request),
            };
            bytes += offer.size();
            if bytes > *bytes_max && !offers.is_empty() {
                break;
            }
            pending.tries = pending.tries.saturating_add(1);
            offers.push((*id, offer));
        }
        offers
    }

    /// Adds a piece to a request's result. Two schedulers may send overlapping pieces, whose bytes are the same.
    fn receive(&self, batch: BatchId, (id, piece): Answer) -> Option<()> {
        let mut queue = self.queue();
        let result = match piece {
            Err(error) => Err(error),
            Ok(Piece { offset: 0, is_last: true, bytes }) => Ok(bytes),
            Ok(Piece { offset, is_last, bytes }) => {
                let received = &mut queue.pending.get_mut(&(batch, id))?.received;
                let new = bytes.get(received.len().checked_sub(offset)?..);
                received.extend_from_slice(new.filter(|new| received.len() + new.len() <= CHUNK_BYTES)?);
                Ok(is_last.then(|| std::mem::take(received))?.into())
            }
        };
        queue.pending.remove(&(batch, id))?.done.send(result).ok()
    }

    fn chunk(&self, batch: BatchId, id: u64) -> Option<Bytes> {
        match &self.queue().pending.get(&(batch, id))?.transfer {
            Transfer::Put(chunk) => Some(chunk.clone()),
            _ => None,
        }
    }

    /// Returns the first requests that `select` finds, or none after [`POLL_WAIT`].
    async fn wait_for<T>(&self, select: impl Fn() -> Vec<T>) -> Vec<T> {
        let deadline = Instant::now() + POLL_WAIT;
        loop {
            let (changed, requests) = (self.0.changed.notified(), select());
            if !requests.is_empty() || timeout_at(deadline, changed).await.is_err() {
                return requests;
            }
        }
    }

    async fn exchange(&self, batch: BatchId, Exchange { answers, fetch, poll }: Exchange) -> Exchanged {
        let started = Instant::now();
        answers.into_iter().for_each(|answer| _ = self.receive(batch, answer));
        let fetched = fetch.and_then(|(id, range)| {
            let chunk = self.chunk(batch, id)?;
            Some(chunk.slice_ref(chunk.get(range)?))
        });
        let offers = match poll {
            Some(poll) => self.wait_for(|| self.offer(batch, &poll)).await,
            None => Vec::new(),
        };
        Exchanged { fetched, offers, held: started.elapsed() }
    }

    /// Handles a scheduler's message, or returns `None` if it cannot be decoded.
    pub(super) async fn respond(&self, message: &[u8]) -> Option<Bytes> {
        let ((batch, message), rest) = postcard::take_from_bytes(message).ok()?;
        Some(match message {
            Message::Poll(_) if !rest.is_empty() => {
                encode(&(Requests::new(), self.exchange(batch, postcard::from_bytes(rest).ok()?).await))
            }
            Message::Poll(served) => encode(&self.wait_for(|| self.hand_out(batch, &served)).await),
            Message::List => encode(&self.queue().pending.keys().map(|key| key.0).collect::<BTreeSet<_>>()),
            Message::Fetch(id) => encode(&self.chunk(batch, id)),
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
    pub(super) async fn exchange(&self, exchange: &Exchange) -> Result<Exchanged, NoExchange> {
        let reply = (self.worker)(encode(&(self.batch, Message::Poll(BTreeSet::new()), exchange))).await;
        let reply = postcard::from_bytes::<(Requests, _)>(&reply.map_err(|_| NoExchange::Unreachable)?);
        reply.map(|(_, reply)| reply).map_err(|_| NoExchange::OldWorker)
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
