//! Lists, reads and writes the chunks of any holder for a backup or restore.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::FutureExt;
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::timeout;

use super::cache_holders::storage_ids;
use super::placement::{Stage, in_stage};
use super::policy::Member;
use super::replicas::{Replicas, alive};
use super::server::{PAGE_HASHES, Reply, Request};
use super::{Files, SOURCES_MAX, WORKER_TIMEOUT, objects};
use crate::model::artifact::HASHES_MAX;
use crate::model::backend::Response;
use crate::model::backup::{BackupRequest, FileHolder};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::storage::StorageResponse;

/// How long a list waits for a node that it can do without.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of concurrent requests that check whether chunks exist.
const CHECKS_IN_FLIGHT: usize = 32;

const _: () = assert!(PAGE_HASHES >= HASHES_MAX, "a merged page would have gaps");

impl Files {
    /// Serves an authorized request.
    pub(crate) async fn serve_backup(&self, request: BackupRequest) -> Result<Response, BatchError> {
        match request {
            BackupRequest::Begin(hold) => self.begin_hold(&hold).await?,
            BackupRequest::Renew(hold) => self.renew_hold(&hold).await?,
            BackupRequest::End(id) => self.end_hold(id).await?,
            BackupRequest::List(FileHolder { id, data_set, .. }, after) => {
                return Ok(Response::Hashes(match data_set {
                    Some(set) => self.list_objects(set, id, String::new(), after).await?,
                    None => self.replicas.list_all(id, after).await?,
                }));
            }
            BackupRequest::Get(holder, hash) => {
                match self.get(holder.id, holder.data_set.as_deref(), hash).await {
                    Err(error)
                        if error.kind() == BatchErrorKind::Storage
                            && self.was_deleted(&holder, hash).await => {}
                    chunk => return chunk.map(Response::Chunk),
                }
            }
            BackupRequest::Link(id, sources, hashes) => {
                if sources.len() > SOURCES_MAX || hashes.len() > HASHES_MAX {
                    return Err(BatchError::invalid("the request has too many sources or hashes"));
                }
                return Ok(Response::Hashes(self.link(id, sources, hashes).await));
            }
            BackupRequest::Put(holder, chunk) => self.restore_chunk(&holder, chunk).await?,
            BackupRequest::Group => return Ok(Response::Storage(StorageResponse::Group(self.state.group()))),
        }
        Ok(Response::Done)
    }

    /// Stores a chunk. If the disks refuse it, an existing holder may keep the copies that it has.
    async fn restore_chunk(&self, holder: &FileHolder, chunk: Bytes) -> Result<(), BatchError> {
        let (id, set) = (holder.id, holder.data_set.as_deref());
        let put = match holder.owner {
            Some(_) => self.put_file(id, set, chunk.clone()).await,
            None => self.put(id, None, chunk.clone()).await,
        };
        match put {
            Err(error) if error.kind() == BatchErrorKind::Storage && self.holders().contains(&id) => {
                self.get(id, set, blake3::hash(&chunk).into()).await.map(drop).map_err(|_| error)
            }
            put => put,
        }
    }

    /// Returns the holders of every kind in this node's replica.
    pub(super) fn holders(&self) -> SortedSet<BatchId> {
        let mut holders = SortedSet::from_iter(storage_ids(&self.director.records).into_iter().flatten());
        if let Some(entries) = self.replicas.local.signals.entries.get() {
            holders.extend(entries.borrow().iter().map(|(id, entry)| entry.header.spec.group_id(*id)));
        }
        holders
    }

    /// Fails like [`get`](Self::get) if one of `hashes` is not stored.
    pub(crate) async fn check_stored(
        &self,
        holder: BatchId,
        data_set: Option<&str>,
        hashes: SortedSet<ChunkHash>,
    ) -> Result<(), BatchError> {
        let check = |page: Vec<ChunkHash>| async move {
            if let Some(set) = data_set {
                let (data, set) = (self.data.clone(), set.to_owned());
                let work = async move { objects::probe(data, &set, holder, page[0]).await };
                return self.detach(|spawn, task| spawn.spawn_bulk(task), WORKER_TIMEOUT, work.boxed()).await;
            }
            for hash in self.replicas.unlisted(holder, page).await {
                self.replicas.get(holder, hash).await?;
            }
            Ok(())
        };
        let pages = stream::iter(hashes).chunks(if data_set.is_some() { 1 } else { PAGE_HASHES });
        pages.map(check).buffer_unordered(CHECKS_IN_FLIGHT).boxed().try_collect().await
    }

    /// Returns those of `hashes` that are lost. Fails if an unreachable node may have one of them.
    pub(crate) async fn lost_among(
        &self,
        holder: BatchId,
        data_set: Option<&str>,
        hashes: SortedSet<ChunkHash>,
    ) -> Result<SortedSet<ChunkHash>, BatchError> {
        let mut lost = SortedSet::new();
        for page in Vec::from_iter(hashes).chunks(if data_set.is_some() { 1 } else { PAGE_HASHES }) {
            if data_set.is_none() {
                lost.extend(self.replicas.certainly_unlisted(holder, page.to_vec()).await?);
                continue;
            }
            match self.check_stored(holder, data_set, page.iter().copied().collect()).await {
                Err(error) if error.kind() == BatchErrorKind::Storage => lost.extend(page),
                checked => checked?,
            }
        }
        Ok(lost)
    }

    /// Returns whether a node has found a chunk corrupt that no other one has. The audit may not know that yet.
    pub(crate) async fn has_corrupt_last_copy(&self, holder: BatchId) -> bool {
        self.replicas.describe(holder, None).await.is_lost
    }

    async fn list_objects(
        &self,
        set: String,
        id: BatchId,
        prefix: String,
        after: Option<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, BatchError> {
        let data = self.data.clone();
        let work = async move { objects::list(data, &set, id, &prefix, after).await };
        self.detach(|spawn, task| spawn.spawn_bulk(task), WORKER_TIMEOUT, work.boxed()).await
    }

    /// Returns whether a chunk that cannot be read has left no trace, unlike a corrupt one.
    async fn was_deleted(&self, holder: &FileHolder, hash: ChunkHash) -> bool {
        let Some(set) = holder.data_set.clone() else {
            let files = self.replicas.describe(holder.id, None).await;
            return !files.is_lost && !files.is_unavailable && files.unanswered == 0;
        };
        let listed = self.list_objects(set, holder.id, blake3::Hash::from(hash).to_string(), None).await;
        listed.is_ok_and(|hashes| hashes.is_empty())
    }
}

impl Replicas {
    /// Merges the next page of all nodes' lists. Fails if the nodes that do not answer could have acknowledged a write.
    pub(super) async fn list_all(
        &self,
        holder: BatchId,
        after: Option<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, BatchError> {
        let (mut members, listed) = (self.network.members(), self.network.workers());
        let absent = self.network.absent().into_iter();
        members.extend(absent.map(|node| Member { node, is_alive: false, is_leaving: true }));
        let workers = [Stage::Active, Stage::Retiring].map(|stage| in_stage(&listed, stage)).concat();
        let mut unanswered: BTreeSet<_> =
            members.iter().map(|it| it.node.clone()).chain(workers.clone()).collect();
        let may_hide_chunks = |nodes: &BTreeSet<NodeId>| {
            let count = workers.iter().filter(|node| nodes.contains(*node)).count();
            count >= workers.len().clamp(1, 2) || self.is_quorum(&members, |node| nodes.contains(node))
        };
        let (request, mut hashes) = (Request::List(holder, after), SortedSet::new());
        let mut calls: FuturesUnordered<_> =
            alive(&members).iter().chain(&workers).map(|node| self.call(node, &request)).collect();
        loop {
            let limit = if may_hide_chunks(&unanswered) { 10 * STRAGGLER_TIMEOUT } else { STRAGGLER_TIMEOUT };
            let Ok(Some((node, reply))) = timeout(limit, calls.next()).await else { break };
            if let Ok(Reply::Hashes(page)) = reply {
                hashes.extend(page);
                unanswered.remove(&node);
            }
        }
        if may_hide_chunks(&unanswered) {
            let nodes = Vec::from_iter(unanswered.iter().map(NodeId::as_str)).join(", ");
            return Err(BatchError::unavailable(format_args!(
                "cannot list the files on {nodes}, which may have the only copies; start or repair those nodes, or \
                 remove them if they are gone for good"
            )));
        }
        if !self.network.refresh().await || self.network.workers() != listed {
            return Err(BatchError::unavailable("the list of storage workers may have changed; retry"));
        }
        Ok(hashes.into_iter().take(HASHES_MAX).collect())
    }
}
