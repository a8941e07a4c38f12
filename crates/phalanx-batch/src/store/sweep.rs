//! A control node's requests that [delete single chunks](super::release) on all nodes.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::sync::watch;

use super::Files;
use super::disk::{Concern, Failure};
use super::replicas::{Replicas, alive};
use super::server::{PAGE_HASHES, Reply, Request};
use crate::model::error::BatchError;

/// A sweep's decision about one chunk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Keep,
    Delete,
    /// The chunk may belong to an upload. If it has too few copies for that, its node has missed an earlier sweep.
    DeleteIfBelowQuorum,
}

impl Replicas {
    /// Shrinks a holder's pack on one node, and ends the watch.
    pub(super) async fn compact(&self, node: &NodeId, holder: BatchId, token: u64) {
        while let (_, Ok(Reply::Compacted(false))) = self.call(node, &Request::Compact(holder, token)).await {
        }
    }
}

impl Files {
    /// Asks the node that sweeps a holder to search it for orphans.
    pub(crate) fn request_search(&self, holder: BatchId) {
        self.replicas.local.signals.report(holder, Concern::Garbage);
    }

    /// Returns the set of holders for which a sweep was requested. The node that sweeps a holder removes it from this set.
    pub(crate) fn sweep_requests(&self) -> &watch::Sender<BTreeSet<BatchId>> {
        &self.replicas.local.signals.unswept
    }

    /// Starts a watch in place of any earlier one, and returns the nodes that have confirmed it.
    pub(crate) async fn watch_writes(&self, holder: BatchId, token: u64) -> Vec<NodeId> {
        let mut nodes = alive(&self.replicas.network.members());
        nodes.extend(self.replicas.network.workers().into_iter().map(|worker| worker.node));
        let calls =
            Vec::from_iter(nodes.iter().map(|node| self.replicas.call(node, &Request::Watch(holder, token))));
        join_all(calls).await.into_iter().filter_map(|(node, reply)| reply.is_ok().then_some(node)).collect()
    }

    /// Returns whether a control node has little or no space left for files.
    pub(crate) async fn is_space_scarce(&self) -> bool {
        let nodes = alive(&self.replicas.network.members());
        let probes = Vec::from_iter(nodes.iter().map(|node| self.replicas.call(node, &Request::ProbeAmple)));
        join_all(probes).await.iter().any(|(_, reply)| matches!(reply, Err(Failure::Disk(_))))
    }

    /// Exempts chunks from the current watch, and replaces the copies that a sweep has deleted. Returns the chunks of
    /// which it has left none.
    pub(crate) async fn keep(
        &self,
        holder: BatchId,
        hashes: &[ChunkHash],
    ) -> Result<SortedSet<ChunkHash>, BatchError> {
        let mut deleted = SortedSet::new();
        for page in hashes.chunks(PAGE_HASHES) {
            for (hash, is_deleted) in self.replicas.keep(holder, page.to_vec()).await {
                if is_deleted {
                    deleted.insert(hash);
                } else {
                    self.replicas.put_file(holder, self.replicas.get(holder, hash).await?).await?;
                }
            }
        }
        Ok(deleted)
    }

    /// Deletes those of a node's chunks that are due, and ends the watch. Returns whether the node has listed them all.
    pub(crate) async fn release(
        &self,
        node: &NodeId,
        holder: BatchId,
        token: u64,
        mut judge: impl FnMut(&ChunkHash) -> Verdict,
    ) -> bool {
        let (call, mut after) = (|request| self.replicas.call(node, &request), None);
        loop {
            let (_, Ok(Reply::Hashes(hashes))) = call(Request::List(holder, after)).await else {
                return false;
            };
            let Some(last) = hashes.last() else { break };
            after = Some(*last);

            let mut due = Vec::new();
            let mut doubtful = Vec::new();
            for hash in hashes {
                match judge(&hash) {
                    Verdict::Keep => {}
                    Verdict::Delete => due.push(hash),
                    Verdict::DeleteIfBelowQuorum => doubtful.push(hash),
                }
            }
            if !doubtful.is_empty() {
                due.extend(self.replicas.below_quorum(holder, doubtful).await);
            }

            if !due.is_empty() {
                // The next sweep finds the chunks that an error leaves.
                drop(call(Request::Release(holder, token, due)).await);
            }
        }
        self.replicas.compact(node, holder, token).await;
        true
    }
}
