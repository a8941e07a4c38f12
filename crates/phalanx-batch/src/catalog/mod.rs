//! The batches in the cluster state.
//!
//! `layout` defines the keys, and `cache` mirrors the small ones. `edits` has the writes of operators, `pages` the
//! items and results, and `expiry` deletes old batches, and `leases` those whose client is gone. `group` treats the steps
//! of a pipeline as one, `feed` passes results between them, and `templates` has the batches that schedules copy.
//! The `compactor` bounds the size of a batch: it fills the `archive`, expires the results of `queues`, and runs a `sweep`.

mod abandoned;
mod archive;
mod audit;
mod cache;
mod compactor;
mod edits;
mod expiry;
mod feed;
mod group;
mod holders;
mod layout;
mod leases;
mod losses;
mod overrides;
mod pages;
mod queues;
mod quotas;
mod references;
mod replay;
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
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Entropy, NodeId};
use phalanx_consensus::internal::{Consensus, View};
use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{BatchId, Cause};
use phalanx_node::WallClock;
use phalanx_node::internal::{ControlContext, Records};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use crate::error::{BatchError, BatchErrorKind};
use crate::feature_gate::FeatureGate;
use crate::files::Files;
use crate::model::{BatchState, ItemResult, Spec, Totals};
use crate::options::FinalCheck;
use crate::retention::Expired;
use cache::Cache;
pub(crate) use group::Group;
pub(crate) use layout::Stored;
use layout::{PROGRESS, child_key, claim_key, decode, encode};
pub use losses::ItemLoss;
use losses::LOST_ITEMS;
pub(crate) use retried::Retried;

/// The part of a batch that operators write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) spec: Spec,
    pub(crate) owner: String,
    /// The key of the MACs on grants. It never leaves the control nodes.
    pub(crate) key: [u8; 32],
    pub(crate) created_ms: u64,
    pub(crate) phase: Phase,
    pub(crate) is_open: bool,
    pub(crate) items: u64,
    /// The number of times that an operator has retried failed items. Such a retry *reopens* those items.
    pub(crate) round: u32,
    pub(crate) retried: Option<Retried>,
    pub(crate) expired: Expired,
}

/// The state of a batch that its operator has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Submitting,
    Active,
    Paused,
    Cancelled,
    /// Never runs, and belongs to a schedule.
    Template,
    /// A template that only its earlier runs still need, or an abandoned submission.
    Released,
}

/// What the upstream steps allow a step of a pipeline to do. Other batches have the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gate {
    /// Whether an `after` step has yet to succeed. No scheduler claims the batch until then.
    pub(crate) is_waiting: bool,
    pub(crate) halt: Option<Halt>,
}

/// Why a step gets nothing further from upstream until it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Halt {
    /// An upstream step has failed or was cancelled.
    Upstream,
    /// Upstream results are lost, or the step's items cannot be stored.
    Storage,
}

/// The part of a batch that its scheduler writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The round to which `totals.failed` and `totals.failures` belong.
    pub(crate) round: u32,
    pub(crate) totals: Totals,
    /// The number of pages of results. [`Catalog::record`] sets it.
    pub(crate) pages: u64,
    /// When the last page was recorded, in Unix milliseconds. [`Catalog::record`] sets it.
    pub(crate) updated_ms: u64,
}

/// A batch in this node's replica.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) header: Arc<Header>,
    pub(crate) progress: Progress,
    /// The epoch and the node of the latest claim.
    pub(crate) claim: Option<(u64, NodeId)>,
    pub(crate) gate: Gate,
    /// The number of pages of the `each` step's results that have become items.
    cursor: u64,
    /// The batch or pipeline whose items and chunks this run of a schedule shares.
    pub(crate) template: Option<BatchId>,
    /// Whether a merge has dropped accepted items. Set only once the batch has finished.
    pub(crate) has_lost_items: bool,
}

impl Entry {
    /// Derives the batch's state from its header and progress.
    pub(crate) fn state(&self) -> BatchState {
        let (header, failed) = (&self.header, self.failed());
        let Gate { is_waiting, halt } = self.gate;
        let is_complete = !header.is_open
            && !is_waiting
            && self.unfinished() == 0
            && self.progress.totals.final_check() != Some(FinalCheck::Pending);
        let is_halted = halt.is_some() && (is_waiting || self.unfinished() == 0);
        match header.phase {
            Phase::Submitting | Phase::Template | Phase::Released => BatchState::Submitting,
            _ if is_complete && failed == 0 && self.permanent_failure().is_none() => BatchState::Succeeded,
            _ if is_complete || header.spec.max_failures.is_some_and(|max| failed >= max) => {
                BatchState::Failed
            }
            Phase::Cancelled => BatchState::Cancelled,
            _ if is_halted && failed == 0 && halt == Some(Halt::Upstream) => BatchState::UpstreamFailed,
            _ if is_halted => BatchState::Failed,
            Phase::Paused => BatchState::Paused,
            Phase::Active if is_waiting => BatchState::Waiting,
            Phase::Active => BatchState::Running,
        }
    }

    /// Returns why the batch cannot succeed, even if all its items do.
    pub(crate) fn permanent_failure(&self) -> Option<(Cause, &'static str)> {
        if self.has_lost_items {
            return Some((Cause::Storage, LOST_ITEMS));
        }
        let message = "a pooled process failed its final check; correct the program, and submit a new batch";
        (self.progress.totals.final_check() == Some(FinalCheck::Failed)).then_some((Cause::Aborted, message))
    }

    /// Returns whether the batch needs a scheduler.
    pub(crate) fn is_scheduled(&self) -> bool {
        !self.gate.is_waiting && matches!(self.state(), BatchState::Running | BatchState::Paused)
    }

    pub(crate) fn is_template(&self) -> bool {
        matches!(self.header.phase, Phase::Template | Phase::Released)
    }

    /// Returns the number of failed items. A retry reopens them before the scheduler has recorded that.
    pub(crate) fn failed(&self) -> u64 {
        if self.progress.round == self.header.round {
            self.progress.totals.failed
        } else {
            self.progress.clone().reopened(&self.header).totals.failed
        }
    }

    /// Returns the number of items without a result.
    pub(crate) fn unfinished(&self) -> u64 {
        self.header.items.saturating_sub(self.progress.totals.succeeded + self.failed())
    }
}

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
    features: FeatureGate,
    clock: Arc<dyn WallClock>,
    entropy: Arc<dyn Entropy>,
    cache: Cache,
    nodes: Mutex<archive::NodeCache>,
    /// Locks by the batch's ID, so that this node's concurrent edits of a batch do not fail each other's conditions.
    edits: [Mutex<()>; 16],
    /// The numbers of successes and failures that this node has recorded.
    results: [AtomicU64; 2],
}

impl Catalog {
    /// Starts following the node's replica, and deleting expired batches.
    pub(crate) fn start(cx: &ControlContext, files: Files) -> Self {
        let catalog = Self(Arc::new(Inner {
            node: cx.node.boot.node.clone(),
            state: cx.control.state.clone(),
            records: cx.control.records.clone(),
            files,
            features: FeatureGate::new(cx),
            clock: cx.node.environment.wall_clock.clone(),
            entropy: cx.node.environment.entropy.clone(),
            cache: Cache::start(cx),
            nodes: Mutex::default(),
            edits: Default::default(),
            results: Default::default(),
        }));
        cx.spawn(catalog.clone().expire());
        cx.spawn(catalog.clone().expire_leases());
        cx.spawn(catalog.clone().evict_abandoned());
        catalog
    }

    /// Returns a watch on all batches in this node's replica, which may be stale.
    pub(crate) fn entries(&self) -> watch::Receiver<SortedMap<BatchId, Entry>> {
        self.0.cache.entries.clone()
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
