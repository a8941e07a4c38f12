//! The operations that ask every node about some chunks: linking them, and counting their copies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::{Instant, sleep, timeout_at};

use super::placement::{Stage, in_stage};
use super::policy::{Copies, REPLICAS};
use super::replicas::{REQUEST_TIMEOUT, Replicas, alive};
use super::server::{Reply, Request};
use crate::model::error::BatchError;
use crate::model::storage::StoredFiles;

/// How long the nodes may take to verify and link chunks. After that, the writer sends them.
const LINK_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a description waits for the nodes, and how long any request waits once most have replied.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a request waits for the nodes whose replies cannot change its outcome.
const STRAGGLER_GRACE: Duration = Duration::from_millis(200);

/// The number of chunks that each node reads and verifies for a description.
const VERIFIED_MAX: usize = 8;

/// The number of holders that one request measures. A node may have to open each one's database.
const MEASURED_MAX: usize = 128;

/// The number of holders in each generation of [`Replicas::seen`].
const SEEN_MAX: usize = 1 << 16;

type Replies = Vec<(NodeId, Reply)>;

/// The chunks that each responding node lacks.
struct Lacking(SortedMap<NodeId, SortedSet<ChunkHash>>);

impl Lacking {
    fn new(replies: &Replies) -> Self {
        let missing = |(node, reply): &(NodeId, Reply)| match reply {
            Reply::Missing(hashes) => Some((node.clone(), hashes.iter().copied().collect())),
            _ => None,
        };
        Self(replies.iter().filter_map(missing).collect())
    }

    fn has(&self, node: &NodeId, hash: &ChunkHash) -> bool {
        self.0.get(node).is_some_and(|missing| !missing.contains(hash))
    }

    fn copies(&self, nodes: &[NodeId], hash: &ChunkHash) -> usize {
        nodes.iter().filter(|node| self.has(node, hash)).count()
    }
}

impl Replicas {
    /// Sends a request to `nodes`, and returns the replies that arrive within `limit`.
    pub(super) async fn gather(&self, nodes: &[NodeId], request: &Request, limit: Duration) -> Replies {
        self.gather_until(nodes, request, limit, |_, _| false).await
    }

    /// Like [`gather`](Self::gather). `is_decided` gets the replies and the pending nodes, and returns whether the caller
    /// can do without those nodes. They then get only a moment more, or none if they were late recently.
    pub(super) async fn gather_until(
        &self,
        nodes: &[NodeId],
        request: &Request,
        limit: Duration,
        is_decided: impl Fn(&Replies, &SortedSet<NodeId>) -> bool,
    ) -> Replies {
        let mut calls: FuturesUnordered<_> = nodes.iter().map(|node| self.call(node, request)).collect();
        let mut replies = Replies::new();
        let mut pending = SortedSet::from_iter(nodes.iter().cloned());
        let mut deadline = Instant::now() + limit;

        while let Ok(Some((node, reply))) = timeout_at(deadline, calls.next()).await {
            pending.remove(&node);
            replies.extend(reply.ok().map(|reply| (node, reply)));

            if is_decided(&replies, &pending) {
                if pending.iter().all(|node| self.was_late(node)) {
                    return replies;
                }
                deadline = deadline.min(Instant::now() + STRAGGLER_GRACE);
            } else if calls.len() < replies.len() {
                deadline = deadline.min(Instant::now() + BRIEF_TIMEOUT);
            }
        }

        self.late.send_modify(|late| late.extend(pending.into_iter().map(|node| (node, Instant::now()))));
        replies
    }

    pub(super) fn was_late(&self, node: &NodeId) -> bool {
        self.late.borrow().get(node).is_some_and(|at| at.elapsed() < LINK_TIMEOUT)
    }

    /// Sends a request about `hashes` to all nodes, and keeps those of them that are not as durable as after a put.
    async fn retain_not_durable(
        &self,
        request: &Request,
        hashes: &mut Vec<ChunkHash>,
        limit: Duration,
    ) -> Lacking {
        let members = self.network.members();
        let workers = in_stage(&self.network.workers(), Stage::Active);
        let nodes = [alive(&members), workers.clone()].concat();
        let is_durable = |has_chunk: &dyn Fn(&NodeId) -> bool| self.is_durable(&members, &workers, has_chunk);

        let is_decided = |replies: &Replies, pending: &SortedSet<NodeId>| {
            let lacking = Lacking::new(replies);
            hashes.iter().all(|hash| {
                is_durable(&|node| lacking.has(node, hash))
                    || !is_durable(&|node| lacking.has(node, hash) || pending.contains(node))
            })
        };
        let lacking = Lacking::new(&self.gather_until(&nodes, request, limit, is_decided).await);

        hashes.retain(|hash| !is_durable(&|node| lacking.has(node, hash)));
        lacking
    }

    /// Returns those of `hashes` that fewer responding nodes have than a put needs.
    pub(super) async fn missing(&self, holder: BatchId, mut hashes: Vec<ChunkHash>) -> Vec<ChunkHash> {
        self.retain_not_durable(&Request::Compare(holder, hashes.clone()), &mut hashes, REQUEST_TIMEOUT)
            .await;
        hashes
    }

    /// Returns those of `hashes` that certainly have fewer copies than any acknowledged put leaves.
    pub(super) async fn below_quorum(&self, holder: BatchId, mut hashes: Vec<ChunkHash>) -> Vec<ChunkHash> {
        let request = Request::Compare(holder, hashes.clone());
        let lacking = self.retain_not_durable(&request, &mut hashes, REQUEST_TIMEOUT).await;
        if lacking.0.len() < self.sites().len() { Vec::new() } else { hashes }
    }

    /// Returns those of `hashes` that no responding control node or storage worker has.
    pub(super) async fn unlisted(&self, holder: BatchId, mut hashes: Vec<ChunkHash>) -> Vec<ChunkHash> {
        self.retain_unlisted(holder, &mut hashes).await;
        hashes
    }

    /// Like [`unlisted`](Self::unlisted), but fails if a node that has not responded may have one of them.
    pub(super) async fn certainly_unlisted(
        &self,
        holder: BatchId,
        mut hashes: Vec<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, BatchError> {
        let lacking = self.retain_unlisted(holder, &mut hashes).await;
        match self.sites().into_iter().find(|site| !lacking.0.contains_key(&site.node)) {
            Some(site) if !hashes.is_empty() => Err(BatchError::unavailable(format_args!(
                "{} does not respond, and may have them",
                site.node
            ))),
            _ => Ok(hashes),
        }
    }

    async fn retain_unlisted(&self, holder: BatchId, hashes: &mut Vec<ChunkHash>) -> Lacking {
        let mut nodes = alive(&self.network.members());
        nodes.extend(self.network.workers().into_iter().map(|worker| worker.node));
        let request = Request::Compare(holder, hashes.clone());
        let is_decided = |replies: &Replies, _: &_| {
            let lacking = Lacking::new(replies);
            hashes.iter().all(|hash| lacking.copies(&nodes, hash) > 0)
        };

        let lacking = Lacking::new(&self.gather_until(&nodes, &request, REQUEST_TIMEOUT, is_decided).await);
        hashes.retain(|hash| lacking.copies(&nodes, hash) == 0);
        lacking
    }

    /// Exempts chunks from the current sweep. Returns those that are not as durable as after a put, each with whether it
    /// is deleted: no responding node has it, and the others are too few to have acknowledged it.
    pub(super) async fn keep(&self, holder: BatchId, mut hashes: Vec<ChunkHash>) -> Vec<(ChunkHash, bool)> {
        let request = Request::Keep(holder, hashes.clone());
        let lacking = self.retain_not_durable(&request, &mut hashes, REQUEST_TIMEOUT).await;

        let responding = Vec::from_iter(lacking.0.keys().cloned());
        let workers = Vec::from_iter(self.network.workers().into_iter().map(|worker| worker.node));
        let is_conclusive =
            !self.is_durable(&self.network.members(), &workers, |node| !responding.contains(node));
        hashes.into_iter().map(|it| (it, is_conclusive && lacking.copies(&responding, &it) == 0)).collect()
    }

    /// Links chunks of `sources` to `holder`. Returns those that are not as durable there as after a put.
    pub(super) async fn link(
        &self,
        holder: BatchId,
        sources: Vec<BatchId>,
        hashes: Vec<ChunkHash>,
    ) -> Vec<ChunkHash> {
        let request = Request::Link { holder, group: self.network.group(), sources, hashes: hashes.clone() };
        self.written.send_if_modified(|written| written.insert(holder));
        let mut missing = hashes.clone();
        let lacking = self.retain_not_durable(&request, &mut missing, LINK_TIMEOUT).await;

        let controls = Vec::from_iter(self.network.members().into_iter().map(|member| member.node));
        if hashes
            .iter()
            .any(|hash| (1..REPLICAS.min(controls.len())).contains(&lacking.copies(&controls, hash)))
        {
            self.local.signals.miss(holder);
        }
        missing
    }

    /// Repairs chunks of a holder on one node by linking them to its owner's other holders. Returns the rest.
    pub(super) async fn link_on(
        &self,
        node: &NodeId,
        (holder, group): (BatchId, Option<u64>),
        hashes: Vec<ChunkHash>,
    ) -> Vec<ChunkHash> {
        let sources = self.siblings.get().map(|of| of(holder)).unwrap_or_default();
        match self.call(node, &Request::Link { holder, group, sources, hashes: hashes.clone() }).await {
            (_, Ok(Reply::Missing(missing))) => missing,
            _ => hashes,
        }
    }

    pub(super) fn note_holders<'a>(&self, holders: impl Iterator<Item = &'a BatchId>) {
        self.seen.send_modify(|[newer, older]| {
            if newer.len() >= SEEN_MAX {
                *older = std::mem::take(newer);
            }
            newer.extend(holders);
        });
    }

    /// Returns whether this node has seen a holder in the cluster state.
    pub(super) fn has_seen(&self, holder: BatchId) -> bool {
        self.seen.borrow().iter().any(|seen| seen.contains(&holder))
    }

    /// Returns whether the ID `holder` was used before: this node has seen it in the cluster state, or a node that
    /// responds stores chunks under it.
    pub(super) async fn was_used(&self, holder: BatchId) -> bool {
        let members = self.network.members();
        let workers = Vec::from_iter(self.network.workers().into_iter().map(|worker| worker.node));
        let nodes = [alive(&members), workers.clone()].concat();
        let is_decided = |_: &_, pending: &SortedSet<NodeId>| {
            !self.is_durable(&members, &workers, |it| pending.contains(it))
        };

        let replies =
            self.gather_until(&nodes, &Request::List(holder, None), BRIEF_TIMEOUT / 2, is_decided).await;
        self.has_seen(holder)
            || replies.iter().any(|(_, reply)| matches!(reply, Reply::Hashes(hashes) if !hashes.is_empty()))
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

    /// Measures a holder, and counts the copies of `chunks`, or else of the chunks that a node has found corrupt.
    pub(super) async fn describe(&self, holder: BatchId, chunks: Option<Vec<ChunkHash>>) -> StoredFiles {
        let sites = self.sites();
        let nodes =
            Vec::from_iter(sites.iter().filter(|site| site.is_reachable()).map(|site| site.node.clone()));
        let mut files = StoredFiles { unanswered: sites.len() as u32, ..StoredFiles::default() };

        let mut holding = Vec::new();
        let mut all_corrupt = Vec::new();
        for (node, reply) in self.gather(&nodes, &Request::Describe(holder), BRIEF_TIMEOUT).await {
            let Reply::Description { usage, corrupt, is_short } = reply else { continue };
            files.bytes = files.bytes.saturating_add(usage.bytes);
            files.nodes += u32::from(usage.chunks > 0);
            holding.extend((usage.chunks > 0).then_some(node));
            files.unanswered -= 1;
            files.is_short |= is_short;
            all_corrupt.extend(corrupt);
        }
        let chunks = chunks.unwrap_or(all_corrupt);
        if chunks.is_empty() {
            return files;
        }

        // A node discards the chunks that fail, so the comparison reports them as missing.
        let verify = Request::Verify(holder, chunks[..chunks.len().min(VERIFIED_MAX)].to_vec());
        self.gather(&holding, &verify, BRIEF_TIMEOUT).await;
        let lacking = Lacking::new(
            &self.gather(&nodes, &Request::Compare(holder, chunks.clone()), BRIEF_TIMEOUT).await,
        );

        let have_all_answered = lacking.0.len() == sites.len();
        for hash in chunks {
            let copies = Copies {
                hash,
                nodes: nodes.iter().filter(|node| lacking.has(node, &hash)).cloned().collect(),
            };
            files.is_unavailable |= copies.nodes.is_empty() && !have_all_answered;
            files.is_lost |= copies.nodes.is_empty() && have_all_answered;
            files.is_short |= copies.is_short(&sites);
        }
        files
    }

    /// Reports a shortage whenever this node's space gets scarce, unless a quorum of other nodes has plenty.
    pub(super) async fn watch_space(self: Arc<Self>) {
        let mut scarcity = self.local.signals.scarcity.subscribe();
        while scarcity.changed().await.is_ok() {
            let members = self.network.members();
            let mut others = alive(&members);
            others.retain(|node| *node != self.me);

            let ample = self.gather(&others, &Request::ProbeAmple, REQUEST_TIMEOUT).await;
            if self.is_quorum(&members, |node| ample.iter().any(|(other, _)| other == node)) {
                sleep(BRIEF_TIMEOUT).await;
            } else {
                self.shortages.send_replace(());
            }
        }
    }
}
