//! Keeps the number of copies at its target.
//!
//! Counting is a task of its own, so that every short holder is reported while a long repair is still in progress.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_jobs::items::BatchId;
use tokio::time::{Instant, sleep, sleep_until};

use super::triggers::Topology;
use super::{Agenda, Auditor, Queue};
use crate::store::NodeState;
use crate::store::maintenance::{Context, RETRY_INTERVAL};
use crate::store::policy::{Copies, Plan};
use crate::store::repair::{Page, Repair, STEP_CHUNKS};

/// The minimum interval between two rounds of counting.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a holder's copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::store) struct Outcome {
    /// Whether a needed chunk has too few copies.
    pub(in crate::store) is_short: bool,
    /// Whether another repair could change something before the topology changes.
    pub(in crate::store) has_work: bool,
}

impl Outcome {
    const COMPLETE: Self = Self { is_short: false, has_work: false };

    pub(in crate::store) fn of(repair: &Repair<'_>, chunks: &[Copies]) -> Self {
        Self {
            is_short: chunks.iter().any(|chunk| !chunk.nodes.is_empty() && chunk.is_short(&repair.sites)),
            has_work: !repair.failures.0.is_empty()
                || chunks.iter().any(|it| repair.plan(it) != Plan::default()),
        }
    }

    fn add(&mut self, other: Self) {
        self.is_short |= other.is_short;
        self.has_work |= other.has_work;
    }
}

impl Auditor {
    /// Takes all holders from a queue, and marks it as busy.
    fn begin_round(&self, queue: fn(&mut Agenda) -> &mut Queue) -> BTreeSet<BatchId> {
        let mut busy = Queue { waiting: BTreeSet::new(), is_busy: true };
        self.agenda.send_modify(|agenda| std::mem::swap(queue(agenda), &mut busy));
        busy.waiting
    }

    pub(super) async fn count_copies(&self, topology: &Topology) {
        loop {
            let started = Instant::now();
            let mut sites = topology.sites.clone();
            for holder in self.begin_round(|agenda| &mut agenda.counts) {
                let mut repair = Repair::new(&self.replicas, holder, sites.clone());
                let outcome = count(&mut repair).await;
                repair.mark_unresponsive(&mut sites);

                self.signals().set_short(holder, outcome.is_short);
                if outcome != Outcome::COMPLETE || sites != topology.sites {
                    self.agenda.send_if_modified(|agenda| agenda.repairs.waiting.insert(holder));
                }
            }
            self.agenda.send_modify(|agenda| {
                agenda.counts.is_busy = false;
                agenda.counted_in = Some(topology.clone());
            });

            // A replica that misses every put must not keep the disks busy with comparisons.
            sleep((4 * started.elapsed()).clamp(COUNT_INTERVAL, RETRY_INTERVAL)).await;
            self.wait_for(|agenda| !agenda.counts.is_idle()).await;
        }
    }

    pub(super) async fn repair_copies(&self, cx: &NodeState, topology: &Topology) {
        let mut unfinished = BTreeSet::new();
        let mut retry_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = sleep_until(retry_at), if !unfinished.is_empty() => {
                    self.agenda.send_modify(|agenda| agenda.repairs.waiting.append(&mut unfinished));
                }
                () = self.wait_for(|agenda| !agenda.repairs.is_idle()) => {}
            }

            let started = Instant::now();
            let is_retry_planned = !unfinished.is_empty();
            let mut sites = topology.sites.clone();
            for holder in self.begin_round(|agenda| &mut agenda.repairs) {
                let mut repair = Repair::new(&self.replicas, holder, sites.clone());
                let outcome = self.repair(cx, topology, holder, &mut repair).await;
                repair.mark_unresponsive(&mut sites);

                self.signals().set_short(holder, outcome.is_short);
                if outcome.has_work || sites != topology.sites {
                    unfinished.insert(holder);
                }
            }
            self.agenda.send_modify(|agenda| agenda.repairs.is_busy = false);

            if !is_retry_planned {
                retry_at = Instant::now() + started.elapsed().clamp(RETRY_INTERVAL, 10 * RETRY_INTERVAL);
            }
        }
    }

    async fn repair(
        &self,
        cx: &NodeState,
        topology: &Topology,
        holder: BatchId,
        repair: &mut Repair<'_>,
    ) -> Outcome {
        let mut outcome = Outcome::COMPLETE;
        let mut after = None;

        // A node that was down must not spread the chunks that have expired or were removed meanwhile.
        let live = cx.catalog.unexpired_chunks(holder).await;
        while cx.has_holder(holder) {
            let Page { mut chunks, end } = repair.list(after).await;
            let is_unreferenced =
                |it: &mut Copies| live.as_ref().is_some_and(|live| !live.contains(&it.hash));
            let unreferenced = Vec::from_iter(chunks.extract_if(.., is_unreferenced));

            // Trimming comes first, because a reader may have asked the node of a new copy just before it arrived.
            let confirm =
                async { cx.catch_up().await && self.replicas.network.workers() == topology.workers };
            repair.trim(&mut chunks, self.entropy.bits64(), confirm).await;
            chunks.retain(|chunk| Outcome::of(repair, std::slice::from_ref(chunk)) != Outcome::COMPLETE);
            for step in chunks.chunks_mut(STEP_CHUNKS) {
                repair.restore(step).await;
            }

            // An unreferenced chunk may belong to a result that is about to be recorded.
            outcome.has_work |= Outcome::of(repair, &unreferenced) != Outcome::COMPLETE;
            outcome.add(Outcome::of(repair, &chunks));
            if end.is_none() {
                return outcome;
            }
            after = end;
        }
        Outcome::COMPLETE
    }
}

async fn count(repair: &mut Repair<'_>) -> Outcome {
    let mut outcome = Outcome::COMPLETE;
    let mut after = None;
    loop {
        let Page { chunks, end } = repair.list(after).await;
        outcome.add(Outcome::of(repair, &chunks));
        if end.is_none() || outcome.is_short {
            return outcome;
        }
        after = end;
    }
}
