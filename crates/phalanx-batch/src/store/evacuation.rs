//! Copies the chunks of a node that is removed, retires or stops to the nodes that remain.
//!
//! A leaving control node keeps accepting puts meanwhile. That is safe, because a put also needs one of the remaining nodes.

use std::sync::OnceLock;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Files;
use super::disk::Failure;
use super::holder::Usage;
use super::maintenance::local_batches;
use super::placement::{Stage, in_stage};
use super::policy::{Copies, QUORUM, Site};
use super::repair::{Page, Repair, STEP_CHUNKS};
use super::replicas::{Failures, Replicas, alive};
use super::server::{NoReply, Reply, Request};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::removal::CopyProgress;

/// The duration to which the size of a step adapts, so that progress is visible on a slow link.
const STEP_DURATION: Duration = Duration::from_secs(2);

/// How long one step is retried. The failure detector reports a dead node well within this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which a stopping node asks whether the audit has counted all copies.
const AUDIT_INTERVAL: Duration = Duration::from_millis(200);

/// The chunks of one holder on one node.
struct Replica {
    node: NodeId,
    holder: BatchId,
    group: Option<u64>,
    usage: Usage,
}

/// One pass over the chunks of some nodes.
pub(crate) struct Evacuation<'a> {
    replicas: &'a Replicas,
    leaving: &'a NodeId,
    progress: &'a watch::Sender<CopyProgress>,
    /// Later steps skip the sites that have not responded, for as long as the others suffice.
    sites: Vec<Site>,
    /// The number of chunks in the next step.
    step_chunks: usize,
}

impl Files {
    /// Prepares to copy chunks to the control nodes other than `leaving`.
    pub(crate) fn evacuation<'a>(
        &'a self,
        leaving: &'a NodeId,
        progress: &'a watch::Sender<CopyProgress>,
    ) -> Evacuation<'a> {
        Evacuation::new(&self.replicas, leaving, progress)
    }

    /// Returns the live control nodes, including this one.
    pub(crate) fn live_nodes(&self) -> Vec<NodeId> {
        alive(&self.replicas.network.members())
    }

    /// Like [`hand_over`], but skips the holders that the audit vouches for, as soon as it does.
    pub(super) async fn hand_over(&self) -> bool {
        // A write that another node has just missed may not have been reported yet.
        let Ok(recent) = self.replicas.local.disk.run(|disk| Ok(disk.open_holders())).await else {
            return false;
        };

        let replicated = OnceLock::new();
        let query = async {
            let mut holders = self.replicated_holders().await;
            holders.retain(|holder| !recent.contains(holder));
            replicated.get_or_init(|| holders);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            is_complete = hand_over(&self.replicas, &replicated) => is_complete,
            never = query => never,
        }
    }

    /// Waits until the audit has counted all copies. Returns the holders that have enough copies and are not running.
    async fn replicated_holders(&self) -> SortedSet<BatchId> {
        let mut holders = self.holders();
        let mut findings = self.current_findings().await;
        while !findings.is_complete {
            sleep(AUDIT_INTERVAL).await;
            findings = self.current_findings().await;
        }

        for holder in &findings.short {
            holders.remove(holder);
        }
        if let Some(entries) = self.replicas.local.signals.entries.get() {
            for (id, entry) in entries.borrow().iter().filter(|(_, entry)| entry.is_scheduled()) {
                holders.remove(&entry.header.spec.group_id(*id));
            }
        }
        holders
    }
}

impl<'a> Evacuation<'a> {
    pub(super) fn new(
        replicas: &'a Replicas,
        leaving: &'a NodeId,
        progress: &'a watch::Sender<CopyProgress>,
    ) -> Self {
        Self { replicas, leaving, progress, sites: remaining_sites(replicas, leaving), step_chunks: 1 }
    }

    /// Copies every chunk of `sources` to its three remaining replicas. Fails if a chunk ends up with fewer copies than
    /// a put needs, or if a source dies.
    pub(crate) async fn copy_from(mut self, sources: &[NodeId]) -> Result<(), BatchError> {
        let mut all = Vec::new();
        for source in sources {
            all.extend(self.inventory(source).await?);
        }
        let total_bytes = all.iter().map(|replica| replica.usage.bytes).sum();
        self.progress.send_replace(CopyProgress { done_bytes: 0, total_bytes });

        for replica in &all {
            self.copy_replica(replica).await?;
        }
        self.progress.send_replace(CopyProgress { done_bytes: total_bytes, total_bytes });
        Ok(())
    }

    async fn inventory(&mut self, source: &NodeId) -> Result<Vec<Replica>, BatchError> {
        let Reply::Inventory(inventory) = self.query(source, &Request::Inventory).await? else {
            return Err(unreadable(source, Failure::invalid_reply()));
        };
        let mut replicas = Vec::new();
        for (holder, state) in inventory.holders {
            let Some((record, usage)) = state else {
                return Err(unreadable(source, Failure::Disk(format!("it cannot open the batch {holder}"))));
            };
            replicas.push(Replica { node: source.clone(), holder, group: record.group, usage });
        }
        Ok(replicas)
    }

    async fn copy_replica(&mut self, replica: &Replica) -> Result<(), BatchError> {
        let mean_bytes = replica.usage.bytes / replica.usage.chunks.max(1);
        let mut after = None;
        loop {
            let Page { mut chunks, end } = self.list(replica, after).await?;

            // The audit may be repairing the same page from its start, so begin at the other end.
            while !chunks.is_empty() {
                let mut step = chunks.split_off(chunks.len().saturating_sub(self.step_chunks));
                let started = Instant::now();
                while let Err(error) = self.copy_step(replica, &mut step).await {
                    self.back_off(&replica.node, started, error).await?;
                }

                self.step_chunks = match started.elapsed() < STEP_DURATION {
                    true => STEP_CHUNKS.min(2 * self.step_chunks),
                    false => self.step_chunks.div_ceil(2),
                };
                self.progress.send_modify(|progress| progress.advance(mean_bytes * step.len() as u64));
            }

            if end.is_none() {
                return Ok(());
            }
            after = end;
        }
    }

    /// Returns the next chunks of a replica, with their other copies.
    async fn list(&mut self, replica: &Replica, after: Option<ChunkHash>) -> Result<Page, BatchError> {
        let started = Instant::now();
        loop {
            let mut repair = Repair::new(self.replicas, replica.holder, self.sites.clone());
            let mut page = repair.list(after).await;
            repair.mark_unresponsive(&mut self.sites);
            page.chunks.retain(|chunk| chunk.nodes.contains(&replica.node));

            match check_source(&repair, &replica.node) {
                Ok(()) => return Ok(page),
                Err(error) => self.back_off(&replica.node, started, error).await?,
            }
        }
    }

    async fn copy_step(&mut self, replica: &Replica, chunks: &mut [Copies]) -> Result<(), BatchError> {
        let mut repair = Repair::new(self.replicas, replica.holder, self.sites.clone());
        repair.group = replica.group;

        // A copy that replaces one of the leaving node must be read, because it may be corrupt.
        if replica.node == *self.leaving {
            repair.verify(chunks).await;
        }
        repair.restore(chunks).await;
        repair.mark_unresponsive(&mut self.sites);
        check_source(&repair, &replica.node)?;

        // A chunk without any copy was deleted meanwhile, or is lost already.
        chunks
            .iter()
            .filter(|chunk| !chunk.nodes.is_empty())
            .try_for_each(|chunk| self.check_durable(&repair, replica, chunk))
    }

    /// Checks that the remaining nodes have as many copies of a chunk as a put needs.
    fn check_durable(
        &self,
        repair: &Repair<'_>,
        replica: &Replica,
        chunk: &Copies,
    ) -> Result<(), BatchError> {
        let replicas = self.replicas;
        let mut members = replicas.network.members();
        members.retain(|member| member.node != *self.leaving);
        let workers = in_stage(&replicas.network.workers(), Stage::Active);
        let stored = Vec::from_iter(repair.sites.iter().filter(|site| chunk.is_on(site) && !site.is_leaving));

        if !replicas.is_durable(&members, &workers, |node| stored.iter().any(|site| site.node == *node)) {
            let mut failures = Failures::of_dead(&members);
            failures.0.extend_from_slice(&repair.failures.0);
            return Err(replicas.put_error(&members, &failures));
        }
        if !replicas.is_volatile(&replica.node) && stored.iter().all(|site| replicas.is_volatile(&site.node))
        {
            let message = "no other control node has a data directory; set `data-dir` on one of them";
            return Err(BatchError::new(BatchErrorKind::Storage, message));
        }
        Ok(())
    }

    async fn query(&mut self, source: &NodeId, request: &Request) -> Result<Reply, BatchError> {
        let started = Instant::now();
        loop {
            match self.replicas.call(source, request).await.1 {
                Ok(reply) => return Ok(reply),
                Err(failure) => self.back_off(source, started, unreadable(source, failure)).await?,
            }
        }
    }

    /// Waits before the next attempt of a step, or returns the error if no retry can help.
    async fn back_off(
        &mut self,
        source: &NodeId,
        started: Instant,
        error: BatchError,
    ) -> Result<(), BatchError> {
        let is_temporary = error.kind() == BatchErrorKind::Unavailable;
        let is_alive = self.replicas.sites().iter().any(|site| site.node == *source && site.is_reachable());
        if !is_temporary || !is_alive || started.elapsed() >= RETRY_TIMEOUT {
            return Err(error);
        }
        sleep(RETRY_INTERVAL).await;
        self.sites = remaining_sites(self.replicas, self.leaving);
        Ok(())
    }
}

/// Copies the chunks of a control node that stops, until two others have each one. Skips the `replicated` holders. Returns
/// whether no node has failed.
pub(super) async fn hand_over(replicas: &Replicas, replicated: &OnceLock<SortedSet<BatchId>>) -> bool {
    let mut sites = remaining_sites(replicas, &replicas.me);
    if !sites.iter().any(|site| site.is_reachable() && !site.is_leaving) {
        return true;
    }
    let Ok(holders) = local_batches(replicas).await else { return false };

    let mut is_complete = true;
    for holder in holders {
        if replicated.get().is_some_and(|replicated| replicated.contains(&holder)) {
            continue;
        }

        let record = replicas.local.disk.run(move |disk| disk.record(holder)).await;
        let mut repair = Repair::new(replicas, holder, sites.clone());
        repair.group = record.ok().flatten().and_then(|record| record.group);
        repair.wanted = QUORUM;

        let mut after = None;
        loop {
            let Page { mut chunks, end } = repair.list(after).await;
            for step in chunks.chunks_mut(STEP_CHUNKS) {
                repair.restore(step).await;
            }
            if end.is_none() {
                break;
            }
            after = end;
        }

        repair.mark_unresponsive(&mut sites);
        is_complete &= repair.failures.0.is_empty();
    }
    is_complete
}

/// Returns the sites that take part when a node leaves. A control node's chunks stay on the control nodes.
fn remaining_sites(replicas: &Replicas, leaving: &NodeId) -> Vec<Site> {
    let is_worker = replicas.network.workers().iter().any(|worker| worker.node == *leaving);
    let mut sites = if is_worker { replicas.sites() } else { replicas.control_sites() };
    for site in &mut sites {
        site.is_leaving |= site.node == *leaving;
    }
    sites
}

fn check_source(repair: &Repair<'_>, source: &NodeId) -> Result<(), BatchError> {
    if repair.sites.iter().any(|site| site.node == *source && site.is_reachable()) {
        return Ok(());
    }
    let failure =
        repair.failures.0.iter().find(|(node, _)| node == source).map(|(_, failure)| failure.clone());
    Err(unreadable(source, failure.unwrap_or_else(|| NoReply::silent().into())))
}

fn unreadable(source: &NodeId, failure: Failure) -> BatchError {
    let (kind, reason) = match failure {
        Failure::Disk(reason) => (BatchErrorKind::Storage, reason),
        Failure::Unreachable(reason) => (BatchErrorKind::Unavailable, reason),
    };
    BatchError::new(kind, format_args!("cannot read the files on {source}: {reason}"))
}
