//! Fetches and records the output of the attempts that a cancellation has stopped.
//!
//! A cancelled batch has no scheduler, so the control node that hosts a worker does this when its sweeper asks.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::ControlService;
use phalanx_jobs::items::{Cause, ItemEnd, ItemFailure};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::attempts::COLLECTION_TIMEOUT;
use super::protocol::{Call, EXCHANGE_TIMEOUT, Stopped, bounded, call, encode};
use super::scheduler::is_genuine;
use crate::catalog::Catalog;
use crate::model::ItemResult;
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::store::Files;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long chunks are served between two polls. The batch's other items may never stop sending them.
const TRANSFER_TIME: Duration = Duration::from_secs(10);

pub(super) struct Collector {
    pub(super) catalog: Catalog,
    pub(super) files: Files,
    pub(super) service: ControlService,
}

impl Collector {
    pub(super) async fn run(self, mut workers: mpsc::Receiver<NodeId>) {
        let (mut busy, mut work) = (SortedSet::new(), FuturesUnordered::new());
        loop {
            tokio::select! {
                biased;
                Some(worker) = work.next() => { busy.remove(&worker); }
                Some(worker) = workers.recv() => if busy.insert(worker.clone()) {
                    work.push(timeout(COLLECTION_TIMEOUT, self.collect(worker.clone())).map(|_| worker));
                },
                else => return,
            }
        }
    }

    async fn collect(&self, worker: NodeId) {
        let mut collected = Vec::new();
        loop {
            let request = encode(&Call::Stopped(std::mem::take(&mut collected)));
            let reply = call::<Vec<Stopped>>(&self.service, worker.clone(), request, EXCHANGE_TIMEOUT).await;
            let Some(mut stopped) = reply.filter(|stopped| !stopped.is_empty()) else { return };
            stopped.retain(|it| it.is_transferring || it.end.is_some());
            let mut transfers = SortedMap::new();
            for attempt in stopped {
                let (batch, run) = (attempt.batch, attempt.run);
                match self.accept(&worker, attempt).await {
                    Ok(Some(entry)) => {
                        _ = transfers.insert(batch, self.files.serve(worker.clone(), batch, &entry))
                    }
                    Err(error) if error.kind() == BatchErrorKind::Unavailable => {}
                    _ => collected.push(run),
                }
            }
            let _ = timeout(TRANSFER_TIME, join_all(transfers.into_values())).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Records an attempt that has a valid ticket. Returns its batch instead if its chunks must be served first.
    async fn accept(&self, worker: &NodeId, stopped: Stopped) -> Result<Option<Entry>, BatchError> {
        let Stopped { batch, index, ticket, age_ms, end, .. } = stopped;
        let entry = self.catalog.get(batch)?.entry.clone();
        if !ticket.indexes.contains(&index)
            || index >= entry.header.items
            || !is_genuine(batch, &entry.header, worker, &ticket, self.catalog.items(batch, index).await?)
        {
            return Ok(None);
        }
        let Some((duration, end)) = end else { return Ok(Some(entry)) };
        let failure = Some(ItemFailure::new(Cause::Cancelled, "the item was terminated"));
        let attempt = ItemResult {
            index,
            attempt: ticket.attempt,
            round: ticket.round,
            is_final: false,
            worker: worker.clone(),
            started_ms: self.catalog.unix_ms().saturating_sub(age_ms),
            duration_us: duration.as_micros() as u64,
            end: ItemEnd { failure, files: Vec::new(), ..bounded(end) },
        };
        self.catalog.record_stopped(batch, &attempt).await.map(|()| None)
    }
}
