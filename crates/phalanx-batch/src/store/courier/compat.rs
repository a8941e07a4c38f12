//! Both ends of the courier's protocol of version 0.1.13, which sends each chunk in a call of its own.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::{BatchId, ContentError};
use tokio::time::{sleep, timeout};

use super::{BACKOFF, Courier, Message, Relay, Requests, Summary, keys};
use crate::model::error::BatchErrorKind;
use crate::store::transfer::{Transfer, encode};

/// The number of an old worker's requests for one batch that are served concurrently.
pub(in crate::store) const WINDOW: usize = 16;

/// How long the scheduler waits for the reply to a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

impl Courier {
    /// Returns as many requests as fit into the window beside those that are `served`.
    pub(super) fn hand_out(&self, batch: BatchId, served: &BTreeSet<u64>) -> Requests {
        let mut queue = self.queue();
        let (held, mut waiting): (Vec<_>, Vec<_>) =
            queue.pending.range_mut(keys(batch)).partition(|((_, id), _)| served.contains(id));
        waiting.shared_sort_by_key(|(_, pending)| pending.tries);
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
}

impl Relay {
    /// Like [`run`](Self::run), with the messages of 0.1.13.
    pub(super) async fn run_for_old_worker(&self) {
        let mut served = BTreeSet::new();
        let mut transfers = FuturesUnordered::new();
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
