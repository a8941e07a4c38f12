//! The background task that deletes the chunks of removed batches. It has no timer while it has no work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{Stream, StreamExt};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::BatchId;
use tokio::time::sleep;

use super::disk::Failure;
use super::holder::Record;
use super::replicas::Replicas;

/// The minimum interval between searches for removed batches.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);

/// How long the tasks wait before they retry what has failed.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How long chunks are kept if their batch is missing from a Raft group in which it was never seen. The node may have
/// joined the wrong cluster, or the cluster state may yet be merged or restored.
pub(super) const ORPHAN_RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// How long chunks wait for the commit that creates their batch.
pub(super) const CREATION_GRACE_MS: u64 = 120_000;

/// The rest of the node, as maintenance sees it.
pub(super) trait Context: Send + Sync {
    /// Returns the holders of every kind in this node's replica, each with its data set.
    fn batches(&self) -> SortedMap<BatchId, Option<String>>;
    /// Returns whether [`batches`](Self::batches) now reflects everything that was committed before this call.
    fn catch_up(&self) -> BoxFuture<'_, bool>;
    /// Returns those of `holders` that no running backup or restore needs.
    fn without_hold(&self, holders: BTreeSet<BatchId>) -> BoxFuture<'_, BTreeSet<BatchId>>;
    /// Deletes a batch's objects from a data set, and returns whether all are gone.
    fn remove_objects<'a>(&'a self, set: &'a str, batch: BatchId) -> BoxFuture<'a, bool>;
    fn now_ms(&self) -> u64;
}

pub(super) async fn local_batches(replicas: &Replicas) -> Result<Vec<BatchId>, Failure> {
    replicas.local.disk.run(|disk| Ok(disk.batches()?.keys().copied().collect())).await
}

/// Deletes the chunks of removed batches. `changes` yields when the batches may have changed.
pub(super) async fn collect(
    replicas: Arc<Replicas>,
    cx: Arc<dyn Context>,
    mut changes: impl Stream<Item = ()> + Unpin,
) {
    let mut created = replicas.local.signals.created.subscribe();
    loop {
        let existing = cx.batches();
        replicas.note_holders(existing.keys());
        for batches in [&replicas.written, &replicas.local.signals.short, &replicas.local.signals.unswept] {
            batches.send_modify(|batches| batches.retain(|batch| existing.contains_key(batch)));
        }
        let is_settled = collect_once(&replicas, cx.as_ref()).await;
        let is_busy = !existing.is_empty();
        let change = async {
            // Every commit of results is a change.
            if is_busy {
                sleep(COLLECT_INTERVAL).await;
            }
            changes.next().await
        };
        tokio::select! {
            biased;
            change = change => if change.is_none() {
                return;
            },
            _ = created.changed() => {}
            () = sleep(RETRY_INTERVAL), if !is_settled => {}
        }
    }
}

/// Updates the records and deletes what is due. Returns whether nothing is left for later.
pub(super) async fn collect_once(replicas: &Replicas, cx: &dyn Context) -> bool {
    let disk = &replicas.local.disk;
    let Ok(local) = disk.run(|disk| disk.batches().cloned()).await else { return false };
    let (mut records, mut unreadable) = (SortedMap::new(), SortedSet::new());
    for (batch, cached) in local {
        let record =
            if cached.is_some() { Ok(cached) } else { disk.run(move |disk| disk.record(batch)).await };
        match record {
            Ok(record) => records.extend(record.map(|record| (batch, record))),
            Err(_) => unreadable.extend([batch]),
        }
    }
    let existing = cx.batches();
    let is_settled = unreadable.is_empty() && records.keys().all(|batch| existing.contains_key(batch));
    let Some(steps) = confirmed_plan(replicas, cx, &records, |batch| !unreadable.contains(batch)).await
    else {
        return false;
    };
    let (mut is_done, doomed) = (true, Arc::new(doomed(&steps)));
    for (batch, step) in steps {
        is_done &= match (step, records.get(&batch).and_then(|record| record.data_set.as_deref())) {
            (Step::Write(record), _) => disk.run(move |disk| disk.set_record(batch, record)).await.is_ok(),
            (Step::Delete, Some(set)) if !cx.remove_objects(set, batch).await => false,
            (Step::Delete, _) => disk.remove(batch, &doomed).await.is_ok(),
        };
    }
    is_done && is_settled
}

/// Returns the steps for the `selected` holders, or `None` if the leader has not confirmed them.
pub(super) async fn confirmed_plan(
    replicas: &Replicas,
    cx: &dyn Context,
    records: &SortedMap<BatchId, Record>,
    selected: impl Fn(&BatchId) -> bool,
) -> Option<Vec<(BatchId, Step)>> {
    let group = replicas.network.group();
    let steps = || {
        let steps = plan(records, &cx.batches(), |batch| replicas.has_seen(batch), group, cx.now_ms());
        Vec::from_iter(steps.into_iter().filter(|it| selected(&it.0)))
    };
    if steps().is_empty() {
        return Some(Vec::new());
    }
    // A chunk can arrive before the local replica shows its batch, and the replica may change its group meanwhile.
    let mut confirmed = (group.is_some() && cx.catch_up().await).then(steps)?;
    let removed = doomed(&confirmed);
    if !removed.is_empty() {
        let free = cx.without_hold(removed).await;
        // A restore may have just ended its hold, and added the holders.
        confirmed = cx.catch_up().await.then(steps)?;
        confirmed.retain(|(batch, step)| !matches!(step, Step::Delete) || free.contains(batch));
    }
    (replicas.network.group() == group).then_some(confirmed)
}

pub(super) fn doomed(steps: &[(BatchId, Step)]) -> BTreeSet<BatchId> {
    steps.iter().filter(|(_, step)| matches!(step, Step::Delete)).map(|(batch, _)| *batch).collect()
}

pub(super) enum Step {
    Write(Record),
    Delete,
}

/// Returns what to do with each batch if `existing` is the current state of the Raft group `group`.
fn plan(
    records: &SortedMap<BatchId, Record>,
    existing: &SortedMap<BatchId, Option<String>>,
    has_seen: impl Fn(BatchId) -> bool,
    group: Option<u64>,
    now_ms: u64,
) -> Vec<(BatchId, Step)> {
    let updates = existing.iter().filter_map(|(batch, data_set)| {
        let record = Record { group, is_confirmed: true, data_set: data_set.clone(), orphaned_ms: None };
        // Every node remembers a batch's data set, so that any of them can delete the objects.
        let is_outdated = records.get(batch).map_or(data_set.is_some(), |stored| *stored != record);
        is_outdated.then_some((*batch, Step::Write(record)))
    });
    let orphans = records.iter().filter(|(batch, _)| !existing.contains_key(batch));
    let removals = orphans.filter_map(|(batch, record)| {
        let retention_ms = if record.group == group { CREATION_GRACE_MS } else { ORPHAN_RETENTION_MS };
        // A late put creates the holder of a removed batch again, with an unconfirmed record.
        let has_existed = record.is_confirmed || has_seen(*batch);
        match record.orphaned_ms {
            _ if record.group == group && has_existed => Some((*batch, Step::Delete)),
            Some(_) if phalanx_base::planted!("unseen-holder-kept") => None,
            Some(since) => (now_ms.saturating_sub(since) >= retention_ms).then_some((*batch, Step::Delete)),
            None => Some((*batch, Step::Write(Record { orphaned_ms: Some(now_ms), ..record.clone() }))),
        }
    });
    updates.chain(removals).collect()
}
