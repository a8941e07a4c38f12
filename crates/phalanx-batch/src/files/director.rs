//! Repairs, collects and retires storage workers, which cannot read the cluster state.
//!
//! The live control node with the first name polls their inventories. Two directors at once only repeat each other's
//! work. Writers may bypass the control nodes, so a holder is checked whenever its inventory has changed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::stream::{self, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::internal::{Records, Write};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::disk::Inventory;
use super::holder::Usage;
use super::maintenance::{Context, RETRY_INTERVAL, Step, confirmed_plan, doomed};
use super::placement::{Listed, REPLICAS, Stage, TABLE, in_stage, listed, rank};
use super::replicas::{REPAIRS_IN_FLIGHT, REQUEST_TIMEOUT, Replicas, alive};
use super::server::{PAGE_HASHES, Reply, Request};

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// How long repair waits for an unreachable worker to return, and for the writes to a holder to pause.
const REPAIR_DELAY: Duration = Duration::from_secs(300);

/// The listed workers, each with its inventory if it has responded.
pub(super) type Survey = Vec<(Listed, Option<Inventory>)>;

/// The state of one holder on each listed worker: the revision, whether the worker has space, and the usage.
type Fingerprint = Vec<(u64, Option<bool>, Option<Usage>)>;

/// The outcome of a holder's repair, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Complete,
    /// Every chunk is durable without the retiring workers, but some lack their third copy.
    Short,
    Failed,
}

struct Tracked {
    fingerprint: Fingerprint,
    /// The last repair, or the holder's first appearance.
    checked: Instant,
    outcome: Option<Outcome>,
}

#[derive(Clone)]
pub(super) struct Director {
    pub(super) replicas: Arc<Replicas>,
    pub(super) records: Records,
    /// Empty on all nodes but the director.
    pub(super) survey: watch::Sender<Arc<Survey>>,
    /// The holders that their last repair has left with too few copies.
    pub(super) short: watch::Sender<BTreeSet<BatchId>>,
}

impl Director {
    pub(super) async fn run(self, cx: Arc<dyn Context>) {
        join(self.poll(&*cx), self.repair(&*cx)).await;
    }

    pub(super) async fn inventory(&self, node: &NodeId) -> Option<Inventory> {
        match timeout(REQUEST_TIMEOUT, self.replicas.call(node, &Request::Inventory)).await {
            Ok((_, Ok(Reply::Inventory(inventory)))) => Some(inventory),
            _ => None,
        }
    }

    pub(super) async fn take_survey(&self) -> Survey {
        let ask = |worker: Listed| async move {
            let inventory = self.inventory(&worker.node).await;
            (worker, inventory)
        };
        join_all(listed(&self.records).into_iter().map(ask)).await
    }

    async fn poll(&self, cx: &dyn Context) {
        let mut changes = self.records.changes();
        loop {
            let is_director = alive(&self.replicas.network.members()).iter().min() == Some(&self.replicas.me);
            let survey = Arc::new(if is_director { self.take_survey().await } else { Survey::new() });
            self.survey.send_replace(survey.clone());
            let mut work = Vec::new();
            for (worker, inventory) in survey.iter() {
                work.extend(inventory.as_ref().map(|inventory| self.direct(cx, worker, inventory)));
            }
            join_all(work).await;
            // Without storage workers there is no timer.
            while survey.is_empty() && listed(&self.records).is_empty() {
                if changes.changed().await.is_err() {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies a worker's stage to it, and deletes its removed holders. The next poll repeats what fails.
    async fn direct(&self, cx: &dyn Context, worker: &Listed, inventory: &Inventory) -> Option<()> {
        let call = |request| async move { self.replicas.call(&worker.node, &request).await.1.ok() };
        let must_seal = worker.stage != Stage::Active;
        if inventory.is_sealed != must_seal || worker.stage == Stage::Emptying {
            self.records.catch_up().await.ok().filter(|()| listed(&self.records).contains(worker))?;
            call(Request::Seal(must_seal)).await?;
        }
        if worker.stage == Stage::Emptying {
            call(Request::Clear).await?;
            return self.advance(worker, None).await;
        }
        let known = inventory.holders.iter().filter_map(|(id, it)| Some((*id, it.clone()?.0)));
        let records: SortedMap<_, _> = known.collect();
        let steps = confirmed_plan(&self.replicas, cx, &records, |id| records.contains_key(id)).await?;
        let removed = doomed(&steps);
        if !removed.is_empty() {
            call(Request::Remove(removed)).await;
        }
        for (holder, step) in steps {
            if let Step::Write(record) = step {
                call(Request::SetRecord(holder, record)).await?;
            }
        }
        Some(())
    }

    async fn advance(&self, worker: &Listed, stage: Option<Stage>) -> Option<()> {
        let name = worker.node.as_str();
        let write = Write::new().if_revision(TABLE, name, Some(worker.revision));
        let write = match stage {
            Some(stage) => write.put(TABLE, name, vec![stage as u8]),
            None => write.delete(TABLE, name),
        };
        self.records.commit(write).await.ok().map(drop)
    }

    async fn repair(&self, cx: &dyn Context) {
        let (mut surveys, mut tracked) = (self.survey.subscribe(), SortedMap::new());
        let mut unreachable = SortedMap::<NodeId, Instant>::new();
        while surveys.changed().await.is_ok() {
            let survey = surveys.borrow_and_update().clone();
            let down = survey.iter().filter(|(_, it)| it.is_none()).map(|(worker, _)| &worker.node);
            let since = |node| unreachable.get(node).copied().unwrap_or_else(Instant::now);
            unreachable = down.map(|node| (node.clone(), since(node))).collect();
            let may_return = unreachable.values().any(|since| since.elapsed() < REPAIR_DELAY);
            let (existing, mut holders) = (cx.batches(), SortedSet::new());
            for (worker, inventory) in reachable(&survey) {
                let is_due = |id: &BatchId| {
                    worker.stage == Stage::Retiring || (!may_return && existing.contains_key(id))
                };
                holders.extend(inventory.holders.keys().copied().filter(is_due));
            }
            tracked.retain(|id, _| holders.contains(id));
            self.short.send_modify(|short| short.retain(|id| holders.contains(id)));
            for holder in holders {
                let new = Tracked { fingerprint: Vec::new(), checked: Instant::now(), outcome: None };
                self.repair_if_due(holder, tracked.entry(holder).or_insert(new), &survey).await;
            }
            for (worker, inventory) in reachable(&survey) {
                let is_copied =
                    |id| tracked.get(id).and_then(|it| it.outcome).is_some_and(|it| it != Outcome::Failed);
                if worker.stage == Stage::Retiring
                    && inventory.is_sealed
                    && inventory.holders.keys().all(is_copied)
                {
                    self.advance(worker, Some(Stage::Emptying)).await;
                }
            }
        }
    }

    async fn repair_if_due(&self, holder: BatchId, tracked: &mut Tracked, survey: &Survey) {
        let (mut fingerprint, mut is_urgent) = (Fingerprint::new(), false);
        for (worker, inventory) in survey {
            let usage = inventory.as_ref().and_then(|it| Some(it.holders.get(&holder)?.as_ref()?.1));
            fingerprint.push((worker.revision, inventory.as_ref().map(|it| it.has_space), usage));
            is_urgent |= worker.stage == Stage::Retiring && usage.is_some();
        }
        let is_quiet = fingerprint == tracked.fingerprint;
        (tracked.fingerprint, tracked.outcome) = (fingerprint, tracked.outcome.filter(|_| is_quiet));
        let delay = match tracked.outcome {
            Some(Outcome::Complete) => return,
            None if is_quiet || is_urgent => Duration::ZERO,
            Some(Outcome::Failed) => RETRY_INTERVAL,
            None | Some(Outcome::Short) => REPAIR_DELAY,
        };
        if tracked.checked.elapsed() >= delay {
            let outcome = self.repair_holder(holder, survey).await;
            (tracked.outcome, tracked.checked) = (Some(outcome), Instant::now());
            let is_short = outcome != Outcome::Complete;
            self.short.send_if_modified(|it| if is_short { it.insert(holder) } else { it.remove(&holder) });
        }
    }

    /// Merges the workers' sorted lists of a holder's chunks page by page, and copies the chunks that need it.
    async fn repair_holder(&self, holder: BatchId, survey: &Survey) -> Outcome {
        let (mut after, mut outcome) = (None, Outcome::Complete);
        loop {
            let (mut copies, mut end) = (SortedMap::<ChunkHash, Vec<NodeId>>::new(), None::<ChunkHash>);
            let mut calls = Vec::new();
            for (worker, inventory) in reachable(survey) {
                // An unreadable holder counts as empty, except that it keeps its worker from retiring.
                if worker.stage == Stage::Retiring || inventory.holders.get(&holder) != Some(&None) {
                    calls.push(self.replicas.call(&worker.node, &Request::List(holder, after)));
                }
            }
            for (node, reply) in join_all(calls).await {
                let Ok(Reply::Hashes(hashes)) = reply else { return Outcome::Failed };
                end = end.into_iter().chain(hashes.get(PAGE_HASHES - 1).copied()).min();
                hashes.into_iter().for_each(|hash| copies.entry(hash).or_default().push(node.clone()));
            }
            copies.retain(|hash, _| end.is_none_or(|end| *hash <= end));
            self.verify(holder, &mut copies, survey).await;
            self.link(holder, &mut copies, survey).await;
            let repairs =
                stream::iter(copies).map(|(hash, nodes)| self.repair_chunk(holder, hash, nodes, survey));
            let outcomes: Vec<_> = repairs.buffer_unordered(REPAIRS_IN_FLIGHT).collect().await;
            outcome = outcomes.into_iter().fold(outcome, Outcome::max);
            if end <= after {
                return outcome;
            }
            after = end;
        }
    }

    /// Drops the copies that would replace those of a retiring worker, unless their nodes have just verified them.
    async fn verify(&self, holder: BatchId, copies: &mut SortedMap<ChunkHash, Vec<NodeId>>, survey: &Survey) {
        let workers: Vec<_> = survey.iter().map(|(worker, _)| worker.clone()).collect();
        let retiring = in_stage(&workers, Stage::Retiring);
        for node in in_stage(&workers, Stage::Active) {
            let mut due: Vec<_> = copies.iter_mut().collect();
            due.retain(|(_, nodes)| nodes.contains(&node) && nodes.iter().any(|it| retiring.contains(it)));
            for due in due.chunks_mut(REPAIRS_IN_FLIGHT) {
                let request = Request::Verify(holder, due.iter().map(|(hash, _)| **hash).collect());
                let reply = self.replicas.call(&node, &request).await.1;
                for (hash, nodes) in due {
                    let is_intact = matches!(&reply, Ok(Reply::Hashes(intact)) if intact.contains(hash));
                    nodes.retain(|it| is_intact || *it != node);
                }
            }
        }
    }

    /// Adds the copies that nodes can make from their other holders, so that shared chunks stay shared.
    async fn link(&self, holder: BatchId, copies: &mut SortedMap<ChunkHash, Vec<NodeId>>, survey: &Survey) {
        let workers = Vec::from_iter(reachable(survey).into_iter().map(|(worker, _)| worker.clone()));
        let (active, holder) = (in_stage(&workers, Stage::Active), (holder, group(survey, holder)));
        // The control nodes also verify the copies that they have already.
        for node in [active.clone(), alive(&self.replicas.network.members())].concat() {
            let wanted = if active.contains(&node) { REPLICAS } else { 2 };
            let is_due = |nodes: &[NodeId]| {
                !nodes.contains(&node) && nodes.iter().filter(|it| active.contains(it)).count() < wanted
            };
            let due = Vec::from_iter(copies.iter().filter(|(_, nodes)| is_due(nodes)).map(|(hash, _)| *hash));
            let missing = SortedSet::from_iter(self.replicas.link_on(&node, holder, &due).await);
            for hash in due.into_iter().filter(|hash| !missing.contains(hash)) {
                copies.entry(hash).or_default().push(node.clone());
            }
        }
    }

    /// Copies a chunk that `nodes` have to further active workers, or to the control nodes if fewer than two take it.
    async fn repair_chunk(
        &self,
        holder: BatchId,
        hash: ChunkHash,
        nodes: Vec<NodeId>,
        survey: &Survey,
    ) -> Outcome {
        let (mut active, mut count, mut candidates) = (0, 0, Vec::new());
        for (worker, inventory) in survey {
            if worker.stage == Stage::Active {
                active += 1;
                if nodes.contains(&worker.node) {
                    count += 1;
                } else if inventory.as_ref().is_some_and(|it| it.has_space) {
                    candidates.push(worker.node.clone());
                }
            }
        }
        let (wanted, replicas) = (usize::clamp(active, 2, REPLICAS), &self.replicas);
        if count >= wanted || (count < 2 && replicas.missing(holder, vec![hash]).await.is_empty()) {
            return Outcome::Complete;
        }
        if count >= 2 && candidates.is_empty() {
            return Outcome::Short;
        }
        let Ok(chunk) = replicas.get(holder, hash).await else { return Outcome::Failed };
        let put = Request::Put(holder, group(survey, holder), chunk);
        for node in rank(&hash, &candidates) {
            count += usize::from(replicas.call(&node, &put).await.1.is_ok());
            if count == wanted {
                return Outcome::Complete;
            }
        }
        if count >= 2 {
            return Outcome::Short;
        }
        replicas.replicate(holder, put).await.map_or(Outcome::Failed, |()| Outcome::Complete)
    }
}

/// Returns the workers that have responded, and whose chunks still count.
fn reachable(survey: &Survey) -> Vec<(&Listed, &Inventory)> {
    let counted = survey.iter().filter(|(worker, _)| worker.stage != Stage::Emptying);
    counted.filter_map(|(worker, inventory)| Some((worker, inventory.as_ref()?))).collect()
}

/// Returns the Raft group of a holder.
fn group(survey: &Survey, holder: BatchId) -> Option<u64> {
    survey.iter().find_map(|(_, inventory)| inventory.as_ref()?.holders.get(&holder)?.as_ref()?.0.group)
}
