//! Serves artifacts to the workers that this control node hosts.
//!
//! Workers cannot call control nodes. So the node asks each worker that runs a job with artifacts whether it waits for
//! chunks: at once when one of those instances changes, and then with a backoff. A worker gets only the artifacts of
//! the jobs that it runs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{AbortHandle, FutureExt, abortable};
use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::BatchId;
use phalanx_jobs::{ControlService, WorkerChange};
use phalanx_node::internal::{Records, until};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep};

use super::JobTables;
use crate::model::artifact::{StoredArtifact, TABLE, courier_key, record_name};
use crate::store::Files;

/// The first and the longest interval between requests to a worker that waits for nothing.
const BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(30)];

/// The minimum interval between two readings of the records.
const INTERVAL: Duration = Duration::from_millis(50);

/// One worker's permission to fetch artifacts.
#[derive(Clone, Default, PartialEq, Eq)]
struct Grant {
    /// The ID of each artifact's chunks by its key in the courier, or `None` if it has no record.
    artifacts: SortedMap<BatchId, Option<BatchId>>,
    /// The revisions of the worker's instances, so that a new attempt changes the grant.
    revisions: BTreeSet<u64>,
}

fn grants(records: &Records, jobs: &JobTables) -> SortedMap<NodeId, Grant> {
    let mut grants = SortedMap::<NodeId, Grant>::new();
    for (job, hashes) in jobs.references(records) {
        let storage = |hash| Some(StoredArtifact::decode(&records.get(TABLE, &record_name(hash))?.value)?.id);
        let artifacts: SortedMap<_, _> =
            hashes.iter().map(|hash| (courier_key(hash), storage(hash))).collect();
        for (worker, revision) in (jobs.placements)(records, &job) {
            let grant = grants.entry(worker).or_default();
            grant.artifacts.extend(artifacts.clone());
            grant.revisions.insert(revision);
        }
    }
    grants
}

pub(super) async fn run(records: Records, jobs: JobTables, service: ControlService, files: Files) {
    let mut changes = records.changes();
    // Without artifacts there is no timer.
    while records.list(TABLE).is_empty() {
        if changes.changed().await.is_err() {
            return;
        }
    }
    let (mut workers, mut relays) = (service.subscribe(), FuturesUnordered::new());
    let mut served = SortedMap::<NodeId, (Grant, AbortHandle)>::new();
    let (mut is_outdated, mut earliest) = (true, Instant::now());
    loop {
        tokio::select! {
            biased;
            () = until(is_outdated.then_some(earliest)) => {
                changes.mark_unchanged();
                let (started, grants) = (Instant::now(), grants(&records, &jobs));
                for (_, (_, relay)) in served.extract_if(|worker, it| grants.get(worker) != Some(&it.0)) {
                    relay.abort();
                }
                for (worker, grant) in grants {
                    served.entry(worker.clone()).or_insert_with(|| {
                        let (relay, abort) = abortable(serve(&service, &files, worker, grant.artifacts.clone()));
                        relays.push(relay);
                        (grant, abort)
                    });
                }
                // With many jobs, reading them must not take more than a small share of the node's thread.
                (is_outdated, earliest) = (false, started + INTERVAL.max(20 * started.elapsed()));
            }
            changed = changes.changed(), if !is_outdated => match changed {
                Ok(()) => is_outdated = true,
                Err(_) => return,
            },
            change = workers.recv() => match change {
                Ok(WorkerChange::Status { worker, .. }) => if let Some((_, relay)) = served.remove(&worker) {
                    relay.abort();
                    is_outdated = true;
                },
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            Some(_) = relays.next() => {}
        }
    }
}

/// Serves one worker's requests whenever this node hosts it. The worker repeats those that an abort interrupts.
async fn serve(
    service: &ControlService,
    files: &Files,
    worker: NodeId,
    artifacts: SortedMap<BatchId, Option<BatchId>>,
) {
    let (mut backoff, mut active, mut relays) = (BACKOFF[0], SortedSet::new(), FuturesUnordered::new());
    loop {
        let timer = sleep(backoff);
        let poll = async {
            timer.await;
            match service.hosted(&worker).await {
                Some(_) => files.waiting(&worker).await,
                None => BTreeSet::new(),
            }
        };
        let (keys, next) = tokio::select! {
            biased;
            Some(key) = relays.next() => {
                active.remove(&key);
                (BTreeSet::new(), BACKOFF[0])
            }
            keys = poll => (keys, BACKOFF[1].min(2 * backoff)),
        };
        backoff = next;
        for key in keys {
            if let Some(id) = artifacts.get(&key)
                && active.insert(key)
            {
                relays.push(files.serve_artifact(worker.clone(), key, *id).map(move |()| key));
                backoff = BACKOFF[0];
            }
        }
    }
}
