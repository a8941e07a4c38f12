//! Applies the [policy](super::policy) to the chunks of one holder on all nodes.
//!
//! One control node lists, verifies and relays the chunks, so the other nodes may run earlier versions.

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};

use super::disk::Failure;
use super::placement::Stage;
use super::policy::{Copies, Plan, REPLICAS, Site, Status, Tier};
use super::replicas::{Failures, Replicas};
use super::server::{NoReply, PAGE_HASHES, Reply, Request};

/// The most chunks that are verified or copied at once.
pub(super) const STEP_CHUNKS: usize = 64;

/// Some chunks of each node.
type ByNode = SortedMap<NodeId, Vec<ChunkHash>>;

/// Consecutive chunks of a holder.
pub(super) struct Page {
    pub(super) chunks: Vec<Copies>,
    /// The hash after which the next page starts, unless this is the last one.
    pub(super) end: Option<ChunkHash>,
}

impl Replicas {
    /// Returns the control nodes, including those that have left but may return.
    pub(super) fn control_sites(&self) -> Vec<Site> {
        let members = self.network.members().into_iter().map(|member| (member.node, member.is_alive));
        let absent = self.network.absent().into_iter().map(|node| (node, false));
        let site = |(node, is_alive)| {
            let status = if is_alive { Status::Ready } else { Status::Down };
            Site { node, tier: Tier::Control, status, is_leaving: false, is_volatile: false }
        };
        members.chain(absent).map(site).collect()
    }

    /// Returns the control nodes and the storage workers. A worker counts as ready until a request to it fails.
    pub(super) fn sites(&self) -> Vec<Site> {
        let workers = self.network.workers().into_iter().filter(|worker| worker.stage != Stage::Emptying);
        let workers = workers.map(|worker| Site {
            node: worker.node,
            tier: Tier::Worker,
            status: Status::Ready,
            is_leaving: worker.stage == Stage::Retiring,
            is_volatile: false,
        });
        self.control_sites().into_iter().chain(workers).collect()
    }
}

/// A repair of one holder. A node that fails is left out from then on.
pub(super) struct Repair<'a> {
    replicas: &'a Replicas,
    holder: BatchId,
    /// The Raft group to which the holder belongs.
    pub(super) group: Option<u64>,
    /// The number of copies to make.
    pub(super) wanted: usize,
    pub(super) sites: Vec<Site>,
    pub(super) failures: Failures,
}

impl<'a> Repair<'a> {
    pub(super) fn new(replicas: &'a Replicas, holder: BatchId, sites: Vec<Site>) -> Self {
        let group = replicas.network.group();
        let mut repair =
            Self { replicas, holder, group, wanted: REPLICAS, sites, failures: Failures::default() };
        repair.note_volatile_nodes();
        repair
    }

    /// Updates the sites, because only a node's replies reveal that it has no data directory.
    fn note_volatile_nodes(&mut self) {
        for site in &mut self.sites {
            site.is_volatile = self.replicas.is_volatile(&site.node);
        }
    }

    /// Marks the nodes that have not responded as down, so that the repair of the next holder does not wait for them.
    pub(super) fn mark_unresponsive(&self, sites: &mut [Site]) {
        for (node, failure) in &self.failures.0 {
            if let Failure::Unreachable(_) = failure {
                set_status(sites, node, Status::Down);
            }
        }
    }

    fn fail(&mut self, node: NodeId, status: Status, failure: Failure) {
        if self.sites.iter().any(|site| site.node == node && site.is_reachable() && site.status != status) {
            set_status(&mut self.sites, &node, status);
            self.failures.0.push((node, failure));
        }
    }

    /// Returns the hashes in a reply, or else leaves the node out.
    fn hashes_of(&mut self, node: &NodeId, reply: Result<Reply, Failure>) -> Option<Vec<ChunkHash>> {
        match reply {
            Ok(Reply::Hashes(hashes) | Reply::Missing(hashes)) => return Some(hashes),
            Ok(_) => self.fail(node.clone(), Status::Down, Failure::invalid_reply()),
            Err(failure) => self.fail(node.clone(), Status::Down, failure),
        }
        None
    }

    pub(super) fn plan(&self, chunk: &Copies) -> Plan {
        chunk.plan(&self.sites, self.holder, self.wanted)
    }

    /// Merges the next page of each reachable node's sorted list.
    pub(super) async fn list(&mut self, after: Option<ChunkHash>) -> Page {
        let request = Request::List(self.holder, after);
        let nodes =
            Vec::from_iter(self.sites.iter().filter(|it| it.is_reachable()).map(|it| it.node.clone()));
        let replies =
            join_all(Vec::from_iter(nodes.iter().map(|node| self.replicas.send(node, &request)))).await;

        let mut merged = SortedMap::<ChunkHash, Vec<NodeId>>::new();
        let mut end = None::<ChunkHash>;
        let mut old_nodes = Vec::new();
        for (node, reply) in nodes.into_iter().zip(replies) {
            if let Err(NoReply::Unsupported) = reply {
                old_nodes.push(node);
                continue;
            }
            let hashes =
                self.hashes_of(&node, reply.unwrap_or_else(|why| Err(why.into()))).unwrap_or_default();
            end = end.into_iter().chain(hashes.get(PAGE_HASHES - 1).copied()).min();
            for hash in hashes {
                merged.entry(hash).or_default().push(node.clone());
            }
        }
        merged.retain(|hash, _| end.is_none_or(|end| *hash <= end));
        let mut chunks = Vec::from_iter(merged.into_iter().map(|(hash, nodes)| Copies { hash, nodes }));

        for node in old_nodes {
            self.compare(&node, &mut chunks).await;
        }
        self.note_volatile_nodes();
        Page { chunks, end }
    }

    /// Adds the copies on a node of version 0.1.13, which cannot list them.
    async fn compare(&mut self, node: &NodeId, chunks: &mut [Copies]) {
        let hashes = Vec::from_iter(chunks.iter().map(|chunk| chunk.hash));
        let (_, reply) = self.replicas.call(node, &Request::Compare(self.holder, hashes.clone())).await;
        if let Some(missing) = self.hashes_of(node, reply) {
            add_copies(chunks, node, hashes, missing);
        }
    }

    /// Has the nodes that stay read their copies, and forgets those that are corrupt.
    pub(super) async fn verify(&mut self, chunks: &mut [Copies]) {
        let due = by_node(chunks, |chunk| {
            let sites = self.sites.iter().filter(|site| chunk.is_on(site) && !site.is_leaving);
            sites.map(|site| site.node.clone()).collect()
        });
        self.verify_on(due, chunks).await;
    }

    async fn verify_on(&mut self, due: ByNode, chunks: &mut [Copies]) {
        let call = |(node, hashes): (_, &Vec<_>)| {
            self.replicas.call(node, &Request::Verify(self.holder, hashes.clone()))
        };
        for (node, reply) in join_all(Vec::from_iter(due.iter().map(call))).await {
            let Some(intact) = self.hashes_of(&node, reply) else { continue };
            for chunk in
                chunks.iter_mut().filter(|it| due[&node].contains(&it.hash) && !intact.contains(&it.hash))
            {
                chunk.nodes.retain(|other| *other != node);
            }
        }
    }

    /// Adds the missing copies of at most [`STEP_CHUNKS`] chunks.
    pub(super) async fn restore(&mut self, chunks: &mut [Copies]) {
        // A further round is needed only after a node has failed, or has lost its copy.
        for _ in 0..2 * self.sites.len() {
            let additions = by_node(chunks, |chunk| self.plan(chunk).additions);
            if additions.is_empty() {
                return;
            }

            // Chunks that holders share should stay shared.
            for (node, hashes) in additions {
                let missing = self.replicas.link_on(&node, (self.holder, self.group), hashes.clone()).await;
                add_copies(chunks, &node, hashes, missing);
            }

            let copies = Vec::from_iter(chunks.iter_mut().map(|chunk| self.copy(chunk)));
            for (node, status, failure) in join_all(copies).await.into_iter().flatten() {
                self.fail(node, status, failure);
            }
        }
    }

    /// Reads a chunk from one node, and writes it to those that should have it. Returns the nodes that have failed.
    async fn copy(&self, chunk: &mut Copies) -> Vec<(NodeId, Status, Failure)> {
        let targets = self.plan(chunk).additions;
        if targets.is_empty() {
            return Vec::new();
        }

        let mut sources = Vec::from_iter(self.sites.iter().filter(|site| chunk.is_on(site)));
        sources.shared_sort_by_key(|site| site.node != self.replicas.me);
        let bytes = match self.replicas.call(&sources[0].node, &Request::Get(self.holder, chunk.hash)).await {
            (_, Ok(Reply::Chunk(bytes))) if blake3::hash(&bytes) == chunk.hash => bytes,
            (source, Ok(Reply::Done)) => {
                chunk.nodes.retain(|node| *node != source);
                return Vec::new();
            }
            (source, Ok(_)) => return vec![(source, Status::Down, Failure::invalid_reply())],
            (source, Err(failure)) => return vec![(source, Status::Down, failure)],
        };

        let put = Request::Put(self.holder, self.group, bytes);
        let mut failures = Vec::new();
        for (node, reply) in
            join_all(Vec::from_iter(targets.iter().map(|it| self.replicas.call(it, &put)))).await
        {
            match reply {
                Ok(_) => chunk.nodes.push(node),
                Err(failure @ Failure::Disk(_)) => failures.push((node, Status::Full, failure)),
                Err(failure @ Failure::Unreachable(_)) => failures.push((node, Status::Down, failure)),
            }
        }
        failures
    }

    /// Deletes the surplus copies of some chunks, unless `confirm` finds that the sites are out of date.
    ///
    /// The [watches](super::release) begin before the other copies are verified, and a verification counts as a write. If
    /// two repairs each rely on a copy that the other one wants to delete, at least one of those copies is therefore spared.
    pub(super) async fn trim(
        &mut self,
        chunks: &mut [Copies],
        token: u64,
        confirm: impl Future<Output = bool>,
    ) {
        let watched = by_node(chunks, |chunk| self.plan(chunk).surplus);
        for node in watched.keys() {
            self.command(node, Request::Watch(self.holder, token)).await;
        }

        if !watched.is_empty() && confirm.await {
            for step in chunks.chunks_mut(STEP_CHUNKS) {
                self.release(step, token).await;
            }
        }

        for node in watched.keys() {
            self.replicas.compact(node, self.holder, token).await;
        }
    }

    async fn release(&mut self, chunks: &mut [Copies], token: u64) {
        let plans = Vec::from_iter(chunks.iter().map(|chunk| self.plan(chunk)));
        let kept = by_node(chunks, |chunk| {
            let surplus = self.plan(chunk).surplus;
            let sites = self.sites.iter().filter(|site| chunk.is_on(site) && !surplus.contains(&site.node));
            if surplus.is_empty() { Vec::new() } else { sites.map(|site| site.node.clone()).collect() }
        });
        self.verify_on(kept, chunks).await;

        // A failed verification changes the plan, and the new plan may keep an unverified copy.
        let unchanged = chunks.iter().zip(plans).filter(|(chunk, plan)| self.plan(chunk) == *plan);
        let confirmed = Vec::from_iter(unchanged.map(|(chunk, _)| chunk.clone()));
        for (node, hashes) in by_node(&confirmed, |chunk| self.plan(chunk).surplus) {
            self.command(&node, Request::Release(self.holder, token, hashes)).await;
        }
    }

    async fn command(&mut self, node: &NodeId, request: Request) {
        if let (node, Err(failure)) = self.replicas.call(node, &request).await {
            self.fail(node, Status::Down, failure);
        }
    }
}

fn set_status(sites: &mut [Site], node: &NodeId, status: Status) {
    if let Some(site) = sites.iter_mut().find(|site| site.node == *node) {
        site.status = status;
    }
}

fn by_node(chunks: &[Copies], nodes_of: impl Fn(&Copies) -> Vec<NodeId>) -> ByNode {
    let mut hashes = ByNode::new();
    for chunk in chunks {
        for node in nodes_of(chunk) {
            hashes.entry(node).or_default().push(chunk.hash);
        }
    }
    hashes
}

/// Records that a node has the `requested` chunks, except for the `missing` ones.
fn add_copies(chunks: &mut [Copies], node: &NodeId, requested: Vec<ChunkHash>, missing: Vec<ChunkHash>) {
    let requested = SortedSet::from_iter(requested);
    let missing = SortedSet::from_iter(missing);
    for chunk in chunks.iter_mut().filter(|it| requested.contains(&it.hash) && !missing.contains(&it.hash)) {
        chunk.nodes.push(node.clone());
    }
}
