//! Has the nodes read every copy. A node discards the corrupt ones, which the other tasks then replace or report.

use std::time::Duration;

use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::{Instant, sleep};

use super::Auditor;
use super::ledger::ScrubProgress;
use super::triggers::Topology;
use crate::store::NodeState;
use crate::store::maintenance::Context;
use crate::store::policy::{Plan, Status};
use crate::store::repair::{Page, Repair, STEP_CHUNKS};

/// The time between the starts of two scrubs, unless the first takes longer.
const INTERVAL_MS: u64 = 24 * 3_600_000;

/// The interval at which a scrub saves its position, and at which the task looks whether one is due.
const TICK: Duration = Duration::from_secs(60);

struct Scrub<'a> {
    auditor: &'a Auditor,
    topology: &'a Topology,
    progress: ScrubProgress,
    saved_at: Instant,
}

impl Auditor {
    pub(super) async fn scrub(&self, cx: &NodeState, topology: &Topology) {
        // A scrub would skip the copies on a node that is restarting.
        if topology.sites.iter().any(|site| site.status == Status::Away) {
            return;
        }

        loop {
            sleep(TICK).await;
            let mut progress = self.ledger.scrub_progress();
            if progress.position.is_none() {
                let now_ms = self.clock.unix_ms();
                if progress.started_ms.is_some_and(|at| at.abs_diff(now_ms) < INTERVAL_MS) {
                    continue;
                }
                progress.started_ms = Some(now_ms);
            }
            Scrub { auditor: self, topology, progress, saved_at: Instant::now() }.run(cx).await;
        }
    }
}

impl Scrub<'_> {
    async fn run(mut self, cx: &NodeState) {
        let (first, after) = self.progress.position.unwrap_or((BatchId(0), None));
        for holder in Vec::from_iter(cx.batches().into_keys().filter(|holder| *holder >= first)) {
            self.verify(holder, if holder == first { after } else { None }).await;
            self.auditor.agenda.send_modify(|agenda| agenda.check_last([holder]));
        }

        let finished_ms = Some(self.auditor.clock.unix_ms());
        self.auditor.ledger.save(&ScrubProgress { position: None, finished_ms, ..self.progress }).await;
    }

    async fn verify(&mut self, holder: BatchId, mut after: Option<ChunkHash>) {
        let Auditor { replicas, budget, agenda, .. } = self.auditor;
        loop {
            // Each page gives the nodes that have failed another chance.
            let mut repair = Repair::new(replicas, holder, self.topology.sites.clone());
            self.rest(holder, after).await;
            let Page { mut chunks, end } = budget.charge(repair.list(after)).await;

            for step in chunks.chunks_mut(STEP_CHUNKS) {
                self.rest(holder, after).await;
                budget.charge(repair.verify(step)).await;
                after = step.last().map(|chunk| chunk.hash);
            }
            if !repair.failures.0.is_empty() || chunks.iter().any(|it| repair.plan(it) != Plan::default()) {
                agenda.send_if_modified(|agenda| agenda.counts.waiting.insert(holder));
            }

            if end.is_none() {
                return;
            }
            after = end;
        }
    }

    /// Waits for the rate limit, and saves the position from time to time.
    async fn rest(&mut self, holder: BatchId, after: Option<ChunkHash>) {
        if self.saved_at.elapsed() >= TICK {
            self.progress.position = Some((holder, after));
            self.auditor.ledger.save(&self.progress).await;
            self.saved_at = Instant::now();
        }
        self.auditor.budget.wait(Duration::ZERO).await;
    }
}
