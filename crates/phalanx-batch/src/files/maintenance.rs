//! The background tasks that repair replicas, and delete the chunks of removed batches. They have no timer while
//! they have no work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{Stream, StreamExt};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::BatchId;
use tokio::time::{Instant, sleep, sleep_until};

use super::disk::Failure;
use super::holder::Record;
use super::placement::REPLICAS;
use super::replicas::{Replicas, alive};
use super::server::Request;

/// How long repair gathers changes before it acts.
const DELAY: Duration = Duration::from_secs(2);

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

/// Keeps this node's chunks on their replicas. `changes` yields when a control node starts, stops or dies.
pub(super) async fn repair(
    replicas: Arc<Replicas>,
    cx: Arc<dyn Context>,
    mut changes: impl Stream<Item = ()> + Unpin,
) {
    let signals = &replicas.local.signals;
    let (mut missed, mut requested) = (signals.missed.subscribe(), signals.requested.subscribe());
    let (mut failed, mut retry_at, mut delay) = (BTreeSet::new(), Instant::now(), DELAY);
    loop {
        let mut batches = BTreeSet::new();
        tokio::select! {
            biased;
            change = changes.next() => {
                let Some(()) = change else { return };
                batches.extend(local_batches(&replicas).await.unwrap_or_default());
                replicas.written.borrow().iter().for_each(|batch| signals.miss(*batch));
            }
            () = sleep_until(retry_at), if !failed.is_empty() => {
                std::mem::take(&mut failed).into_iter().for_each(|batch| signals.miss(batch));
            }
            () = async { drop(missed.wait_for(|it| !it.is_empty()).await) } => {}
            () = async { drop(requested.wait_for(|it| !it.is_empty()).await) } => {}
        }
        if batches.is_empty() && missed.borrow().is_empty() && requested.borrow().is_empty() {
            continue;
        }
        sleep(delay).await;
        let started = Instant::now();
        if failed.is_empty() {
            retry_at = started + RETRY_INTERVAL;
        }
        repair_once(&replicas, cx.as_ref(), batches, &mut failed).await;
        // A replica that misses every put must not keep the disks busy with comparisons.
        delay = (4 * started.elapsed()).clamp(DELAY, RETRY_INTERVAL);
    }
}

/// Asks all nodes to repair the missed batches, and repairs `batches` and the requested ones.
async fn repair_once(
    replicas: &Replicas,
    cx: &dyn Context,
    mut batches: BTreeSet<BatchId>,
    failed: &mut BTreeSet<BatchId>,
) {
    let (signals, mut unreachable) = (&replicas.local.signals, BTreeSet::new());
    for batch in signals.missed.send_replace(BTreeSet::new()) {
        let nodes = alive(&replicas.network.members()).into_iter().filter(|node| !unreachable.contains(node));
        let calls: Vec<_> = nodes.map(|node| replicas.call(&node, &Request::Repair(batch))).collect();
        unreachable
            .extend(join_all(calls).await.into_iter().filter_map(|(node, it)| it.is_err().then_some(node)));
        failed.extend((!unreachable.is_empty()).then_some(batch));
    }
    batches.extend(signals.requested.send_replace(BTreeSet::new()));
    let (existing, local) = (cx.batches(), local_batches(replicas).await.unwrap_or_default());
    for batch in batches {
        if !local.contains(&batch) {
            signals.set_short(batch, false);
            continue;
        }
        let (members, exists) = (replicas.ranked(batch), existing.contains_key(&batch));
        // A node that was down must not spread the chunks of removed batches.
        let is_repaired = exists && replicas.repair(batch, alive(&members), REPLICAS, &mut unreachable).await;
        signals.set_short(batch, exists && (!is_repaired || replicas.lacks_nodes(&members)));
        if !is_repaired {
            failed.insert(batch);
        }
    }
    failed.retain(|batch| existing.contains_key(batch) || local.contains(batch));
}

/// Copies the chunks of a stopping node, so that two other nodes have each one.
pub(super) async fn hand_over(replicas: &Replicas) -> bool {
    let Ok(batches) = local_batches(replicas).await else { return false };
    let (mut is_complete, mut unreachable) = (true, BTreeSet::new());
    for batch in batches {
        let mut others = alive(&replicas.ranked(batch));
        others.retain(|node| *node != replicas.me);
        is_complete &= replicas.repair(batch, others, 2, &mut unreachable).await;
    }
    is_complete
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
        for batches in [&replicas.written, &replicas.local.signals.short, &replicas.local.signals.lost] {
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
        Vec::from_iter(
            plan(records, &cx.batches(), group, cx.now_ms()).into_iter().filter(|it| selected(&it.0)),
        )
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
        match record.orphaned_ms {
            _ if record.group == group && record.is_confirmed => Some((*batch, Step::Delete)),
            Some(_) if phalanx_base::planted!("unseen-holder-kept") => None,
            Some(since) => (now_ms.saturating_sub(since) >= retention_ms).then_some((*batch, Step::Delete)),
            None => Some((*batch, Step::Write(Record { orphaned_ms: Some(now_ms), ..record.clone() }))),
        }
    });
    updates.chain(removals).collect()
}
