//! A cluster's [`ResultStore`]. Three control nodes have each entry, and the cache's holder links the result's chunks.
//!
//! Entries are not repaired, because a lost one is only a miss.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, ChunkHash, ChunkStore, Content, ContentError, ItemEnd, Location,
};

use super::Files;
use super::cache_table::{CacheReply, CacheRequest};
use super::policy::{QUORUM, REPLICAS};
use super::replicas::{REQUEST_TIMEOUT, alive};
use super::server::{PAGE_HASHES, Reply, Request};
use super::transfer::{Transfer, TransferStore};
use crate::model::entry::Entry;
use crate::model::error::BatchError;
use crate::model::feature;
use crate::model::storage::CacheUsage;
use crate::reuse::{
    Refresh, ResultCache, ResultKey, ResultScope, ResultStore, StoredResult, stored_contents,
};

/// The size of the chunks that the nodes verify for one request.
const LINK_BYTES: u64 = 32 << 20;

impl Files {
    /// Makes this node keep cached results in `store`. Only the first call counts.
    pub(crate) fn set_result_store(&self, store: Arc<dyn ResultStore>) {
        self.result_store.get_or_init(|| store);
    }

    /// Returns whether the bytes of a file are in chunks, and not inline, in place or in a local run's directory.
    pub(crate) fn is_in_chunks(&self, content: &Content) -> bool {
        let is_served = self.result_store.get().is_some_and(|store| store.serves(content));
        matches!(content.location(), Location::Chunks(_)) && !is_served
    }

    pub(crate) fn result_cache(&self, batch: BatchId, entry: &Entry) -> ResultCache {
        let (holder, owner) = (entry.header.spec.group_id(batch), entry.header.owner.clone());
        let chunks = self.union([holder].into_iter().chain(entry.template).collect());
        let store = self.result_store.get().cloned().unwrap_or_else(|| Arc::new(self.clone()));
        let refresh = entry.header.spec.fields.get().ok().flatten();
        let replaces_entries = refresh.is_some() || entry.header.spec.has::<Refresh>();
        ResultCache { store, scope: ResultScope { batch, chunks, holder, owner }, refresh, replaces_entries }
    }

    /// Returns the size of the cache of one user, or of each.
    pub(crate) async fn cache_usage(&self, owner: Option<&str>) -> Vec<CacheUsage> {
        let mut users = SortedMap::<String, CacheUsage>::new();
        for holder in self.cache_holders.list(owner) {
            let (files, mut most) = (self.describe(holder.id, Vec::new()).await, 0);
            let usage = users.entry(holder.owner.clone()).or_default();
            for reply in self.ask(holder.id, usize::MAX, CacheRequest::Measure(holder.id)).await {
                if let CacheReply::Size { entries, bytes } = reply {
                    (most, usage.bytes) = (entries.max(most), usage.bytes + bytes);
                }
            }
            usage.owner = holder.owner;
            usage.entries += most;
            usage.bytes += files.bytes;
            usage.is_partial |= files.unanswered > 0;
        }
        users.into_values().collect()
    }

    /// Removes the cache of one user, or of all.
    pub(crate) async fn clear_cache(&self, owner: Option<&str>) -> Result<(), BatchError> {
        let removal = self.cache_holders.remove(|holder| owner.is_none_or(|owner| holder.owner == owner));
        removal.await.map_err(BatchError::unavailable)
    }

    /// Returns a store that tries several holders in turn.
    fn union(&self, holders: Vec<BatchId>) -> Arc<dyn ChunkStore> {
        let files = self.clone();
        Arc::new(TransferStore(move |transfer: Transfer| {
            let (files, holders) = (files.clone(), holders.clone());
            let work = async move {
                for holder in holders {
                    if let Ok(chunk) = files.transfer(holder, None, transfer.clone()).await {
                        return Ok(chunk);
                    }
                }
                Err(ContentError("the chunk is unavailable".to_owned()))
            };
            work.boxed()
        }))
    }

    /// Sends a request to the first `count` live control nodes of a holder, and returns the replies that arrive.
    async fn ask(&self, holder: BatchId, count: usize, request: CacheRequest) -> Vec<CacheReply> {
        let mut nodes = alive(&self.replicas.ranked(holder));
        nodes.truncate(count);
        let is_decided = |replies: &Vec<_>, pending: &SortedSet<_>| {
            replies.len() >= QUORUM && pending.iter().all(|node| self.replicas.was_late(node))
        };
        let replies =
            self.replicas.gather_until(&nodes, &Request::Cache(request), REQUEST_TIMEOUT, is_decided).await;
        replies
            .into_iter()
            .filter_map(|(_, it)| if let Reply::Cache(reply) = it { Some(reply) } else { None })
            .collect()
    }

    async fn cache_holder(&self, scope: &ResultScope) -> Option<BatchId> {
        // A node of 0.1.13 would delete the holder as an orphan.
        if !self.releases.is_in_use(&feature::CACHE) {
            return None;
        }
        self.cache_holders.current(&scope.owner).await
    }

    /// Links the chunks of results to `holder`. Returns for each result whether all of them are durable there.
    async fn link_results(&self, holder: BatchId, sources: Vec<BatchId>, ends: Vec<&ItemEnd>) -> Vec<bool> {
        let (store, mut lists) = (self.union(sources.clone()), Vec::new());
        for end in ends {
            lists.push(chunks_of(end, &*store).await);
        }
        let (mut seen, mut missing) = (SortedSet::new(), SortedSet::new());
        let chunks: Vec<_> =
            lists.iter().flatten().flatten().copied().filter(|it| seen.insert(it.1)).collect();
        for group in groups(chunks, LINK_BYTES, |(len, _)| *len) {
            let hashes = group.into_iter().map(|(_, hash)| hash).collect();
            missing.extend(self.link(holder, sources.clone(), hashes).await);
        }
        lists
            .into_iter()
            .map(|list| list.is_some_and(|list| list.iter().all(|it| !missing.contains(&it.1))))
            .collect()
    }
}

/// Returns the entry of the newest holder, given each node's entry after the position of its holder. If the nodes disagree,
/// one has missed a refresh, and it is unknown which.
fn newest_entry<'a>(mut entries: impl Iterator<Item = &'a (usize, Bytes)> + Clone) -> Option<(usize, Bytes)> {
    let newest = entries.clone().min()?;
    entries.all(|entry| entry.0 > newest.0 || entry == newest).then(|| newest.clone())
}

/// Splits values into groups that each fit one request.
fn groups<T>(values: Vec<T>, bytes_max: u64, size: impl Fn(&T) -> u64) -> Vec<Vec<T>> {
    let (mut groups, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for value in values {
        bytes += size(&value);
        match groups.last_mut().filter(|group| group.len() < PAGE_HASHES && bytes <= bytes_max) {
            Some(group) => group.push(value),
            None => {
                bytes = size(&value);
                groups.push(vec![value]);
            }
        }
    }
    groups
}

/// Returns the hash of each chunk of a result, after an upper bound on its size.
async fn chunks_of(end: &ItemEnd, store: &dyn ChunkStore) -> Option<Vec<(u64, ChunkHash)>> {
    let mut chunks = Vec::new();
    for content in stored_contents(end, store).await? {
        let len = content.size().min(CHUNK_BYTES as u64);
        chunks.extend(content.chunks(store).await.ok()?.into_iter().map(|hash| (len, hash)));
    }
    Some(chunks)
}

impl ResultStore for Files {
    fn read<'a>(
        &'a self,
        scope: &'a ResultScope,
        keys: Vec<ResultKey>,
    ) -> BoxFuture<'a, Vec<Option<StoredResult>>> {
        Box::pin(async move {
            let (holders, week) = (self.cache_holders.list(Some(&scope.owner)), self.cache_holders.week());
            let Some(newest) = holders.first() else { return Vec::new() };
            let request = CacheRequest::Read(holders.iter().map(|holder| holder.id).collect(), keys);
            let replies = self.ask(newest.id, usize::MAX, request).await.into_iter();
            let lists = Vec::from_iter(
                replies.filter_map(|it| if let CacheReply::Entries(list) = it { Some(list) } else { None }),
            );
            let count = lists.iter().map(Vec::len).min().unwrap_or(0);
            let merged = (0..count).map(|at| newest_entry(lists.iter().flat_map(|list| &list[at])));

            let stored = |entry: Option<(usize, Bytes)>| {
                let (position, bytes) = entry?;
                Some(StoredResult { bytes, needs_renewal: holders.get(position)?.week < week })
            };
            merged.map(stored).collect()
        })
    }

    fn write<'a>(&'a self, scope: &'a ResultScope, entries: Vec<(ResultKey, Bytes)>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            for group in groups(entries, CHUNK_BYTES as u64, |(_, entry)| entry.len() as u64) {
                let Some(holder) = self.cache_holder(scope).await else { return };
                self.ask(holder, REPLICAS, CacheRequest::Write(holder, self.replicas.network.group(), group))
                    .await;
            }
        })
    }

    fn keep<'a>(&'a self, scope: &'a ResultScope, ends: Vec<&'a ItemEnd>) -> BoxFuture<'a, Vec<bool>> {
        Box::pin(async move {
            let Some(holder) = self.cache_holder(scope).await else { return Vec::new() };
            self.link_results(holder, vec![scope.holder], ends).await
        })
    }

    fn restore<'a>(&'a self, scope: &'a ResultScope, ends: Vec<&'a ItemEnd>) -> BoxFuture<'a, Vec<bool>> {
        let sources = self.cache_holders.list(Some(&scope.owner)).iter().map(|holder| holder.id).collect();
        self.link_results(scope.holder, sources, ends).boxed()
    }
}
