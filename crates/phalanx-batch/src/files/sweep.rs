//! A control node's requests that [delete single chunks](super::release) on all nodes.

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_jobs::items::{BatchId, ChunkHash};

use super::Files;
use super::replicas::alive;
use super::server::{PAGE_HASHES, Reply, Request};
use crate::error::BatchError;

impl Files {
    /// Starts a watch in place of any earlier one, and returns the nodes that have confirmed it.
    pub(crate) async fn watch_writes(&self, holder: BatchId, token: u64) -> Vec<NodeId> {
        let mut nodes = alive(&self.replicas.network.members());
        nodes.extend(self.replicas.network.workers().into_iter().map(|worker| worker.node));
        let calls =
            Vec::from_iter(nodes.iter().map(|node| self.replicas.call(node, &Request::Watch(holder, token))));
        join_all(calls).await.into_iter().filter_map(|(node, reply)| reply.is_ok().then_some(node)).collect()
    }

    /// Exempts chunks from the current watch, and replaces the copies that a sweep has deleted. Fails if none is left.
    pub(crate) async fn keep(&self, holder: BatchId, hashes: &[ChunkHash]) -> Result<(), BatchError> {
        for page in hashes.chunks(PAGE_HASHES) {
            for hash in self.replicas.keep(holder, page.to_vec()).await {
                self.replicas.put_file(holder, self.replicas.get(holder, hash).await?).await?;
            }
        }
        Ok(())
    }

    /// Deletes those of a node's chunks that are due, and ends the watch. Returns whether the node has listed them all.
    pub(crate) async fn release(
        &self,
        node: &NodeId,
        holder: BatchId,
        token: u64,
        mut is_due: impl FnMut(&ChunkHash) -> bool,
    ) -> bool {
        let (call, mut after) = (|request| self.replicas.call(node, &request), None);
        loop {
            let (_, Ok(Reply::Hashes(mut hashes))) = call(Request::List(holder, after)).await else {
                return false;
            };
            let Some(last) = hashes.last() else { break };
            after = Some(*last);
            hashes.retain(&mut is_due);
            if !hashes.is_empty() {
                // The next sweep finds the chunks that an error leaves.
                drop(call(Request::Release(holder, token, hashes)).await);
            }
        }
        while let (_, Ok(Reply::Compacted(false))) = call(Request::Compact(holder, token)).await {}
        true
    }
}
