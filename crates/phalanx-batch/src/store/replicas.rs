//! The replication of chunks by a control node: quorum writes, and reads.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::disk::Failure;
use super::lane::{Lane, STALL_TIMEOUT};
use super::placement::{Stage, in_stage, rank, writable};
use super::policy::{Member, QUORUM, REPLICAS, control_score, is_control_quorum};
use super::server::{Network, NoReply, Reply, Request, Server, send};
use super::stragglers::Stragglers;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::store::pipe::HEDGE_DELAY;

/// The time limit of a query that delays a caller.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// How long the puts of a batch's items wait for failing disks, or on an old worker for full ones. An item's timeout
/// does not cover transfers.
pub(super) const DISK_PATIENCE: Duration = Duration::from_secs(600);

/// Returns the other holders of a holder's owner, to whose chunks repair may link.
type Siblings = Box<dyn Fn(BatchId) -> Vec<BatchId> + Send + Sync>;

/// The chunks on all nodes, as one control node reaches them.
pub(super) struct Replicas {
    pub(super) me: NodeId,
    pub(super) local: Server,
    pub(super) network: Arc<dyn Network>,
    pub(super) spawn: Arc<dyn Spawn>,
    /// The batches of which this node has sent puts. They may have missed a node that only this one saw as dead.
    pub(super) written: watch::Sender<BTreeSet<BatchId>>,
    /// The nodes that have reported that they keep chunks in memory.
    volatile: watch::Sender<BTreeSet<NodeId>>,
    /// When the disks first and last refused a put of each batch's items, since they last accepted one, and why.
    refused: watch::Sender<SortedMap<BatchId, (Instant, Instant, String)>>,
    stragglers: Stragglers,
    /// Changes when too few nodes have space for a put, or soon will.
    pub(super) shortages: watch::Sender<()>,
    /// When each node last made a query wait until its deadline.
    pub(super) late: watch::Sender<SortedMap<NodeId, Instant>>,
    pub(super) siblings: OnceLock<Siblings>,
    /// The holders that this node has seen in the cluster state, in a newer and an older generation.
    pub(super) seen: watch::Sender<[BTreeSet<BatchId>; 2]>,
    /// The lanes to each node, by whether they carry gets.
    lanes: Mutex<SortedMap<(NodeId, bool), Lane>>,
}

/// The nodes at which one operation has failed.
#[derive(Default)]
pub(super) struct Failures(pub(super) Vec<(NodeId, Failure)>);

impl Failures {
    pub(super) fn of_dead(members: &[Member]) -> Self {
        let dead = members.iter().filter(|member| !member.is_alive);
        Self(dead.map(|it| (it.node.clone(), Failure::Unreachable("it is down".to_owned()))).collect())
    }

    fn has_bad_disk(&self, node: &NodeId) -> bool {
        self.0.iter().any(|(failed, failure)| failed == node && matches!(failure, Failure::Disk(_)))
    }

    fn describe(&self) -> String {
        // A client prints a reason again whenever its text changes, and the order of replies varies.
        let mut reasons = Vec::from_iter(&self.0);
        reasons.shared_sort_by_key(|(node, _)| node);
        reasons
            .into_iter()
            .take(REPLICAS)
            .map(|(node, Failure::Disk(why) | Failure::Unreachable(why))| format!("; {node}: {why}"))
            .collect()
    }
}

type Call = BoxFuture<'static, (NodeId, Result<Reply, Failure>)>;

impl Replicas {
    pub(super) fn new(me: NodeId, local: Server, network: Arc<dyn Network>, spawn: Arc<dyn Spawn>) -> Self {
        let (written, volatile, refused, late, siblings, seen, lanes) = Default::default();
        let shortages = watch::Sender::default();
        let stragglers = Stragglers::new();
        Self {
            me,
            local,
            network,
            spawn,
            written,
            volatile,
            refused,
            stragglers,
            shortages,
            late,
            siblings,
            seen,
            lanes,
        }
    }

    fn lane(&self, node: &NodeId, is_get: bool) -> Lane {
        let start = || Lane::start(node.clone(), self.network.clone(), &*self.spawn);
        let mut lanes = self.lanes.lock().unwrap_or_else(PoisonError::into_inner);
        lanes.entry((node.clone(), is_get)).or_insert_with(start).clone()
    }

    pub(super) fn is_volatile(&self, node: &NodeId) -> bool {
        self.volatile.borrow().contains(node)
    }

    pub(super) fn call(&self, node: &NodeId, request: &Request) -> Call {
        let name = node.clone();
        self.send(node, request).map(|reply| (name, reply.unwrap_or_else(|why| Err(why.into())))).boxed()
    }

    /// Like [`call`](Self::call), but keeps the reason for a missing reply.
    pub(super) fn send(
        &self,
        node: &NodeId,
        request: &Request,
    ) -> BoxFuture<'static, Result<Result<Reply, Failure>, NoReply>> {
        let limited = |response| {
            timeout(STALL_TIMEOUT, response).map(|it| it.unwrap_or_else(|_| Err(NoReply::silent()))).boxed()
        };
        let response = match request {
            _ if *node == self.me => {
                let (local, request) = (self.local.clone(), request.clone());
                limited(async move { Ok(local.respond(request).await) }.boxed())
            }
            Request::Put(..) | Request::PutUnsynced(..) => {
                self.lane(node, false).call(request.clone()).boxed()
            }
            Request::Get(..) => self.lane(node, true).call(request.clone()).boxed(),
            _ => limited(send(&*self.network, node, request)),
        };
        let (node, volatile) = (node.clone(), self.volatile.clone());
        Box::pin(async move {
            let (reply, is_durable) = response.await?;
            volatile.send_if_modified(|it| if is_durable { it.remove(&node) } else { it.insert(node) });
            Ok(reply)
        })
    }

    /// Returns the control nodes in the order in which they are chosen to store a batch's chunks.
    pub(super) fn ranked(&self, batch: BatchId) -> Vec<Member> {
        let (mut members, volatile) = (self.network.members(), self.volatile.borrow());
        members.shared_sort_by_cached_key(|Member { node, is_leaving, .. }| {
            (volatile.contains(node), *is_leaving, control_score(batch, node))
        });
        members
    }

    /// Returns whether enough nodes have synced a chunk to acknowledge its put. `has_chunk` selects those nodes.
    pub(super) fn is_quorum(&self, members: &[Member], has_chunk: impl Fn(&NodeId) -> bool) -> bool {
        is_control_quorum(members, self.network.voters(), &self.volatile.borrow(), has_chunk)
    }

    /// Like [`is_quorum`](Self::is_quorum), but a quorum of the storage `workers` suffices too.
    pub(super) fn is_durable(
        &self,
        members: &[Member],
        workers: &[NodeId],
        has_chunk: impl Fn(&NodeId) -> bool,
    ) -> bool {
        workers.iter().filter(|node| has_chunk(node)).count() >= QUORUM || self.is_quorum(members, has_chunk)
    }

    pub(super) fn put_error(&self, members: &[Member], failures: &Failures) -> BatchError {
        let (kind, problem) = match self.is_quorum(members, |node| !failures.has_bad_disk(node)) {
            true => (BatchErrorKind::Unavailable, "too few control nodes are reachable"),
            false if failures.0.iter().any(|(_, failure)| failure.is_full()) => {
                self.shortages.send_replace(());
                (BatchErrorKind::Storage, "free disk space on the control nodes, or remove old batches")
            }
            false => (BatchErrorKind::Storage, "check the disks of the control nodes"),
        };
        BatchError::new(kind, format_args!("cannot store the files: {problem}{}", failures.describe()))
    }

    /// Returns why the disks have just refused a put of a batch's items, which keep repeating it.
    pub(super) fn refusal(&self, batch: BatchId) -> Option<String> {
        let (_, last, why) = self.refused.borrow().get(&batch)?.clone();
        (last.elapsed() < REQUEST_TIMEOUT).then_some(why)
    }

    /// Like [`put_file`](Self::put_file), but the error of the disks is temporary until it has lasted for [`DISK_PATIENCE`].
    pub(super) async fn put_for_item(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        let error = match self.put_file(batch, chunk).await {
            Err(error) if error.kind() == BatchErrorKind::Storage => error,
            Err(error) => return Err(error),
            Ok(()) => {
                self.refused.send_if_modified(|refused| {
                    let Some((_, last, why)) = refused.remove(&batch) else { return false };
                    // A small chunk may fit while others are still refused, and their puts are being repeated.
                    if crate::compat::is_full(&why) && last.elapsed() < REQUEST_TIMEOUT / 4 {
                        refused.insert(batch, (Instant::now(), last, why));
                    }
                    true
                });
                return Ok(());
            }
        };
        let (now, mut waited) = (Instant::now(), Duration::ZERO);
        self.refused.send_modify(|refused| {
            refused.retain(|_, (_, last, _)| now - *last < DISK_PATIENCE);
            let (first, last, why) = refused.entry(batch).or_insert((now, now, String::new()));
            (*last, *why, waited) = (now, error.to_string(), now - *first);
        });
        if waited >= DISK_PATIENCE {
            return Err(error);
        }
        Err(BatchError::unavailable(error))
    }

    /// Syncs a chunk on two storage workers. If there are none, or too few accept it, the control nodes store it.
    pub(super) async fn put_file(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        let workers = writable(&self.network.workers());
        if !workers.is_empty() {
            let nodes = rank(blake3::hash(&chunk).as_bytes(), &workers);
            let request = Request::Put(batch, self.network.group(), chunk.clone());
            // The audit finds the missed writes of workers by itself.
            match self.write(nodes, &request, |stored| stored.len() >= QUORUM, || ()).await {
                Ok(()) => return Ok(()),
                Err(failures) if failures.0.iter().any(|it| it.1.is_full()) => {
                    self.shortages.send_replace(())
                }
                Err(_) => {}
            }
        }
        self.put(batch, chunk).await
    }

    /// Returns once a quorum of the control nodes has synced the chunk.
    pub(super) async fn put(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        self.replicate(batch, Request::Put(batch, self.network.group(), chunk)).await
    }

    /// Returns once a quorum has the chunk, which a crash of all those nodes may lose.
    pub(super) async fn put_unsynced(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        self.replicate(batch, Request::PutUnsynced(batch, self.network.group(), chunk)).await
    }

    async fn replicate(&self, batch: BatchId, request: Request) -> Result<(), BatchError> {
        self.written.send_if_modified(|written| written.insert(batch));
        let (members, signals) = (self.ranked(batch), self.local.signals.clone());
        let is_quorum = |stored: &[NodeId]| self.is_quorum(&members, |node| stored.contains(node));
        if let Err(mut failures) =
            self.write(alive(&members), &request, is_quorum, move || signals.miss(batch)).await
        {
            failures.0.splice(..0, Failures::of_dead(&members).0);
            return Err(self.put_error(&members, &failures));
        }
        if alive(&members).len() < REPLICAS.min(members.len() + self.network.absent().len()) {
            self.local.signals.miss(batch);
        }
        Ok(())
    }

    /// Sends a put to the first three `nodes` that accept it, and waits for a quorum. Calls `miss` if a node misses it.
    async fn write(
        &self,
        nodes: Vec<NodeId>,
        request: &Request,
        is_quorum: impl Fn(&[NodeId]) -> bool,
        miss: impl Fn() + Send + 'static,
    ) -> Result<(), Failures> {
        let mut candidates = nodes.into_iter();
        let mut start = || candidates.next().map(|node| self.call(&node, request));
        let mut calls: FuturesUnordered<Call> = std::iter::from_fn(&mut start).take(REPLICAS).collect();
        let (mut stored, mut failures) = (Vec::new(), Failures::default());
        while !is_quorum(&stored) {
            match calls.next().await {
                Some((node, Ok(_))) => stored.push(node),
                Some((node, Err(failure))) => {
                    failures.0.push((node, failure));
                    calls.extend(start());
                }
                // The nodes that have the chunk may have turned out not to be durable.
                None => calls.push(start().ok_or_else(|| std::mem::take(&mut failures))?),
            }
        }
        if !failures.0.is_empty() {
            miss();
        }
        if let (false, Request::Put(.., chunk) | Request::PutUnsynced(.., chunk)) =
            (calls.is_empty(), request)
        {
            match self.stragglers.admit(chunk) {
                Some(permit) => self.spawn.spawn(Box::pin(async move {
                    if calls.any(|(_, reply)| std::future::ready(reply.is_err())).await {
                        miss();
                    }
                    drop(permit);
                })),
                None => miss(),
            }
        }
        Ok(())
    }

    /// Asks `nodes` for a chunk in turn. The next one is also asked if the last has stopped replying.
    async fn read(
        &self,
        nodes: Vec<NodeId>,
        batch: BatchId,
        hash: ChunkHash,
        failures: &mut Failures,
    ) -> Option<Bytes> {
        let (mut nodes, mut calls) = (nodes.into_iter(), FuturesUnordered::new());
        loop {
            let node = nodes.next();
            calls.extend(node.as_ref().map(|node| self.call(node, &Request::Get(batch, hash))));
            let mut next = timeout(HEDGE_DELAY, calls.next()).await;
            while next.is_err() && node.as_ref().is_some_and(|node| self.lane(node, true).is_progressing()) {
                next = timeout(HEDGE_DELAY, calls.next()).await;
            }
            match next {
                Ok(Some((node, Ok(Reply::Chunk(chunk)))))
                    if node == self.me || blake3::hash(&chunk) == hash =>
                {
                    return Some(chunk);
                }
                Ok(Some((node, Err(failure)))) => failures.0.push((node, failure)),
                Ok(Some((_, Ok(_)))) | Err(_) => {}
                Ok(None) => return None,
            }
        }
    }

    /// Returns a verified chunk. It is lost only if every control node and storage worker has answered that it lacks it.
    pub(super) async fn get(&self, batch: BatchId, hash: ChunkHash) -> Result<Bytes, BatchError> {
        let (members, absent, workers) = (self.ranked(batch), self.network.absent(), self.network.workers());
        let (mut nodes, mut failures) =
            (rank(&hash, &in_stage(&workers, Stage::Active)), Failures::of_dead(&members));
        let unlikely = nodes.split_off(REPLICAS.min(nodes.len()));
        nodes.extend([alive(&members), in_stage(&workers, Stage::Retiring), unlikely].concat());
        nodes.shared_sort_by_key(|node| *node != self.me);
        if let Some(chunk) = self.read(nodes, batch, hash, &mut failures).await {
            return Ok(chunk);
        }
        if failures.0.is_empty() && !(self.network.refresh().await && self.network.workers() == workers) {
            let why = "its copy of the cluster state may be stale";
            failures.0.push((self.me.clone(), Failure::Unreachable(why.to_owned())));
        }
        let why = "it is out of the cluster; start it, or run `phalanx remove NODE` if it is gone for good";
        failures.0.extend(absent.into_iter().map(|node| (node, Failure::Unreachable(why.to_owned()))));
        let (kind, problem) = match failures.0.is_empty() {
            true => (BatchErrorKind::Storage, "is lost: no node has an intact copy"),
            false => (BatchErrorKind::Unavailable, "is on no available node"),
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
}

/// Returns the names of the live members, in order.
pub(super) fn alive(members: &[Member]) -> Vec<NodeId> {
    members.iter().filter(|member| member.is_alive).map(|member| member.node.clone()).collect()
}
