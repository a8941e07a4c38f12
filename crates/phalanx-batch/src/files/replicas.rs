//! The replication of chunks between control nodes: placement, quorum writes, reads and repair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_node::internal::builtin_class;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::disk::{DiskHandle, Failure, Signals};
use super::transfer::encode;
use crate::error::{BatchError, BatchErrorKind};

/// The number of nodes that store each chunk.
pub(super) const REPLICAS: usize = 3;

/// The time limit of a request to a node.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a read waits for one node before it also tries the next, and how long a check waits for all.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// How long the puts of a batch's items wait for full or failing disks. An item's timeout does not cover transfers.
pub(super) const DISK_PATIENCE: Duration = Duration::from_secs(600);

/// The number of acknowledged puts that may still wait for their last replica. Repair completes any others.
const STRAGGLERS_MAX: usize = 32;

/// The number of hashes that repair compares at once, and the number of chunks that it has in flight.
const PAGE_HASHES: usize = 1 << 10;
const REPAIRS_IN_FLIGHT: usize = 16;

builtin_class! {
    /// The class through which control nodes store and read each other's chunks.
    pub(super) ChunksClass = "phalanx.batch-chunks"
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request {
    /// Syncs a chunk of a batch that belongs to this Raft group. Returns `Done`.
    Put(BatchId, Option<u64>, Bytes),
    /// Returns a `Chunk`, or `Done` if the node lacks it.
    Get(BatchId, ChunkHash),
    /// Returns the `Missing` ones of these chunks.
    Compare(BatchId, Vec<ChunkHash>),
    /// Makes the node copy its chunks to the batch's replicas soon. Returns `Done`.
    Repair(BatchId),
    /// Returns `Done` if the node has space.
    Probe,
    /// Like `Put`, but does not wait for a sync.
    PutUnsynced(BatchId, Option<u64>, Bytes),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    Done,
    Chunk(Bytes),
    Missing(Vec<ChunkHash>),
}

/// A reply, and whether the node's chunks survive its restart.
type Response = (Result<Reply, Failure>, bool);

/// A control node that has not left the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) is_alive: bool,
    pub(super) is_leaving: bool,
}

/// The other control nodes.
pub(super) trait Network: Send + Sync {
    /// Returns the control nodes, including this one.
    fn members(&self) -> Vec<Member>;
    /// Returns the control nodes that have left or were evicted, but were not removed. They may return with chunks.
    fn absent(&self) -> Vec<NodeId>;
    /// Returns the Raft group of this node's replica of the cluster state.
    fn group(&self) -> Option<u64>;
    /// Sends a request of [`ChunksClass`].
    fn call(&self, node: &NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;
}

/// The handler of requests for this node's own chunks.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) disk: DiskHandle,
    pub(super) signals: Signals,
    pub(super) is_durable: bool,
}

impl Server {
    pub(super) async fn respond(&self, request: Request) -> Response {
        let reply = match request {
            Request::Put(batch, group, chunk) => {
                self.disk.put(batch, group, chunk, true).await.map(|()| Reply::Done)
            }
            Request::PutUnsynced(batch, group, chunk) => {
                self.disk.put(batch, group, chunk, false).await.map(|()| Reply::Done)
            }
            Request::Get(batch, hash) => {
                self.disk.run(move |disk| Ok(disk.get(batch, hash)?.map_or(Reply::Done, Reply::Chunk))).await
            }
            Request::Compare(batch, hashes) => {
                self.disk.run(move |disk| disk.missing(batch, hashes).map(Reply::Missing)).await
            }
            Request::Repair(batch) => {
                self.signals.requested.send_if_modified(|requested| requested.insert(batch));
                Ok(Reply::Done)
            }
            Request::Probe => self.disk.run(|disk| disk.check_space(0).map(|()| Reply::Done)).await,
        };
        (reply, self.is_durable)
    }
}

impl JobHandler<ChunksClass> for Server {
    async fn request(&self, cx: RequestContext, request: Bytes) -> Result<Bytes, Nothing> {
        match postcard::from_bytes(&request) {
            Ok(request) => Ok(encode(&self.respond(request).await)),
            Err(_) => cx.refuse().await,
        }
    }
}

/// The chunks on all control nodes, as one of them reaches them.
pub(super) struct Replicas {
    pub(super) me: NodeId,
    pub(super) local: Server,
    pub(super) network: Arc<dyn Network>,
    pub(super) spawn: Arc<dyn Spawn>,
    /// The batches of which this node has sent puts. They may have missed a node that only this one saw as dead.
    pub(super) written: watch::Sender<BTreeSet<BatchId>>,
    /// The nodes that have reported that they keep chunks in memory.
    volatile: watch::Sender<BTreeSet<NodeId>>,
    /// When the disks first and last refused a put of each batch's items, since they last accepted one.
    refused: watch::Sender<BTreeMap<BatchId, (Instant, Instant)>>,
    stragglers: Arc<Semaphore>,
}

/// The nodes at which one operation has failed.
#[derive(Default)]
struct Failures(Vec<(NodeId, Failure)>);

impl Failures {
    fn of_dead(members: &[Member]) -> Self {
        let dead = members.iter().filter(|member| !member.is_alive);
        Self(dead.map(|it| (it.node.clone(), Failure::Unreachable("it is down".to_owned()))).collect())
    }

    fn has_bad_disk(&self, node: &NodeId) -> bool {
        self.0.iter().any(|(failed, failure)| failed == node && matches!(failure, Failure::Disk(_)))
    }

    fn describe(&self) -> String {
        let reasons = self.0.iter().take(REPLICAS);
        reasons
            .map(|(node, Failure::Disk(why) | Failure::Unreachable(why))| format!("; {node}: {why}"))
            .collect()
    }
}

type Call = BoxFuture<'static, (NodeId, Result<Reply, Failure>)>;

impl Replicas {
    pub(super) fn new(me: NodeId, local: Server, network: Arc<dyn Network>, spawn: Arc<dyn Spawn>) -> Self {
        let (written, volatile, refused) = Default::default();
        let stragglers = Arc::new(Semaphore::new(STRAGGLERS_MAX));
        Self { me, local, network, spawn, written, volatile, refused, stragglers }
    }

    pub(super) fn call(&self, node: &NodeId, request: &Request) -> Call {
        let response: BoxFuture<'static, Result<Response, String>> = if *node == self.me {
            let (local, request) = (self.local.clone(), request.clone());
            async move { Ok(local.respond(request).await) }.boxed()
        } else {
            let reply = self.network.call(node, encode(request));
            async move { postcard::from_bytes(&reply.await?).map_err(|error| error.to_string()) }.boxed()
        };
        let (node, volatile) = (node.clone(), self.volatile.clone());
        Box::pin(async move {
            let response = timeout(REQUEST_TIMEOUT, response).await;
            match response.unwrap_or_else(|_| Err("it does not respond".to_owned())) {
                Ok((reply, is_durable)) => {
                    volatile.send_if_modified(|it| {
                        if is_durable { it.remove(&node) } else { it.insert(node.clone()) }
                    });
                    (node, reply)
                }
                Err(why) => (node, Err(Failure::Unreachable(why))),
            }
        })
    }

    /// Returns the control nodes in the order in which they are chosen to store a batch's chunks.
    pub(super) fn ranked(&self, batch: BatchId) -> Vec<Member> {
        let (mut members, volatile) = (self.network.members(), self.volatile.borrow());
        members.sort_by_cached_key(|Member { node, is_leaving, .. }| {
            let score = blake3::hash(&[&batch.0.to_le_bytes(), node.as_str().as_bytes()].concat());
            (volatile.contains(node), *is_leaving, *score.as_bytes())
        });
        members
    }

    /// Returns whether a put may be acknowledged if the nodes for which `has_chunk` holds have synced it.
    pub(super) fn is_quorum(&self, members: &[Member], has_chunk: impl Fn(&NodeId) -> bool) -> bool {
        let volatile = self.volatile.borrow();
        let has_durable = members.iter().any(|member| !volatile.contains(&member.node));
        let counted = || members.iter().filter(|member| !has_durable || !volatile.contains(&member.node));
        // Like the cluster state, a pair continues with one node.
        let needed =
            if counted().count() > 2 { 2 } else { counted().filter(|it| it.is_alive).count().max(1) };
        counted().filter(|member| has_chunk(&member.node)).count() >= needed
    }

    fn put_error(&self, members: &[Member], failures: &Failures) -> BatchError {
        let (kind, problem) = match self.is_quorum(members, |node| !failures.has_bad_disk(node)) {
            true => (BatchErrorKind::Unavailable, "too few control nodes are reachable"),
            false if failures.0.iter().any(|(_, failure)| failure.is_full()) => {
                (BatchErrorKind::Storage, "free disk space on the control nodes, or remove old batches")
            }
            false => (BatchErrorKind::Storage, "check the disks of the control nodes"),
        };
        BatchError::new(kind, format_args!("cannot store the files: {problem}{}", failures.describe()))
    }

    /// Returns whether too few control nodes are alive for each chunk to have all of its copies.
    pub(super) fn lacks_nodes(&self, members: &[Member]) -> bool {
        let alive = members.iter().filter(|member| member.is_alive).count();
        alive < REPLICAS && alive < members.len() + self.network.absent().len()
    }

    /// Returns whether the disks have just refused a put of a batch's items, which repeat it twice a second.
    pub(super) fn refuses_items(&self, batch: BatchId) -> bool {
        self.refused.borrow().get(&batch).is_some_and(|(_, last)| last.elapsed() < REQUEST_TIMEOUT)
    }

    /// Like [`put`](Self::put), but the error of the disks is temporary until it has lasted for [`DISK_PATIENCE`].
    pub(super) async fn put_for_item(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        let error = match self.put(batch, chunk).await {
            Err(error) if error.kind() == BatchErrorKind::Storage => error,
            Err(error) => return Err(error),
            Ok(()) => {
                self.refused.send_if_modified(|refused| refused.remove(&batch).is_some());
                return Ok(());
            }
        };
        let (now, mut waited) = (Instant::now(), Duration::ZERO);
        self.refused.send_modify(|refused| {
            refused.retain(|_, (_, last)| now - *last < DISK_PATIENCE);
            let (first, last) = refused.entry(batch).or_insert((now, now));
            (*last, waited) = (now, now - *first);
        });
        if waited >= DISK_PATIENCE {
            return Err(error);
        }
        let minutes = DISK_PATIENCE.as_secs() / 60;
        Err(BatchError::unavailable(format_args!("{error}; items wait for up to {minutes} minutes")))
    }

    /// Returns once a quorum has synced the chunk.
    pub(super) async fn put(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        self.replicate(batch, Request::Put(batch, self.network.group(), chunk)).await
    }

    /// Returns once a quorum has the chunk, which a crash of all those nodes may lose.
    pub(super) async fn put_unsynced(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        self.replicate(batch, Request::PutUnsynced(batch, self.network.group(), chunk)).await
    }

    async fn replicate(&self, batch: BatchId, request: Request) -> Result<(), BatchError> {
        self.written.send_if_modified(|written| written.insert(batch));
        let members = self.ranked(batch);
        let mut candidates = alive(&members).into_iter();
        let mut start = || candidates.next().map(|node| self.call(&node, &request));
        let mut calls: FuturesUnordered<Call> = std::iter::from_fn(&mut start).take(REPLICAS).collect();
        let (mut stored, mut failures, mut is_missed) = (Vec::new(), Failures::of_dead(&members), false);
        while !self.is_quorum(&members, |node| stored.contains(node)) {
            match calls.next().await {
                Some((node, Ok(_))) => stored.push(node),
                Some((node, Err(failure))) => {
                    failures.0.push((node, failure));
                    calls.extend(start());
                    is_missed = true;
                }
                // The nodes that have the chunk may have turned out not to be durable.
                None => calls.push(start().ok_or_else(|| self.put_error(&members, &failures))?),
            }
        }
        let signals = self.local.signals.clone();
        if self.lacks_nodes(&members) {
            signals.set_short(batch, true);
        }
        if !calls.is_empty() {
            match self.stragglers.clone().try_acquire_owned() {
                Ok(permit) => self.spawn.spawn(Box::pin(async move {
                    if calls.any(|(_, reply)| std::future::ready(reply.is_err())).await {
                        signals.miss(batch);
                    }
                    drop(permit);
                })),
                Err(_) => is_missed = true,
            }
        }
        if is_missed {
            self.local.signals.miss(batch);
        }
        Ok(())
    }

    /// Returns a verified chunk. It is lost only if every control node has answered that it lacks it.
    pub(super) async fn get(&self, batch: BatchId, hash: ChunkHash) -> Result<Bytes, BatchError> {
        let (members, request) = (self.ranked(batch), Request::Get(batch, hash));
        let absent = self.network.absent();
        let mut candidates = alive(&members);
        candidates.sort_by_key(|node| *node != self.me);
        let (mut calls, mut failures) = (FuturesUnordered::new(), Failures::of_dead(&members));
        let mut candidates = candidates.into_iter();
        loop {
            calls.extend(candidates.next().map(|node| self.call(&node, &request)));
            match timeout(HEDGE_DELAY, calls.next()).await {
                Ok(Some((_, Ok(Reply::Chunk(chunk))))) => return Ok(chunk),
                Ok(Some((node, Err(failure)))) => failures.0.push((node, failure)),
                Ok(Some((_, Ok(_)))) | Err(_) => {}
                Ok(None) => break,
            }
        }
        let why = "it is out of the cluster; start it, or run `phalanx remove NODE` if it is gone for good";
        failures.0.extend(absent.into_iter().map(|node| (node, Failure::Unreachable(why.to_owned()))));
        let (kind, problem) = match failures.0.is_empty() {
            true => (BatchErrorKind::Storage, "is lost: no control node has an intact copy"),
            false => (BatchErrorKind::Unavailable, "is on no available control node"),
        };
        let (hash, details) = (blake3::Hash::from(hash).to_hex(), failures.describe());
        Err(BatchError::new(
            kind,
            format_args!("the chunk {} of the batch {batch} {problem}{details}", &hash[..16]),
        ))
    }

    /// Returns why the nodes' disks would refuse every put, or else warnings.
    pub(super) async fn check(&self) -> Result<Vec<String>, BatchError> {
        let members = self.network.members();
        let probe = |node| timeout(HEDGE_DELAY, self.call(node, &Request::Probe));
        let nodes = alive(&members);
        let probes: Vec<_> = nodes.iter().map(probe).collect();
        let replies = join_all(probes).await.into_iter().flatten();
        let failures = Failures(replies.filter_map(|(node, reply)| Some((node, reply.err()?))).collect());
        if !self.is_quorum(&members, |node| !failures.has_bad_disk(node)) {
            return Err(self.put_error(&members, &failures));
        }
        let mut warnings = Vec::new();
        if members.iter().all(|member| self.volatile.borrow().contains(&member.node)) {
            let warning = "no control node has a data directory, so the whole batch, with its results and files, \
                           is lost when they restart";
            warnings.push(warning.into());
        }
        let usable = nodes.iter().filter(|node| !failures.has_bad_disk(node)).count();
        if usable < members.len().min(REPLICAS) {
            let (all, details) = (members.len(), failures.describe());
            warnings
                .push(format!("only {usable} of {all} control nodes can store the batch's files{details}"));
        }
        Ok(warnings)
    }

    /// Copies this node's chunks of a batch to the first `count` of `nodes` that accept them. Returns whether that
    /// many, or else all, have them. Skips and extends `unreachable`, so that a node times out only once per pass.
    pub(super) async fn repair(
        &self,
        batch: BatchId,
        nodes: Vec<NodeId>,
        count: usize,
        unreachable: &mut BTreeSet<NodeId>,
    ) -> bool {
        let group = match self.local.disk.run(move |disk| disk.record(batch)).await {
            Ok(Some(record)) => record.group,
            other => return other.is_ok(),
        };
        let mut remaining = count.min(nodes.len());
        for node in nodes {
            if remaining == 0 || unreachable.contains(&node) {
                continue;
            }
            match if node == self.me { Ok(()) } else { self.copy(batch, group, &node).await } {
                Ok(()) => remaining -= 1,
                Err(Failure::Unreachable(_)) => unreachable.extend([node]),
                Err(Failure::Disk(_)) => {}
            }
        }
        remaining == 0
    }

    async fn copy(&self, batch: BatchId, group: Option<u64>, node: &NodeId) -> Result<(), Failure> {
        let mut after = None;
        loop {
            let hashes = self.local.disk.run(move |disk| disk.list(batch, after, PAGE_HASHES)).await?;
            let Some(last) = hashes.last() else { return Ok(()) };
            after = Some(*last);
            let Reply::Missing(missing) = self.call(node, &Request::Compare(batch, hashes)).await.1? else {
                return Err(Failure::Unreachable("its reply is invalid".to_owned()));
            };
            let copy = |hash| async move {
                if let Some(chunk) = self.local.disk.run(move |disk| disk.get(batch, hash)).await? {
                    self.call(node, &Request::Put(batch, group, chunk)).await.1?;
                }
                Ok::<_, Failure>(())
            };
            stream::iter(missing).map(Ok).try_for_each_concurrent(REPAIRS_IN_FLIGHT, copy).await?;
        }
    }
}

/// Returns the names of the live members, in order.
pub(super) fn alive(members: &[Member]) -> Vec<NodeId> {
    members.iter().filter(|member| member.is_alive).map(|member| member.node.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("chunks": Request, Reply);
    }
}
