//! The requests for one node's chunks, and their handler. Only control nodes send them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use phalanx_base::fields::{Codec, recode};
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, ChunkHash};
use phalanx_jobs::{CallError, JobHandler, Nothing, Reason, RequestContext};
use phalanx_node::internal::{NodeContext, StopPhase, builtin_class};
use serde::{Deserialize, Serialize};

use super::cache_table::{CacheReply, CacheRequest};
use super::disk::{Concern, Disk, DiskHandle, Failure, Inventory, MayUpgrade, Signals};
use super::holder::{Record, Usage};
use super::placement::Listed;
use super::policy::Member;
use super::transfer::{Direction, encode};

/// The messages of chunk servers, for fuzzing.
pub(super) const CODECS: &[Codec] = &[recode::<Request>, recode::<Response>];

/// The number of hashes that repair compares at once.
pub(super) const PAGE_HASHES: usize = 1 << 10;

/// The limit on the corrupt chunks in a description.
const CORRUPT_MAX: usize = 64;

builtin_class! {
    /// The class through which control nodes store and read chunks on each other, and on storage workers.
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
    /// Reports that some node lacks chunks of the batch. Returns `Done`.
    Repair(BatchId),
    /// Returns `Done` if the node has space.
    Probe,
    /// Like `Put`, but does not wait for a sync.
    PutUnsynced(BatchId, Option<u64>, Bytes),
    /// Stores chunks, each with whether it needs a sync. Returns `Each`. Version 0.1.13 refuses this and the rest.
    Puts(Vec<(BatchId, Option<u64>, Bytes, bool)>),
    /// Returns `Each` of the first of these chunks, as many as fit a reply.
    Gets(Vec<(BatchId, ChunkHash)>),
    /// Links the chunks that one of the sources has to the holder, and syncs. Returns the `Missing` ones.
    Link {
        holder: BatchId,
        group: Option<u64>,
        sources: Vec<BatchId>,
        hashes: Vec<ChunkHash>,
    },
    /// Returns a `Description`.
    Describe(BatchId),
    /// Returns up to [`PAGE_HASHES`] `Hashes` that follow this one.
    List(BatchId, Option<ChunkHash>),
    /// Returns the `Inventory`.
    Inventory,
    /// Returns `Done`, like the rest.
    SetRecord(BatchId, Record),
    Remove(BTreeSet<BatchId>),
    /// Makes a storage worker refuse or accept writes, also after a restart.
    Seal(bool),
    /// Deletes all holders of a sealed worker.
    Clear,
    /// Reads these chunks, and returns the `Hashes` of the intact ones.
    Verify(BatchId, Vec<ChunkHash>),
    /// Starts the [watch](super::release) with this token. Returns `Done`.
    Watch(BatchId, u64),
    /// Deletes those of the chunks that were not written during the watch. Returns `Done`.
    Release(BatchId, u64, Vec<ChunkHash>),
    /// Shrinks the pack, and ends the watch. Returns `Compacted`, with false if a step remains.
    Compact(BatchId, u64),
    Cache(CacheRequest),
    /// Like `Compare`, but the current watch also spares the chunks.
    Keep(BatchId, Vec<ChunkHash>),
    /// Returns the `Sizes` of these holders. A damaged one has none.
    Measure(Vec<BatchId>),
    /// Returns `Done` unless space is getting scarce. Version 0.1.14 refuses this.
    ProbeAmple,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Reply {
    Done,
    Chunk(Bytes),
    Missing(Vec<ChunkHash>),
    Each(Vec<Result<Option<Bytes>, Failure>>),
    Description { usage: Usage, corrupt: Vec<ChunkHash>, is_short: bool },
    Hashes(Vec<ChunkHash>),
    Inventory(Inventory),
    Compacted(bool),
    Cache(CacheReply),
    Sizes(Vec<Usage>),
}

/// A reply, and whether the node's chunks survive its restart.
pub(super) type Response = (Result<Reply, Failure>, bool);

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum NoReply {
    #[error("it is too old for the request, or lacks `store-files`")]
    Unsupported,
    #[error("{0}")]
    Failed(String),
}

impl NoReply {
    pub(super) fn silent() -> Self {
        Self::Failed("it does not respond".to_owned())
    }
}

impl From<CallError<Nothing>> for NoReply {
    fn from(error: CallError<Nothing>) -> Self {
        match error.reason() {
            Some(Reason::NotSupported | Reason::NoSuchClass) => Self::Unsupported,
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<NoReply> for Failure {
    fn from(why: NoReply) -> Self {
        Self::Unreachable(why.to_string())
    }
}

/// The other nodes that store chunks.
pub(super) trait Network: Send + Sync {
    /// Returns the control nodes, including this one.
    fn members(&self) -> Vec<Member>;
    /// Returns the control nodes that have left or were evicted, but were not removed. They may return with chunks.
    fn absent(&self) -> Vec<NodeId>;
    /// Returns the number of voters of the cluster state, including those that are down.
    fn voters(&self) -> usize;
    /// Returns the Raft group of this node's replica of the cluster state.
    fn group(&self) -> Option<u64>;
    /// Returns the storage workers in this node's replica of the cluster state.
    fn workers(&self) -> Vec<Listed>;
    /// Returns whether [`workers`](Self::workers) now reflects everything that was committed before this call.
    fn refresh(&self) -> BoxFuture<'_, bool>;
    /// Sends a request of [`ChunksClass`]. The caller limits the time.
    fn call(&self, node: &NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, NoReply>>;
    /// Like [`call`](Self::call), for a request or reply that carries chunks.
    fn transfer(
        &self,
        node: &NodeId,
        _: Direction,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, NoReply>> {
        self.call(node, request)
    }
}

pub(super) fn send(
    network: &dyn Network,
    node: &NodeId,
    request: &Request,
) -> BoxFuture<'static, Result<Response, NoReply>> {
    let decode = |reply: Result<Bytes, NoReply>| {
        postcard::from_bytes(&reply?).map_err(|_| NoReply::Failed("its reply is malformed".to_owned()))
    };
    let reply = match request {
        Request::Put(..) | Request::PutUnsynced(..) | Request::Puts(_) => {
            network.transfer(node, Direction::Put, encode(request))
        }
        Request::Get(..) | Request::Gets(_) => network.transfer(node, Direction::Get, encode(request)),
        _ => network.call(node, encode(request)),
    };
    reply.map(decode).boxed()
}

/// The handler of requests for this node's own chunks.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) disk: DiskHandle,
    pub(super) signals: Signals,
    pub(super) is_durable: bool,
}

impl Server {
    pub(super) fn start(cx: &mut NodeContext, bytes_max: Option<u64>, may_upgrade: MayUpgrade) -> Self {
        let (store, spawn): (_, Arc<dyn Spawn>) = (cx.environment.store.clone(), cx.spawn.clone());
        let (signals, is_durable) = (Signals::default(), store.is_durable());
        // Writers count a storage worker's copies as durable.
        let bytes_max = bytes_max.map(|bytes| if is_durable { bytes } else { 0 });
        let disk = DiskHandle::start(Disk::new(store, signals.clone(), bytes_max, may_upgrade), &spawn);
        let server = Self { disk, signals, is_durable };
        cx.class::<ChunksClass>(server.clone());
        server
    }

    pub(super) async fn stop(&self, phase: StopPhase) {
        if phase == StopPhase::Close {
            let close = |disk: &mut Disk| {
                disk.close(0);
                Ok(())
            };
            drop(self.disk.run(close).await);
        }
    }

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
            Request::Keep(batch, hashes) => self.disk.run(move |disk| disk.keep(batch, hashes)).await,
            Request::Compare(batch, hashes) => {
                self.disk.run(move |disk| disk.missing(batch, hashes).map(Reply::Missing)).await
            }
            Request::Repair(batch) => {
                self.signals.received.send_if_modified(|received| received.insert((batch, Concern::Copies)));
                Ok(Reply::Done)
            }
            Request::Probe => self.disk.run(|disk| disk.check_space(0).map(|()| Reply::Done)).await,
            Request::ProbeAmple => self.disk.run(probe_ample).await,
            Request::Puts(puts) => {
                let put = |(batch, group, chunk, needs_sync)| self.disk.put(batch, group, chunk, needs_sync);
                let results = join_all(puts.into_iter().map(put)).await;
                Ok(Reply::Each(results.into_iter().map(|it| it.map(|()| None)).collect()))
            }
            Request::Gets(gets) => self.disk.run(|disk| Ok(read_some(disk, gets))).await,
            Request::Link { holder, group, sources, hashes } => {
                self.disk
                    .run(move |disk| disk.link((holder, group), &sources, hashes).map(Reply::Missing))
                    .await
            }
            Request::Describe(batch) => self.disk.run(move |disk| describe(disk, batch)).await,
            Request::List(batch, after) => {
                self.disk.run(move |disk| disk.list(batch, after, PAGE_HASHES).map(Reply::Hashes)).await
            }
            Request::Inventory => self.disk.run(|disk| disk.inventory().map(Reply::Inventory)).await,
            Request::SetRecord(batch, record) => {
                self.disk.run(move |disk| disk.set_record(batch, record).map(|()| Reply::Done)).await
            }
            Request::Remove(batches) => self.remove(Arc::new(batches)).await,
            Request::Seal(is_sealed) => {
                self.disk.run(move |disk| disk.seal(is_sealed).map(|()| Reply::Done)).await
            }
            Request::Verify(batch, hashes) => {
                self.disk
                    .run(move |disk| Ok(Reply::Hashes(Vec::from_iter(disk.intact(batch, &hashes)?))))
                    .await
            }
            Request::Watch(batch, token) => {
                self.disk.run(move |disk| disk.watch(batch, token).map(|()| Reply::Done)).await
            }
            Request::Release(batch, token, hashes) => {
                self.disk.release(batch, token, hashes).await.map(|()| Reply::Done)
            }
            Request::Compact(batch, token) => {
                self.disk.run(move |disk| disk.compact(batch, token).map(Reply::Compacted)).await
            }
            Request::Cache(it) => self.disk.run(|disk| disk.serve_cache(it).map(Reply::Cache)).await,
            Request::Measure(holders) => self.disk.run(move |disk| Ok(measure(disk, &holders))).await,
            Request::Clear => self.disk.run(clear).await,
        };
        (reply, self.is_durable)
    }

    async fn remove(&self, batches: Arc<BTreeSet<BatchId>>) -> Result<Reply, Failure> {
        let mut result = Ok(());
        for batch in batches.iter() {
            result = self.disk.remove(*batch, &batches).await.and(result);
        }
        result.map(|()| Reply::Done)
    }
}

fn read_some(disk: &mut Disk, gets: Vec<(BatchId, ChunkHash)>) -> Reply {
    let mut bytes = 0;
    let read = |(batch, hash)| {
        let chunk = (bytes < CHUNK_BYTES).then(|| disk.get(batch, hash).map_err(Failure::Disk))?;
        bytes += chunk.iter().flatten().map(Bytes::len).sum::<usize>();
        Some(chunk)
    };
    Reply::Each(gets.into_iter().map_while(read).collect())
}

fn describe(disk: &mut Disk, batch: BatchId) -> Result<Reply, String> {
    let corrupt = disk.unless_ruined(batch, |it| it.corrupt(CORRUPT_MAX))?;
    let is_short = disk.signals.short.borrow().contains(&batch);
    disk.restore_links()?;
    Ok(Reply::Description { usage: disk.usage(batch)?, corrupt, is_short })
}

fn measure(disk: &mut Disk, holders: &[BatchId]) -> Reply {
    Reply::Sizes(holders.iter().map(|holder| disk.usage(*holder).unwrap_or_default()).collect())
}

fn probe_ample(disk: &mut Disk) -> Result<Reply, String> {
    // A disk with a little free space may still refuse every chunk.
    if disk.scarce_space(disk.refused_bytes)?.is_some() {
        Err("its space is scarce".to_owned())
    } else {
        Ok(Reply::Done)
    }
}

fn clear(disk: &mut Disk) -> Result<Reply, String> {
    if !disk.is_sealed()? {
        return Err("it is not retiring".to_owned());
    }
    disk.links = Default::default();
    Vec::from_iter(disk.batches()?.keys().copied()).into_iter().try_for_each(|batch| disk.delete(batch))?;
    Ok(Reply::Done)
}

impl JobHandler<ChunksClass> for Server {
    async fn request(&self, cx: RequestContext, request: Bytes) -> Result<Bytes, Nothing> {
        match postcard::from_bytes(&request) {
            Ok(request) => Ok(encode(&self.respond(request).await)),
            Err(_) => cx.refuse().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("chunks": Request, Reply);
    }
}
