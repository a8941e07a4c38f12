//! The scheduler's end of the courier for workers from 0.1.14: groups small chunks, and splits large ones to suit the link.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{FutureExt, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{CHUNK_BYTES, ContentError};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::pacer::{Pacer, Reservation};
use super::{
    Answer, BACKOFF, ENTRY_BYTES, Exchange, Exchanged, NoExchange, OFFERS_MAX, Offer, Piece, Poll, Relay,
    SMALL_BYTES,
};
use crate::compat;
use crate::model::error::BatchErrorKind;
use crate::store::transfer::Transfer;

/// How long a poll waits for the answers to the previous one, so that one call carries both.
const LINGER: Duration = Duration::from_millis(2);

/// The size at which a message takes no further entry.
const MESSAGE_BYTES: usize = 255 << 10;

/// The size of the small chunks that wait for the storage, at which polling pauses.
const HELD_BYTES_MAX: usize = 1 << 20;

/// The number of calls with answers in flight. Further answers share the next call.
const CALLS_MAX: usize = 8;

impl Relay {
    /// Serves requests until the worker has had none for a moment, or is unreachable.
    pub(in crate::store) async fn run(self) {
        let session = Session {
            relay: &self,
            up: Pacer::new(),
            down: Pacer::new(),
            own_permit: Semaphore::new(1),
            is_full: false.into(),
        };
        if session.run().await {
            self.run_for_old_worker().await;
        }
    }
}

struct Session<'a> {
    relay: &'a Relay,
    /// The directions from and to the worker.
    up: Pacer,
    down: Pacer,
    /// Keeps this worker going while others hold all of the node's permits.
    own_permit: Semaphore,
    /// Whether the last put has found no space.
    is_full: AtomicBool,
}

/// An answer, or a piece of one, that waits for a call.
struct Parcel<'a> {
    answer: Answer,
    is_last: bool,
    reservation: Option<Reservation<'a>>,
    delivered: oneshot::Sender<()>,
}

impl Parcel<'_> {
    fn size(&self) -> usize {
        ENTRY_BYTES + self.answer.1.as_ref().map_or_else(|error| error.0.len(), |piece| piece.bytes.len())
    }
}

type Outbox<'a> = mpsc::Sender<Parcel<'a>>;

/// Removes the parcels of one message.
fn take_group<'a>(parcels: &mut VecDeque<Parcel<'a>>) -> Vec<Parcel<'a>> {
    let (mut group, mut bytes) = (Vec::new(), 0);
    while bytes < MESSAGE_BYTES
        && let Some(parcel) = parcels.pop_front()
    {
        bytes += parcel.size();
        group.push(parcel);
    }
    group
}

impl Session<'_> {
    /// Returns whether the worker is too old for exchanges.
    async fn run(&self) -> bool {
        let ((outbox, mut ready), mut parcels) = (mpsc::channel(OFFERS_MAX), VecDeque::<Parcel<'_>>::new());
        // The size of the chunk that came with each request.
        let mut served = SortedMap::<u64, usize>::new();
        let (mut transfers, mut calls, mut polls) =
            (FuturesUnordered::new(), FuturesUnordered::new(), FuturesUnordered::new());
        let (mut due, mut was_idle) = (Instant::now(), true);
        loop {
            while let Some(Some(id)) = transfers.next().now_or_never() {
                served.remove(&id);
            }
            parcels.extend(std::iter::from_fn(|| ready.try_recv().ok()));
            let is_small = parcels.iter().map(Parcel::size).sum::<usize>() <= SMALL_BYTES;
            // The worker may hold a poll, so one carries answers only if no other request needs their reservations.
            let is_complete =
                is_small && parcels.len() == served.len() && parcels.iter().all(|it| it.is_last);
            let lingers = polls.is_empty() && is_small && !is_complete && Instant::now() < due;
            if !lingers
                && polls.is_empty()
                && served.len() < OFFERS_MAX
                && served.values().sum::<usize>() < HELD_BYTES_MAX
            {
                was_idle = served.is_empty();
                let group = if is_complete { take_group(&mut parcels) } else { Vec::new() };
                polls.push(self.deliver(group, Some(self.poll(&served))));
            }
            while !lingers && !parcels.is_empty() && calls.len() < CALLS_MAX {
                calls.push(self.deliver(take_group(&mut parcels), None));
            }
            tokio::select! {
                biased;
                Some(_) = calls.next() => {}
                Some(reply) = polls.next() => {
                    let offers = match reply {
                        Ok(reply) if was_idle && reply.offers.is_empty() => return false,
                        Ok(reply) => reply.offers,
                        Err(reason) => return reason == NoExchange::OldWorker,
                    };
                    due = Instant::now() + LINGER;
                    for (id, offer) in offers.into_iter().take(OFFERS_MAX) {
                        served.entry(id).or_insert_with(|| {
                            let size = offer.size();
                            transfers.push(self.serve(id, offer, outbox.clone()));
                            size
                        });
                    }
                }
                Some(id) = transfers.next() => { served.remove(&id); }
                Some(parcel) = ready.recv() => parcels.push_back(parcel),
                () = sleep_until(due), if lingers => {}
            }
        }
    }

    fn poll(&self, served: &SortedMap<u64, usize>) -> Poll {
        let mut ranges = Vec::<Range<u64>>::new();
        for id in served.keys() {
            let start = ranges.pop_if(|last| last.end == *id).map_or(*id, |last| last.start);
            ranges.push(start..id.saturating_add(1));
        }
        Poll {
            served: ranges,
            bytes_max: self.up.window().min(2 * MESSAGE_BYTES),
            is_full: self.is_full.load(Ordering::Relaxed),
        }
    }

    /// Makes one call, and adapts the windows to its latency.
    async fn call(&self, exchange: Exchange) -> Result<Exchanged, NoExchange> {
        let (started, up, down) = (Instant::now(), self.up.in_flight(), self.down.in_flight());
        let reply = self.relay.exchange(&exchange).await;
        let latency = reply.as_ref().map_or(Duration::MAX, |it| started.elapsed().saturating_sub(it.held));
        let offered: usize = reply.iter().flat_map(|it| &it.offers).map(|(_, offer)| offer.size()).sum();
        if down > 0 && !exchange.answers.is_empty() {
            self.down.measure(down, latency);
        }
        if exchange.fetch.is_some() || offered >= self.up.window() / 2 {
            self.up.measure(if offered > 0 { offered } else { up }, latency);
        }
        reply
    }

    async fn deliver(&self, parcels: Vec<Parcel<'_>>, poll: Option<Poll>) -> Result<Exchanged, NoExchange> {
        let (answers, waiting): (_, Vec<_>) =
            parcels.into_iter().map(|it| (it.answer, (it.delivered, it.reservation))).unzip();
        let reply = self.call(Exchange { answers, fetch: None, poll }).await?;
        waiting.into_iter().for_each(|(delivered, _)| _ = delivered.send(()));
        Ok(reply)
    }

    /// Serves a request once, and returns its ID. The worker offers it again unless it was answered.
    async fn serve<'a>(&'a self, id: u64, offer: Offer, outbox: Outbox<'a>) -> u64 {
        if self.answer(id, offer, outbox).await.is_none() {
            sleep(BACKOFF).await;
        }
        id
    }

    async fn reserve_memory(&self, pacer: &Pacer) -> impl Send {
        let chunk = pacer.chunk().await;
        let permit = select(Box::pin(self.own_permit.acquire()), Box::pin(self.relay.permits.acquire()));
        (chunk, permit.await.factor_first().0)
    }

    async fn answer<'a>(&'a self, id: u64, offer: Offer, outbox: Outbox<'a>) -> Option<()> {
        let (mut memory, transfer) = match offer {
            Offer::Put(chunk) => (None, Transfer::Put(chunk)),
            Offer::Input(request) => (None, Transfer::Input(request)),
            Offer::Get(hash) => (Some(self.reserve_memory(&self.down).await), Transfer::Get(hash)),
            Offer::LargePut(len) => {
                (Some(self.reserve_memory(&self.up).await), Transfer::Put(self.fetch(id, len).await?))
            }
        };
        let is_put = matches!(transfer, Transfer::Put(_));
        let result = (self.relay.storage)(transfer).await;
        let is_full = is_put && result.as_ref().is_err_and(|error| compat::is_full(&error.to_string()));
        if is_put {
            self.is_full.store(is_full, Ordering::Relaxed);
        }
        let result = match result {
            Err(error) if is_full || error.kind() == BatchErrorKind::Unavailable => return None,
            result => result.map_err(|error| ContentError(error.to_string())),
        };
        let (len, mut offset) = (result.as_ref().map_or(0, Bytes::len), 0);
        loop {
            let reservation = if len > 0 { Some(self.down.bytes(len - offset).await) } else { None };
            let end = offset + reservation.as_ref().map_or(0, |it| it.bytes);
            let piece = result.clone().map(|chunk| Piece {
                offset,
                is_last: end == len,
                bytes: chunk.slice(offset..end),
            });
            let (delivered, delivery) = oneshot::channel();
            outbox
                .send(Parcel { answer: (id, piece), is_last: end == len, reservation, delivered })
                .await
                .ok()?;
            // The window bounds small chunks, of which many must be in flight.
            drop(memory.take_if(|_| end == len && len <= SMALL_BYTES));
            delivery.await.ok()?;
            if end == len {
                return Some(());
            }
            offset = end;
        }
    }

    async fn fetch(&self, id: u64, len: usize) -> Option<Bytes> {
        let mut chunk = (len <= CHUNK_BYTES).then(BytesMut::new)?;
        while chunk.len() < len {
            let reservation = self.up.bytes(len - chunk.len()).await;
            let fetch = Some((id, chunk.len()..chunk.len() + reservation.bytes));
            let piece = self.call(Exchange { answers: Vec::new(), fetch, poll: None }).await.ok()?.fetched;
            match piece.filter(|piece| piece.len() == reservation.bytes)? {
                whole if whole.len() == len => return Some(whole),
                piece => chunk.extend_from_slice(&piece),
            }
        }
        Some(chunk.freeze())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::{Arc, Mutex};

    use futures_util::future::{join_all, ready};
    use phalanx_jobs::items::{BatchId, Content};

    use super::super::Courier;
    use super::*;

    #[derive(Default, Debug, Clone, Copy)]
    struct Traffic {
        calls: usize,
        bytes: usize,
        longest_delay: Duration,
    }

    /// Writes and reads files over a link with a round trip of 50 ms.
    async fn transfer(sizes: &[usize], bytes_per_second: u32, is_old: bool, permits: usize) -> Traffic {
        let (courier, batch) = (Courier::new(0), BatchId(1));
        let (store, state) =
            (courier.store(batch), Arc::new(Mutex::new((Traffic::default(), [Instant::now(); 2]))));
        let link = state.clone();
        let carry = move |direction: usize, bytes: usize| {
            let ((traffic, free), now) = (&mut *link.lock().unwrap(), Instant::now());
            free[direction] = free[direction].max(now) + Duration::from_secs(bytes as u64) / bytes_per_second;
            (traffic.calls, traffic.bytes) = (traffic.calls + direction, traffic.bytes + bytes);
            traffic.longest_delay = traffic.longest_delay.max(free[direction] - now);
            sleep_until(free[direction] + Duration::from_millis(25))
        };
        let worker = move |message: Bytes| {
            let (courier, carry) = (courier.clone(), carry.clone());
            async move {
                carry(0, message.len()).await;
                let empty_poll = [1, 0, 0];
                let read =
                    if is_old && message.starts_with(&empty_poll) { &empty_poll } else { &message[..] };
                let reply = courier.respond(read).await.unwrap();
                carry(1, reply.len()).await;
                Ok(reply)
            }
            .boxed()
        };
        let chunks = Mutex::new(BTreeMap::<[u8; 32], Bytes>::new());
        let storage = move |transfer| {
            match transfer {
                Transfer::Get(hash) => return ready(Ok(chunks.lock().unwrap()[&hash].clone())).boxed(),
                Transfer::Put(chunk) => {
                    drop(chunks.lock().unwrap().insert(blake3::hash(&chunk).into(), chunk))
                }
                Transfer::Input(_) => {}
            }
            ready(Ok(Bytes::new())).boxed()
        };
        let permits = Arc::new(Semaphore::new(permits));
        tokio::spawn(Relay { batch, worker: Box::new(worker), storage: Box::new(storage), permits }.run());
        let mut noise = vec![0; sizes[0] + sizes.len()];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        join_all(sizes.iter().enumerate().map(async |(start, len)| {
            let content = Content::write(&*store, &noise[start..start + len]).await.unwrap();
            content.read(&*store).await.unwrap();
        }))
        .await;
        state.lock().unwrap().0
    }

    #[tokio::test(start_paused = true)]
    async fn slow_link_stays_busy_carries_each_byte_once_and_has_a_short_queue() {
        for rate in [8_000, 125_000] {
            let (started, traffic) = (Instant::now(), transfer(&[2_000_000], rate, false, 64).await);
            assert!(traffic.bytes < 4_100_000 && traffic.longest_delay.as_secs() < 3, "{traffic:?}");
            assert!(started.elapsed() < Duration::from_secs(4_400_000) / rate);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn small_files_share_calls_even_while_others_hold_all_permits() {
        let (started, traffic) = (Instant::now(), transfer(&[2_000; 1_000], u32::MAX, false, 0).await);
        assert!(
            traffic.calls < 100 && started.elapsed().as_millis() < 1_000,
            "{traffic:?} {:?}",
            started.elapsed()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn old_worker_is_served_with_the_released_messages() {
        assert!(transfer(&[2_000; 40], u32::MAX, true, 64).await.calls > 3 * 40);
    }
}
