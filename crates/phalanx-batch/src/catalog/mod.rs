//! The batches in the cluster state.
//!
//! `layout` defines the keys, and `cache` mirrors the small ones. `edits` and `additions` have the writes of operators, `pages` the
//! items and results, and `expiry` deletes old batches, and `leases` those whose client is gone. `group` treats the steps
//! of a pipeline as one, `feed` passes results between them, and `templates` has the batches that schedules copy.
//! The `compactor` bounds the size of a batch: it fills the `archive`, expires the results of `queues`, and runs a `sweep`.

mod abandoned;
mod additions;
mod archive;
mod audit;
mod cache;
mod compactor;
mod delivery;
mod edits;
mod ends;
mod expiry;
mod features;
mod feed;
mod group;
mod holders;
mod layout;
mod leases;
mod losses;
mod overrides;
mod pages;
mod publication;
mod queues;
mod quotas;
mod references;
mod replay;
mod reruns;
mod retried;
mod stopped;
mod sweep;
mod templates;
#[cfg(test)]
mod tests;
mod tree_store;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_base::{Entropy, NodeId};
use phalanx_consensus::internal::{Consensus, View};
use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::WallClock;
use phalanx_node::internal::{ControlContext, Records, Releases};
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, watch};

pub use self::features::stored_batch_feature;
use crate::model::ItemResult;
use crate::model::backup::{Audit, AuditCursor};
use crate::model::entry::{Entry, Progress};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::store::{BatchIndex, Files};
pub(crate) use additions::{Added, NewItems};
use cache::Cache;
pub use ends::BatchEnd;
pub(crate) use group::Group;
pub(crate) use layout::{Delivered, Stored};
use layout::{PROGRESS, child_key, claim_key, decode, encode};
pub use losses::ItemLoss;
pub(crate) use reruns::LostResults;
pub(crate) use tree_store::TreeStore;

/// One transaction of a scheduler.
pub(crate) struct Commit {
    pub(crate) progress: Progress,
    /// The new attempts, with at most 768 KiB when encoded. They become one or more pages.
    pub(crate) results: Vec<ItemResult>,
    /// Replaces the scheduler's checkpoint, which may have any size. It covers these results and all earlier ones.
    pub(crate) checkpoint: Option<Bytes>,
}

/// Why a commit has not been confirmed.
#[derive(Debug)]
pub(crate) enum CommitError {
    /// Another scheduler has claimed the batch, or it was removed or restored. Claim it again to go on.
    Deposed,
    /// The commit may have taken effect. Repeat the same commit, which applies at most once.
    Retry(BatchError),
    /// A sweep has deleted files of the attempts with these workers and item indexes. Nothing was recorded. Claim the
    /// batch again, and run those items again.
    Swept(Vec<(NodeId, u64)>),
}

/// A scheduler's claim on a batch.
pub(crate) struct Claim {
    /// Greater than that of every earlier claim.
    pub(crate) epoch: u64,
    /// The batch, with everything that earlier schedulers recorded.
    pub(crate) entry: Entry,
    /// The last checkpoint, and the first page that it does not cover.
    pub(crate) checkpoint: Option<(Bytes, u64)>,
}

/// A handle to the batches in the cluster state. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Catalog(Arc<Inner>);

struct Inner {
    node: NodeId,
    state: Consensus,
    records: Records,
    files: Files,
    releases: Releases,
    clock: Arc<dyn WallClock>,
    entropy: Arc<dyn Entropy>,
    cache: Cache,
    nodes: Mutex<archive::NodeCache>,
    /// Locks by the batch's ID, so that this node's concurrent edits of a batch do not fail each other's conditions.
    edits: [Mutex<()>; 16],
    /// The remaining chunks of each holder's results that were not recorded, until its sweeper takes them.
    remains: watch::Sender<SortedMap<BatchId, SortedSet<ChunkHash>>>,
    /// The numbers of successes and failures that this node has recorded.
    results: [AtomicU64; 2],
}

impl BatchIndex for Catalog {
    fn entries(&self) -> watch::Receiver<SortedMap<BatchId, Entry>> {
        Catalog::entries(self)
    }

    fn confirm_complete(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.catch_up().await.is_ok() && self.is_known() && !self.is_disputed() })
    }

    fn check_references(
        &self,
        holder: BatchId,
        cursor: AuditCursor,
    ) -> BoxFuture<'_, Result<Audit, BatchError>> {
        Box::pin(self.audit_briefly(holder, cursor))
    }

    fn has_group(&self, holder: BatchId) -> bool {
        self.group(holder).is_ok()
    }

    fn has_expired_files(&self, holder: BatchId) -> bool {
        self.group(holder).is_ok_and(|group| group.has_sweeps() && !group.has_hidden_references())
    }

    fn unexpired_chunks(&self, holder: BatchId) -> BoxFuture<'_, Option<SortedSet<ChunkHash>>> {
        Box::pin(async move {
            if !self.has_expired_files(holder) || !self.confirm_complete().await {
                return None;
            }
            self.live_chunks(&self.group(holder).ok().filter(|group| !group.lacks_steps())?).await.ok()
        })
    }
}

impl Catalog {
    /// Starts following the node's replica, and deleting expired batches.
    pub(crate) fn start(cx: &ControlContext, files: Files) -> Self {
        let catalog = Self(Arc::new(Inner {
            node: cx.node.boot.node.clone(),
            state: cx.control.state.clone(),
            records: cx.control.records.clone(),
            files,
            releases: cx.control.releases.clone(),
            clock: cx.node.environment.wall_clock.clone(),
            entropy: cx.node.environment.entropy.clone(),
            cache: Cache::start(cx),
            nodes: Mutex::default(),
            edits: Default::default(),
            remains: watch::Sender::default(),
            results: Default::default(),
        }));
        cx.spawn(catalog.clone().emit_ends(cx.events.clone()));
        cx.spawn(catalog.clone().record_features());
        cx.spawn(catalog.clone().expire());
        cx.spawn(catalog.clone().expire_leases());
        cx.spawn(catalog.clone().evict_abandoned());
        catalog
    }

    /// Returns a watch on all batches in this node's replica, which may be stale.
    pub(crate) fn entries(&self) -> watch::Receiver<SortedMap<BatchId, Entry>> {
        self.0.cache.entries.clone()
    }

    /// Returns a watch that is notified when a batch or another step of its pipeline changes. Unlike with
    /// [`entries`](Self::entries), a change does not wake the thousands of requests that may wait for other batches.
    pub(crate) fn changes_of(&self, id: BatchId, entry: &Entry) -> watch::Receiver<()> {
        self.0.cache.signal(id, entry)
    }

    /// Returns whether this node has caught up since it started, so that a missing entry means a removed batch.
    pub(crate) fn is_known(&self) -> bool {
        self.0.cache.contents.borrow().is_known
    }

    /// Returns whether a live node has another history, which may have batches that this one lacks.
    pub(crate) fn is_disputed(&self) -> bool {
        let status = self.0.state.local_status();
        !status.forked.is_empty() || !status.rivals.is_empty()
    }

    /// Waits until [`entries`](Self::entries) has everything that was committed before this call.
    pub(crate) async fn catch_up(&self) -> Result<(), BatchError> {
        self.0.state.catch_up().await?;
        Ok(self.0.cache.update().await?)
    }

    /// Waits until [`entries`](Self::entries) has everything that the local replica had before this call.
    pub(crate) async fn update(&self) -> Result<(), BatchError> {
        Ok(self.0.cache.update().await?)
    }

    /// Like [`catch_up`](Self::catch_up), but does not wait for a quorum that is known to be gone. Returns false if the
    /// entries may be stale. Fails on a blocked node, where even a success may yet be discarded.
    pub(crate) async fn refresh(&self) -> Result<bool, BatchError> {
        let is_fresh = self.0.records.refresh().await;
        if let Some(obstacle) = self.0.state.local_status().obstacle {
            return Err(BatchError::unavailable(obstacle));
        }
        self.0.cache.update().await?;
        Ok(is_fresh)
    }

    /// Returns a batch from the local copy.
    pub(crate) fn get(&self, id: BatchId) -> Result<Arc<Stored>, BatchError> {
        let contents = self.0.cache.contents.borrow();
        let missing = || {
            let message = format!(
                "batch {id} does not exist: it was removed, has expired, or was replaced during its submission"
            );
            BatchError::new(BatchErrorKind::NotFound, message)
        };
        let found = contents.batches.get(&id).cloned();
        found.ok_or_else(|| contents.unreadable.get(&id).cloned().unwrap_or_else(missing))
    }

    /// Returns the batches in the local copy that `select` accepts, without templates. They are sorted by name, and then
    /// from the newest.
    pub(crate) fn select(&self, select: impl Fn(&Entry) -> bool) -> Vec<(BatchId, Arc<Stored>)> {
        let contents = self.0.cache.contents.borrow();
        let selected = contents.batches.iter().filter(|(_, it)| !it.entry.is_template() && select(&it.entry));
        let mut selected: Vec<_> = selected.map(|(id, stored)| (*id, stored.clone())).collect();
        drop(contents);
        selected.shared_sort_by(|(_, a), (_, b)| {
            a.root.spec.name.cmp(&b.root.spec.name).then(b.root.created_ms.cmp(&a.root.created_ms))
        });
        selected
    }

    /// Returns the numbers of successes and failures that this node has recorded since it started.
    pub(crate) fn result_counts(&self) -> [u64; 2] {
        self.0.results.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// Makes this node the batch's scheduler, and fences all earlier ones.
    pub(crate) async fn claim(&self, id: BatchId) -> Result<Claim, BatchError> {
        let found = self.0.state.local_entry(layout::root_key(id)).await?;
        self.0.cache.update().await?;
        self.get(id)?;
        // Without the condition, the claim of a batch that has just been removed would stay for ever.
        let claim = Transaction::new()
            .if_revision(layout::root_key(id), found.map_or(0, |root| root.revision))
            .put(claim_key(id), encode(&self.0.node));
        let epoch = self.0.state.commit(claim).await?;
        self.0.cache.update().await?;
        let is_claimed = |stored: &Stored| stored.entry.claim.as_ref().is_some_and(|claim| claim.0 == epoch);
        let lost = || BatchError::unavailable("the claim on the batch was lost before it could be used");
        if !is_claimed(&*self.get(id)?) {
            return Err(lost());
        }
        // Only a later scheduler can change the checkpoint from here on, and the second check detects its claim.
        let checkpoint = self.checkpoint(id).await?;
        self.0.cache.update().await?;
        let stored = Some(self.get(id)?).filter(|stored| is_claimed(stored)).ok_or_else(lost)?;
        Ok(Claim { epoch, entry: stored.entry.clone(), checkpoint })
    }

    /// Records results if `epoch` is the latest claim. `commit.progress.pages` is the number of pages before this
    /// commit. Returns the number after it.
    pub(crate) async fn record(&self, id: BatchId, epoch: u64, commit: &Commit) -> Result<u64, CommitError> {
        let retry = |error: StateError| CommitError::Retry(error.into());
        self.0.cache.update().await.map_err(retry)?;
        let stored = self.get(id).map_err(|_| CommitError::Deposed)?;
        let (pages, before) = (stored.entry.progress.pages, commit.progress.pages);
        let mut transaction = Transaction::new();
        if !phalanx_base::planted!("result-without-epoch") {
            if stored.entry.claim.as_ref().is_none_or(|claim| claim.0 != epoch) {
                return Err(CommitError::Deposed);
            }
            // Only this scheduler has written since its claim, so additional pages are an earlier try of this commit.
            if pages > before {
                return Ok(self.count(commit, pages));
            }
            if pages < before {
                self.catch_up().await.map_err(CommitError::Retry)?;
                return Err(match self.get(id) {
                    Ok(stored) if stored.entry.progress.pages >= before => {
                        CommitError::Retry(BatchError::unavailable("this node's replica was behind"))
                    }
                    _ => CommitError::Deposed,
                });
            }
            transaction = transaction.if_revision(claim_key(id), epoch);
        }

        let swept =
            Box::pin(self.keep_results(id, &stored, &commit.results)).await.map_err(CommitError::Retry)?;
        if !swept.is_empty() {
            return Err(CommitError::Swept(swept.iter().map(|it| (it.worker.clone(), it.index)).collect()));
        }

        let transaction = transaction.if_revision(child_key(id, PROGRESS), stored.progress_revision);
        let (transaction, pages) =
            self.write_results(id, &stored, commit, transaction).await.map_err(CommitError::Retry)?;
        match self.0.state.commit(transaction).await {
            Ok(_) => Ok(self.count(commit, pages)),
            Err(StateError::ConditionFailed { key, .. }) if key == claim_key(id) => Err(CommitError::Deposed),
            Err(error) => Err(retry(error)),
        }
    }

    /// Counts the results of a confirmed commit, and returns `pages`.
    fn count(&self, commit: &Commit, pages: u64) -> u64 {
        for result in commit.results.iter().filter(|result| result.is_final) {
            self.0.results[usize::from(result.end.failure.is_some())].fetch_add(1, Ordering::Relaxed);
        }
        pages
    }

    async fn view<T: Default + Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, BatchError> {
        Ok(self.0.state.local_view(read).await?.unwrap_or_default())
    }

    /// Returns the decoded value of a key in the local replica.
    async fn value<T: DeserializeOwned>(&self, key: String) -> Result<Option<T>, BatchError> {
        self.0.state.local_entry(key).await?.map(|entry| decode(&entry.value)).transpose()
    }
}
