//! The operations that ask every node about some chunks: linking them, and counting their copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::NodeId;
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::{Instant, timeout_at};

use super::holder::Record;
use super::placement::{REPLICAS, Stage, in_stage};
use super::replicas::{REQUEST_TIMEOUT, Replicas, alive};
use super::server::{Reply, Request};
use crate::storage_model::StoredFiles;

/// How long the nodes may take to verify and link chunks. After that, the writer sends them.
const LINK_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a description waits for the nodes, and how long any request waits once most have replied.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);

/// The chunks that each responding node lacks.
struct Lacking(BTreeMap<NodeId, BTreeSet<ChunkHash>>);

impl Lacking {
    fn has(&self, node: &NodeId, hash: &ChunkHash) -> bool {
        self.0.get(node).is_some_and(|missing| !missing.contains(hash))
    }

    fn copies(&self, nodes: &[NodeId], hash: &ChunkHash) -> usize {
        nodes.iter().filter(|node| self.has(node, hash)).count()
    }
}

impl Replicas {
    async fn gather(&self, nodes: &[NodeId], request: &Request, limit: Duration) -> Vec<(NodeId, Reply)> {
        let mut calls: FuturesUnordered<_> = nodes.iter().map(|node| self.call(node, request)).collect();
        let (mut replies, mut deadline) = (Vec::new(), Instant::now() + limit);
        let mut pending = BTreeSet::from_iter(nodes.iter().cloned());
        while let Ok(Some((node, reply))) = timeout_at(deadline, calls.next()).await {
            pending.remove(&node);
            replies.extend(reply.ok().map(|reply| (node, reply)));
            let is_late = |node| self.late.borrow().get(node).is_some_and(|at| at.elapsed() < LINK_TIMEOUT);
            if replies.len() >= 2 && matches!(request, Request::Link { .. }) && pending.iter().all(is_late) {
                return replies;
            }
            if calls.len() < replies.len() {
                deadline = deadline.min(Instant::now() + BRIEF_TIMEOUT);
            }
        }
        self.late.send_modify(|late| late.extend(pending.into_iter().map(|node| (node, Instant::now()))));
        replies
    }

    async fn lacking(&self, nodes: &[NodeId], request: &Request, limit: Duration) -> Lacking {
        let missing = |(node, reply)| match reply {
            Reply::Missing(hashes) => Some((node, BTreeSet::from_iter(hashes))),
            _ => None,
        };
        Lacking(self.gather(nodes, request, limit).await.into_iter().filter_map(missing).collect())
    }

    /// Returns those of `hashes` that fewer control nodes have than a put needs.
    pub(super) async fn missing(&self, holder: BatchId, mut hashes: Vec<ChunkHash>) -> Vec<ChunkHash> {
        let (members, request) = (self.ranked(holder), Request::Compare(holder, hashes.clone()));
        let lacking = self.lacking(&alive(&members), &request, REQUEST_TIMEOUT).await;
        hashes.retain(|hash| !self.is_quorum(&members, |node| lacking.has(node, hash)));
        hashes
    }

    /// Links chunks of `sources` to `holder`. Returns those that are not as durable there as after a put.
    pub(super) async fn link(
        &self,
        holder: BatchId,
        sources: Vec<BatchId>,
        mut hashes: Vec<ChunkHash>,
    ) -> Vec<ChunkHash> {
        let (members, workers) = (self.ranked(holder), in_stage(&self.network.workers(), Stage::Active));
        let request = Request::Link { holder, group: self.network.group(), sources, hashes: hashes.clone() };
        let controls = alive(&members);
        self.written.send_if_modified(|written| written.insert(holder));
        let lacking = self.lacking(&[&controls[..], &workers].concat(), &request, LINK_TIMEOUT).await;
        if hashes
            .iter()
            .any(|hash| (1..REPLICAS.min(members.len())).contains(&lacking.copies(&controls, hash)))
        {
            self.local.signals.miss(holder);
        }
        hashes.retain(|hash| {
            lacking.copies(&workers, hash) < 2 && !self.is_quorum(&members, |node| lacking.has(node, hash))
        });
        hashes
    }

    /// Records that no node has a chunk which an item needs, so that every later description checks it.
    pub(super) async fn note_loss(&self, holder: BatchId, hash: ChunkHash) {
        if self.local.signals.lost.send_if_modified(|lost| lost.insert(holder)) {
            let initial = Record { group: self.network.group(), ..Record::default() };
            // The disk logs its own errors.
            drop(
                self.local.disk.run(move |disk| disk.with(holder, &initial, |it| it.mark_lost(&hash))).await,
            );
        }
    }

    /// Measures a holder, and counts the copies of the `sample` and of the chunks that a node has found corrupt.
    pub(super) async fn describe(&self, holder: BatchId, mut sample: Vec<ChunkHash>) -> StoredFiles {
        let (members, listed) = (self.network.members(), self.network.workers());
        let (controls, active) = (alive(&members), in_stage(&listed, Stage::Active));
        let workers = [active.clone(), in_stage(&listed, Stage::Retiring)].concat();
        let (nodes, mut files) = ([&controls[..], &workers].concat(), StoredFiles::default());
        let all_controls = members.len() + self.network.absent().len();
        files.unanswered = (all_controls + workers.len()) as u32;
        for (_, reply) in self.gather(&nodes, &Request::Describe(holder), BRIEF_TIMEOUT).await {
            let Reply::Description { usage, corrupt, is_short } = reply else { continue };
            files.bytes = files.bytes.saturating_add(usage.bytes);
            files.nodes += u32::from(usage.chunks > 0);
            files.unanswered -= 1;
            files.is_short |= is_short;
            sample.extend(corrupt);
        }
        if sample.is_empty() {
            return files;
        }
        let lacking = self.lacking(&nodes, &Request::Compare(holder, sample.clone()), BRIEF_TIMEOUT).await;
        for hash in &sample {
            let copies = [&controls, &workers].map(|nodes| lacking.copies(nodes, hash));
            files.is_lost |= copies == [0, 0] && lacking.0.len() == all_controls + workers.len();
            files.is_short |=
                copies[0] < all_controls.min(REPLICAS) && copies[1] < active.len().clamp(2, REPLICAS);
        }
        files
    }
}
