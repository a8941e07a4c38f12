//! Tells runners of the batches that have finished or were removed, so that they stop the items and free the
//! caches.
//!
//! Each control node does this for the workers that it hosts, and again for each worker that connects. So it
//! does not depend on the batch's scheduler, or on the worker being reachable when the batch ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx_base::NodeId;
use phalanx_jobs::items::BatchId;
use phalanx_jobs::{ControlService, WorkerChange};
use phalanx_node::internal::until;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use super::protocol::{Call, call, encode, has_runner};
use crate::catalog::{Catalog, Entry};

/// The minimum interval between sweeps.
const INTERVAL: Duration = Duration::from_millis(100);

/// The deadline of a call, and the delay before a failed one is repeated.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay of a second sweep, which catches orders that were in flight during the first.
const SECOND_SWEEP: Duration = Duration::from_secs(7);

const CONCURRENCY: usize = 64;

/// The round in which each batch has finished, if it has.
type Endings = BTreeMap<BatchId, Option<u32>>;

fn endings(entries: &BTreeMap<BatchId, Entry>) -> Endings {
    entries
        .iter()
        .map(|(id, entry)| (*id, entry.state().is_finished().then_some(entry.header.round)))
        .collect()
}

pub(super) async fn run(catalog: Catalog, service: ControlService) {
    let mut entries = catalog.entries();
    if entries.wait_for(|entries| !entries.is_empty()).await.is_err() {
        return;
    }
    let (mut changes, mut known, mut workers) = (service.subscribe(), Endings::new(), BTreeSet::new());
    let (mut needs_all, mut earliest, mut second) = (false, Instant::now(), None);
    entries.mark_changed();
    loop {
        tokio::select! {
            biased;
            () = until((needs_all || !workers.is_empty()).then_some(earliest)) => {
                if std::mem::take(&mut needs_all) {
                    workers.extend(service.workers().await.into_iter().map(|info| info.worker));
                }
                workers = sweep_all(&catalog, &service, workers).await;
                earliest = Instant::now() + if workers.is_empty() { INTERVAL } else { CALL_TIMEOUT };
            }
            () = until(second) => (needs_all, second) = (true, None),
            changed = entries.changed() => {
                if changed.is_err() {
                    return;
                }
                let before = std::mem::replace(&mut known, endings(&entries.borrow_and_update()));
                let mut finished = known.iter().filter(|(_, round)| round.is_some());
                let has_finished = finished.any(|(id, round)| before.get(id) != Some(round));
                if has_finished || before.keys().any(|id| !known.contains_key(id)) {
                    (needs_all, second) = (true, Some(Instant::now() + SECOND_SWEEP));
                }
            }
            change = changes.recv() => match change {
                Ok(WorkerChange::Status { worker, hosted: Some(_), .. }) => _ = workers.insert(worker),
                Ok(_) => {}
                Err(RecvError::Lagged(_)) => needs_all = true,
                Err(RecvError::Closed) => return,
            },
        }
    }
}

/// Returns the workers that must be swept again.
async fn sweep_all(
    catalog: &Catalog,
    service: &ControlService,
    workers: BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let sweeps = stream::iter(workers).map(|worker| {
        let (catalog, service) = (catalog.clone(), service.clone());
        async move { sweep(&catalog, &service, &worker).await.is_none().then_some(worker) }
    });
    sweeps.buffered(CONCURRENCY).collect::<Vec<_>>().await.into_iter().flatten().collect()
}

async fn sweep(catalog: &Catalog, service: &ControlService, worker: &NodeId) -> Option<()> {
    if !service
        .hosted(worker)
        .await
        .is_some_and(|node| node.status.runs_requests() && has_runner(&node.classes))
    {
        return Some(());
    }
    let end = |batches| {
        call::<Vec<(BatchId, u64)>>(service, worker.clone(), encode(&Call::End(batches)), CALL_TIMEOUT)
    };
    let (batches, entries) = (end(Vec::new()).await?, catalog.entries());
    // A batch that this replica lacks may be a new one.
    let has_missing = batches.iter().any(|(id, _)| !entries.borrow().contains_key(id));
    let is_current = !has_missing || (catalog.catch_up().await.is_ok() && catalog.is_known());
    let ended = batches.into_iter().filter_map(|(id, epoch)| match entries.borrow().get(&id) {
        // A retry that this replica has not seen yet has a later epoch than this claim.
        Some(entry) => {
            entry.claim.as_ref().filter(|_| entry.state().is_finished()).map(|(claim, _)| (id, *claim))
        }
        None => (has_missing && is_current).then_some((id, epoch)),
    });
    let ended: Vec<_> = ended.collect();
    if !ended.is_empty() {
        end(ended).await?;
    }
    is_current.then_some(())
}
