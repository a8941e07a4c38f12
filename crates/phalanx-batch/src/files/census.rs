//! The operations that ask every node about some chunks: linking them, and counting their copies.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::{Instant, timeout_at};

use super::holder::Record;
use super::placement::{REPLICAS, Stage, in_stage};
use super::replicas::{REPAIRS_IN_FLIGHT, REQUEST_TIMEOUT, Replicas, alive};
use super::server::{Reply, Request};
use crate::storage_model::StoredFiles;

/// How long the nodes may take to verify and link chunks. After that, the writer sends them.
const LINK_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a description waits for the nodes, and how long any request waits once most have replied.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of chunks that each node reads and verifies for a description.
const VERIFIED_MAX: usize = 8;

/// The number of holders that one request measures. A node may have to open each one's database.
const MEASURED_MAX: usize = 128;

/// The number of holders in each generation of [`Replicas::seen`].
const SEEN_MAX: usize = 1 << 16;

/// The chunks that each responding node lacks.
struct Lacking(SortedMap<NodeId, SortedSet<ChunkHash>>);

impl Lacking {
    fn has(&self, node: &NodeId, hash: &ChunkHash) -> bool {
        self.0.get(node).is_some_and(|missing| !missing.contains(hash))
    }

    fn copies(&self, nodes: &[NodeId], hash: &ChunkHash) -> usize {
        nodes.iter().filter(|node| self.has(node, hash)).count()
    }
}

impl Replicas {
    pub(super) async fn gather(
        &self,
        nodes: &[NodeId],
        request: &Request,
        limit: Duration,
    ) -> Vec<(NodeId, Reply)> {
        let mut calls: FuturesUnordered<_> = nodes.iter().map(|node| self.call(node, request)).collect();
        let (mut replies, mut deadline) = (Vec::new(), Instant::now() + limit);
        let mut pending = SortedSet::from_iter(nodes.iter().cloned());
        while let Ok(Some((node, reply))) = timeout_at(deadline, calls.next()).await {
            pending.remove(&node);
            replies.extend(reply.ok().map(|reply| (node, reply)));
            let is_late = |node| self.late.borrow().get(node).is_some_and(|at| at.elapsed() < LINK_TIMEOUT);
            if replies.len() >= 2
                && matches!(request, Request::Link { .. } | Request::Keep(..) | Request::Cache(_))
                && pending.iter().all(is_late)
            {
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
            Reply::Missing(hashes) => Some((node, SortedSet::from_iter(hashes))),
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

    /// Returns those of `hashes` that no responding control node or storage worker has.
    pub(super) async fn unlisted(&self, holder: BatchId, mut hashes: Vec<ChunkHash>) -> Vec<ChunkHash> {
        let mut nodes = alive(&self.network.members());
        nodes.extend(self.network.workers().into_iter().map(|worker| worker.node));
        let lacking = self.lacking(&nodes, &Request::Compare(holder, hashes.clone()), REQUEST_TIMEOUT).await;
        hashes.retain(|hash| lacking.copies(&nodes, hash) == 0);
        hashes
    }

    /// Exempts chunks from the current sweep. Returns those that are not as durable as after a put.
    pub(super) async fn keep(&self, holder: BatchId, mut hashes: Vec<ChunkHash>) -> Vec<ChunkHash> {
        let (members, workers) = (self.ranked(holder), in_stage(&self.network.workers(), Stage::Active));
        let nodes = [alive(&members), workers.clone()].concat();
        let lacking = self.lacking(&nodes, &Request::Keep(holder, hashes.clone()), REQUEST_TIMEOUT).await;
        hashes.retain(|hash| {
            lacking.copies(&workers, hash) < 2 && !self.is_quorum(&members, |node| lacking.has(node, hash))
        });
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

    /// Repairs chunks of a holder on one node by linking them to its owner's other holders. Returns the rest.
    pub(super) async fn link_on(
        &self,
        node: &NodeId,
        (holder, group): (BatchId, Option<u64>),
        hashes: &[ChunkHash],
    ) -> Vec<ChunkHash> {
        let siblings = self.siblings.get().filter(|_| !hashes.is_empty());
        let sources = siblings.map(|of| of(holder)).unwrap_or_default();
        let (mut missing, mut parts) = (Vec::new(), hashes.chunks(REPAIRS_IN_FLIGHT));
        for part in &mut parts {
            let request = Request::Link { holder, group, sources: sources.clone(), hashes: part.to_vec() };
            let Ok(Reply::Missing(rest)) = self.call(node, &request).await.1 else {
                missing.extend_from_slice(part);
                break;
            };
            missing.extend(rest);
        }
        missing.extend(parts.flatten());
        missing
    }

    pub(super) fn note_holders<'a>(&self, holders: impl Iterator<Item = &'a BatchId>) {
        self.seen.send_modify(|[newer, older]| {
            if newer.len() >= SEEN_MAX {
                *older = std::mem::take(newer);
            }
            newer.extend(holders);
        });
    }

    /// Returns whether the ID `holder` was used before: this node has seen it in the cluster state, or a node that
    /// responds stores chunks under it.
    pub(super) async fn was_used(&self, holder: BatchId) -> bool {
        let mut nodes = alive(&self.network.members());
        nodes.extend(self.network.workers().into_iter().map(|worker| worker.node));
        let replies = self.gather(&nodes, &Request::List(holder, None), BRIEF_TIMEOUT / 2).await;
        self.seen.borrow().iter().any(|seen| seen.contains(&holder))
            || replies.iter().any(|(_, reply)| matches!(reply, Reply::Hashes(hashes) if !hashes.is_empty()))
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

    pub(super) async fn sizes(&self, holders: &[BatchId]) -> (Vec<[u64; 2]>, BTreeSet<NodeId>) {
        let (members, mut sizes) = (self.network.members(), vec![[0_u64; 2]; holders.len()]);
        let mut nodes = alive(&members);
        nodes.extend(self.network.workers().into_iter().map(|worker| worker.node));
        let mut silent: BTreeSet<_> = members.into_iter().map(|it| it.node).chain(nodes.clone()).collect();
        for (part, sums) in holders.chunks(MEASURED_MAX).zip(sizes.chunks_mut(MEASURED_MAX)) {
            let asked = std::mem::take(&mut nodes);
            for (node, reply) in self.gather(&asked, &Request::Measure(part.to_vec()), BRIEF_TIMEOUT).await {
                let Reply::Sizes(usages) = reply else { continue };
                nodes.push(node);
                for (sum, usage) in sums.iter_mut().zip(usages) {
                    *sum = [sum[0].saturating_add(usage.bytes), sum[1].saturating_add(usage.own_bytes)];
                }
            }
        }
        silent.retain(|node| !nodes.contains(node));
        (sizes, silent)
    }

    /// Measures a holder, and counts the copies of the `sample` and of the chunks that a node has found corrupt.
    pub(super) async fn describe(&self, holder: BatchId, mut sample: Vec<ChunkHash>) -> StoredFiles {
        let (members, listed) = (self.network.members(), self.network.workers());
        let (controls, active) = (alive(&members), in_stage(&listed, Stage::Active));
        let workers = [active, in_stage(&listed, Stage::Retiring)].concat();
        let (nodes, mut files) = ([&controls[..], &workers].concat(), StoredFiles::default());
        let all_controls = members.len() + self.network.absent().len();
        files.unanswered = (all_controls + workers.len()) as u32;
        let mut holding = Vec::new();
        for (node, reply) in self.gather(&nodes, &Request::Describe(holder), BRIEF_TIMEOUT).await {
            let Reply::Description { usage, corrupt, is_short } = reply else { continue };
            files.bytes = files.bytes.saturating_add(usage.bytes);
            files.nodes += u32::from(usage.chunks > 0);
            holding.extend((usage.chunks > 0).then_some(node));
            files.unanswered -= 1;
            files.is_short |= is_short;
            sample.extend(corrupt);
        }
        if sample.is_empty() {
            return files;
        }
        // A node discards the chunks that fail, so the comparison reports them as missing.
        let verify = Request::Verify(holder, sample[..sample.len().min(VERIFIED_MAX)].to_vec());
        self.gather(&holding, &verify, BRIEF_TIMEOUT).await;
        let lacking = self.lacking(&nodes, &Request::Compare(holder, sample.clone()), BRIEF_TIMEOUT).await;
        for hash in &sample {
            let copies = [&controls, &workers].map(|nodes| lacking.copies(nodes, hash));
            files.is_unavailable |= copies == [0, 0] && lacking.0.len() < all_controls + workers.len();
            files.is_lost |= copies == [0, 0] && lacking.0.len() == all_controls + workers.len();
            files.is_short |= copies[0] < all_controls.min(REPLICAS) && copies[1] < REPLICAS;
        }
        files
    }
}
