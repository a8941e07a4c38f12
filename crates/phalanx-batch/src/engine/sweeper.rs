//! Notifies runners when a batch has finished or was removed, so that they stop its items and free its
//! caches.
//!
//! Each control node does this for the workers that it hosts, and again for each worker that connects. So it
//! does not depend on the batch's scheduler, or on the worker being reachable when the batch ends. A node
//! that has never had a batch asks only the workers that report tasks, which may be items of a lost state.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;
use phalanx_jobs::{ControlService, WorkerChange};
use phalanx_node::internal::until;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::protocol::{Call, call, encode, has_runner};
use crate::catalog::Catalog;
use crate::model::entry::Entry;
use crate::model::error::BatchErrorKind;
use crate::model::feature;

/// The minimum interval between sweeps.
const INTERVAL: Duration = Duration::from_millis(100);

/// The deadline of a call, and the delay before a failed one is repeated.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay of a second sweep, which catches orders that were in flight during the first.
const SECOND_SWEEP: Duration = Duration::from_secs(7);

const CONCURRENCY: usize = 64;

/// The round in which each batch has finished, if it has, and its cancellations.
type Endings = SortedMap<BatchId, (Option<u32>, Option<(u32, u64)>)>;

fn endings(entries: &SortedMap<BatchId, Entry>) -> Endings {
    entries
        .iter()
        .map(|(id, entry)| {
            (*id, (entry.ending().is_some().then_some(entry.header.round), entry.cancellations()))
        })
        .collect()
}

/// Sends the workers that may have stopped attempts to `collect`.
pub(super) async fn run(catalog: Catalog, service: ControlService, collect: mpsc::Sender<NodeId>) {
    let mut entries = catalog.entries();
    let (mut changes, mut known, mut workers) = (service.subscribe(), Endings::new(), BTreeSet::new());
    let (mut needs_all, mut earliest, mut second) = (true, Instant::now(), None);
    let mut has_had_batches = false;
    entries.mark_changed();
    loop {
        tokio::select! {
            biased;
            () = until((needs_all || !workers.is_empty()).then_some(earliest)) => {
                if std::mem::take(&mut needs_all) {
                    workers.extend(service.workers().await.into_iter().map(|info| info.worker));
                }
                let collect = known.values().any(|ending| ending.1.is_some()).then_some(&collect);
                workers = sweep_all(&catalog, &service, workers, has_had_batches, collect).await;
                earliest = Instant::now() + if workers.is_empty() { INTERVAL } else { CALL_TIMEOUT };
            }
            () = until(second) => (needs_all, second) = (true, None),
            changed = entries.changed() => {
                if changed.is_err() {
                    return;
                }
                let before = std::mem::replace(&mut known, endings(&entries.borrow_and_update()));
                if !has_had_batches && !known.is_empty() {
                    (has_had_batches, needs_all) = (true, true);
                }
                let mut finished = known.iter().filter(|(_, ending)| **ending != (None, None));
                let has_finished = finished.any(|(id, ending)| before.get(id) != Some(ending));
                if has_finished || before.keys().any(|id| !known.contains_key(id)) {
                    (needs_all, second) = (true, Some(Instant::now() + SECOND_SWEEP));
                }
            }
            change = changes.recv() => match change {
                Ok(WorkerChange::Status { worker, hosted: Some(_), .. }) => {
                    workers.insert(worker);
                    // A worker's count of tasks includes its items only after its first heartbeat.
                    if !has_had_batches {
                        second = Some(Instant::now() + SECOND_SWEEP);
                    }
                }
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
    includes_idle: bool,
    collect: Option<&mpsc::Sender<NodeId>>,
) -> BTreeSet<NodeId> {
    let sweeps =
        stream::iter(workers).map(|worker| {
            let (catalog, service) = (catalog.clone(), service.clone());
            async move {
                sweep(&catalog, &service, &worker, includes_idle, collect).await.is_none().then_some(worker)
            }
        });
    sweeps.buffered(CONCURRENCY).collect::<Vec<_>>().await.into_iter().flatten().collect()
}

async fn sweep(
    catalog: &Catalog,
    service: &ControlService,
    worker: &NodeId,
    includes_idle: bool,
    collect: Option<&mpsc::Sender<NodeId>>,
) -> Option<()> {
    let node = service.hosted_node(worker).await.filter(|node| includes_idle || node.tasks > 0);
    let Some(node) = node.filter(|node| node.status.runs_requests() && has_runner(&node.classes)) else {
        return Some(());
    };
    let end = |batches| {
        call::<Vec<(BatchId, u64)>>(service, worker.clone(), encode(&Call::End(batches)), CALL_TIMEOUT)
    };
    let (batches, entries) = (end(Vec::new()).await?, catalog.entries());
    // A batch that this replica lacks may be a new one.
    let has_missing = batches.iter().any(|(id, _)| !entries.borrow().contains_key(id));
    let is_current = !has_missing || catalog.catch_up().await.is_ok();
    // A batch that this node cannot decode still exists.
    let is_gone = |id| catalog.get(id).is_err_and(|error| error.kind() == BatchErrorKind::NotFound);
    let entry = |id: BatchId| entries.borrow().get(&id).cloned();
    let ended = batches.into_iter().filter_map(|(id, epoch)| match entry(id) {
        // A retry that this replica has not seen yet has a later epoch than this claim.
        Some(entry) if entry.ending().is_some() => entry.claim.as_ref().map(|(claim, _)| (id, *claim)),
        Some(_) => None,
        None => (has_missing && is_current && is_gone(id)).then_some((id, epoch)),
    });
    let ended: Vec<_> = ended.collect();
    if !ended.is_empty() {
        end(ended).await?;
    }
    if let Some(collect) = collect
        && feature::STOPPED_ATTEMPTS.is_in(node.release)
    {
        collect.send(worker.clone()).await.ok()?;
    }
    is_current.then_some(())
}
