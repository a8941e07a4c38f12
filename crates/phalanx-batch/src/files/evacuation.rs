//! Copies chunks to the control nodes that remain when one is removed.
//!
//! The node that serves the removal lists, verifies and relays the chunks, so the other nodes may run version 0.1.14.
//! The leaving node keeps accepting puts meanwhile. That is safe, because a put also needs one of the remaining nodes.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Files;
use super::disk::Failure;
use super::holder::Usage;
use super::placement::REPLICAS;
use super::replicas::{Failures, REPAIRS_IN_FLIGHT, Replicas, alive};
use super::server::{Reply, Request};
use crate::error::{BatchError, BatchErrorKind};
use crate::removal_model::CopyProgress;

/// The duration to which the size of a step adapts, so that progress is visible on a slow link.
const STEP_DURATION: Duration = Duration::from_secs(2);

/// How long one step is retried. The failure detector reports a dead node well within this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The chunks of one holder on one node.
struct Replica {
    node: NodeId,
    holder: BatchId,
    group: Option<u64>,
    usage: Usage,
}

/// One pass over the chunks of some control nodes.
pub(crate) struct Evacuation<'a> {
    replicas: &'a Replicas,
    leaving: &'a NodeId,
    progress: &'a watch::Sender<CopyProgress>,
    /// The targets that have not responded. Later steps skip them for as long as the other targets suffice.
    unresponsive: SortedMap<NodeId, Failure>,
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
}

impl<'a> Evacuation<'a> {
    pub(super) fn new(
        replicas: &'a Replicas,
        leaving: &'a NodeId,
        progress: &'a watch::Sender<CopyProgress>,
    ) -> Self {
        Self { replicas, leaving, progress, unresponsive: SortedMap::new(), step_chunks: 1 }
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

    async fn inventory(&self, source: &NodeId) -> Result<Vec<Replica>, BatchError> {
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
            let request = Request::List(replica.holder, after);
            let Reply::Hashes(mut page) = self.query(&replica.node, &request).await? else {
                return Err(unreadable(&replica.node, Failure::invalid_reply()));
            };
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(*last);

            // Background repair may be sending the same page from its start, so begin at the other end.
            while !page.is_empty() {
                let hashes = page.split_off(page.len().saturating_sub(self.step_chunks));
                let started = Instant::now();
                while let Err(error) = self.copy_step(replica, &hashes).await {
                    self.unresponsive.clear();
                    self.back_off(&replica.node, started, error).await?;
                }

                self.step_chunks = match started.elapsed() < STEP_DURATION {
                    true => REPAIRS_IN_FLIGHT.min(2 * self.step_chunks),
                    false => self.step_chunks.div_ceil(2),
                };
                self.progress.send_modify(|progress| progress.advance(mean_bytes * hashes.len() as u64));
            }
        }
    }

    async fn copy_step(&mut self, replica: &Replica, hashes: &[ChunkHash]) -> Result<(), BatchError> {
        let replicas = self.replicas;
        let mut remaining = replicas.ranked(replica.holder);
        remaining.retain(|member| member.node != *self.leaving);
        let is_quorum = |stored: &[NodeId]| replicas.is_quorum(&remaining, |node| stored.contains(node));

        let mut stored = Vec::new();
        let mut failures = Failures::of_dead(&remaining);
        for target in alive(&remaining) {
            if stored.len() >= REPLICAS && is_quorum(&stored) {
                break;
            }
            match self.complete(replica, &target, hashes).await {
                Ok(()) => stored.push(target),
                Err((node, failure)) if node == replica.node => return Err(unreadable(&node, failure)),
                Err((node, failure)) => {
                    if let Failure::Unreachable(_) = failure {
                        self.unresponsive.insert(node.clone(), failure.clone());
                    }
                    failures.0.push((node, failure));
                }
            }
        }

        if !is_quorum(&stored) {
            return Err(replicas.put_error(&remaining, &failures));
        }
        if !replicas.is_volatile(&replica.node) && stored.iter().all(|node| replicas.is_volatile(node)) {
            let message = "no other control node has a data directory; set `data-dir` on one of them";
            return Err(BatchError::new(BatchErrorKind::Storage, message));
        }
        Ok(())
    }

    /// Sends `target` those of `hashes` that it lacks. An error names the node that has failed.
    async fn complete(
        &self,
        replica: &Replica,
        target: &NodeId,
        hashes: &[ChunkHash],
    ) -> Result<(), (NodeId, Failure)> {
        if *target == replica.node {
            return Ok(());
        }
        if let Some(failure) = self.unresponsive.get(target) {
            return Err((target.clone(), failure.clone()));
        }

        // A copy that replaces one of the leaving node must be read, because it may be corrupt.
        let request = match replica.node == *self.leaving {
            true => Request::Verify(replica.holder, hashes.to_vec()),
            false => Request::Compare(replica.holder, hashes.to_vec()),
        };
        let missing = match self.replicas.call(target, &request).await {
            (_, Ok(Reply::Missing(missing))) => missing,
            (_, Ok(Reply::Hashes(intact))) => {
                let intact = SortedSet::from_iter(intact);
                hashes.iter().copied().filter(|hash| !intact.contains(hash)).collect()
            }
            (node, Ok(_)) => return Err((node, Failure::invalid_reply())),
            (node, Err(failure)) => return Err((node, failure)),
        };
        self.replicas.copy_chunks(&replica.node, target, (replica.holder, replica.group), &missing).await
    }

    async fn query(&self, source: &NodeId, request: &Request) -> Result<Reply, BatchError> {
        let started = Instant::now();
        loop {
            match self.replicas.call(source, request).await.1 {
                Ok(reply) => return Ok(reply),
                Err(failure) => self.back_off(source, started, unreadable(source, failure)).await?,
            }
        }
    }

    /// Waits before the next attempt of a step, or returns the error if no retry can help.
    async fn back_off(&self, source: &NodeId, started: Instant, error: BatchError) -> Result<(), BatchError> {
        let is_temporary = error.kind() == BatchErrorKind::Unavailable;
        let is_alive = alive(&self.replicas.network.members()).contains(source);
        if !is_temporary || !is_alive || started.elapsed() >= RETRY_TIMEOUT {
            return Err(error);
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

fn unreadable(source: &NodeId, failure: Failure) -> BatchError {
    let (kind, reason) = match failure {
        Failure::Disk(reason) => (BatchErrorKind::Storage, reason),
        Failure::Unreachable(reason) => (BatchErrorKind::Unavailable, reason),
    };
    BatchError::new(kind, format_args!("cannot read the files on {source}: {reason}"))
}
