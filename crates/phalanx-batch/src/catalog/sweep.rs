//! Deletes the files of expired results and of temporary steps, by mark and sweep.
//!
//! A sweep has the nodes watch the holder's writes. It then lists the references, and the nodes delete the other chunks
//! unless they were written meanwhile. It waits for no item, because that item may be waiting for the space.
//!
//! A client or a worker may have sent its files before the watch, and equal chunks are stored once. An addition of items
//! and a commit of results therefore check their chunks, which counts as a write. A new watch changes the revisions on
//! which both are conditional, so that an uncommitted one checks again. If chunks are gone, the addition fails, or the
//! item runs again.
//!
//! Nothing is stored about a sweep. The chunks that it misses, because it is interrupted or their node is down, become
//! *orphans*. The audit requests a *search* for them whenever a node has started, and a scheduler does if incomplete outputs
//! have filled the disks. An orphan may also belong to an upload, so it stays for a while, unless a search has found it and
//! space gets scarce.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{NodeId, planted};
use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::{Instant, timeout};

use super::archive::Series;
use super::layout::{Archive, PROGRESS, child_key};
use super::references::References;
use super::{Catalog, Group, Stored};
use crate::engine::Ranges;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::{BatchState, ItemResult, Items, feature};
use crate::reuse::DryRun;
use crate::store::Verdict;

/// The bounds of a sweep's wait for the clients that have sent files, and have not added their items yet.
const GRACE_MIN: Duration = Duration::from_secs(5);
const GRACE_MAX: Duration = Duration::from_secs(6 * 3_600);

/// How long a chunk is kept if no reference to it has been seen. It may belong to a slow upload.
const ORPHAN_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// The same while no further orphan appears, which shows that nothing is being uploaded.
const IDLE_ORPHAN_LIFETIME: Duration = Duration::from_secs(3_600);

/// The interval at which the nodes' space is checked while a search has left orphans.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// How long a swept result waits for the watch of its remaining chunks. The sweeper may be on another node.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

impl Group {
    /// Returns whether a sweep may delete files: a queue's retention has begun to count, or a step was released.
    pub(super) fn has_sweeps(&self) -> bool {
        self.members.iter().any(|(id, it)| it.archive.clock_ms > 0 || self.is_released(*id))
    }

    /// Returns whether items may refer to chunks from within their payloads, as Python calls do to shared values.
    pub(super) fn has_hidden_references(&self) -> bool {
        self.first().header.spec.lease.is_some()
    }

    /// Returns whether a step is temporary, and all steps that read it have succeeded.
    pub(crate) fn is_released(&self, id: BatchId) -> bool {
        let members = || self.members.iter().map(|(member, it)| (*member, &it.root.spec, it.entry.state()));
        let mut readers = members()
            .filter(|(_, spec, _)| {
                spec.step.iter().any(|step| step.upstream().any(|name| step.id_of(name) == id))
            })
            .peekable();
        members().any(|(member, spec, _)| member == id && spec.is_temporary() && spec.data_set.is_none())
            && !self.lacks_steps()
            && readers.peek().is_some()
            && readers.all(|(.., state)| state == BatchState::Succeeded)
    }

    /// Returns whether the items of a step are the files of a released one.
    pub(crate) fn has_released_input(&self, stored: &Stored) -> bool {
        let spec = &stored.root.spec;
        let Some(step) = &spec.step else { return false };
        step.each.iter().chain(&spec.joined_steps()).any(|name| self.is_released(step.id_of(name)))
    }
}

impl Stored {
    /// Returns whether a client may add items whose files it has sent to the nodes before.
    fn accepts_sent_files(&self) -> bool {
        let spec = &self.root.spec;
        self.entry.check_accepts_items().is_ok()
            && !spec.is_fed()
            && spec.data_set.is_none()
            && spec.lease.is_none()
    }
}

/// The sweeps of one holder.
#[derive(Default)]
pub(super) struct Sweeper {
    /// The chunks that have lost a reference, until they turn out to have another, or no node lists them.
    garbage: SortedSet<ChunkHash>,
    /// The temporary steps whose files are in the garbage.
    steps: BTreeSet<BatchId>,
    /// When each of the other unreferenced chunks was first seen.
    orphans: SortedMap<ChunkHash, Instant>,
    /// The orphans that the last search has found. Later ones belong to uploads, which may be waiting for space.
    suspects: SortedSet<ChunkHash>,
    probed_at: Option<Instant>,
    /// When a sweep is due even without garbage.
    search_at: Option<Instant>,
    watch: Option<Watch>,
}

struct Watch {
    token: u64,
    nodes: Vec<NodeId>,
    due: Instant,
    is_search: bool,
    /// The chunks that are left of swept results. Unlike garbage, they are deleted only by this sweep, because the
    /// items' next runs may store them again.
    remains: SortedSet<ChunkHash>,
}

/// The chunks of some items or of one result, and whether all of them could be listed.
type Listing = (SortedSet<ChunkHash>, Result<(), BatchError>);

impl Sweeper {
    pub(super) fn has_work(&self) -> bool {
        self.watch.is_some() || self.search_at.is_some() || !self.garbage.is_empty()
    }

    /// Notes the chunks of pages that are about to lose their files.
    pub(super) async fn discard(
        &mut self,
        catalog: &Catalog,
        id: BatchId,
        series: Series,
        positions: Range<u64>,
    ) -> Result<(), BatchError> {
        let stored = &*catalog.get(id)?;
        if stored.root.spec.data_set.is_some() {
            return Ok(());
        }
        let mut references = References::new(catalog, id, stored, &mut self.garbage).skipping_losses();
        match references.add_pages(series, positions, true, &Ranges::default()).await {
            Err(error) if error.kind() == BatchErrorKind::Unavailable => Err(error),
            // An interrupted predecessor may have deleted a part.
            _ => Ok(()),
        }
    }

    /// Starts or finishes a sweep, if that is due.
    pub(super) async fn advance(
        &mut self,
        catalog: &Catalog,
        group: &Group,
        now: Instant,
    ) -> Result<(), BatchError> {
        for (id, stored) in &group.members {
            if stored.archive.is_swept || !group.is_released(*id) {
                continue;
            } else if !self.steps.contains(id) {
                self.discard(
                    catalog,
                    *id,
                    Series::Results,
                    stored.archive.floors[0]..stored.entry.progress.pages,
                )
                .await?;
                self.steps.insert(*id);
            } else if self.garbage.is_empty() {
                let archive = Archive { is_swept: true, ..stored.archive.clone() };
                catalog.save_archive(Transaction::new(), *id, stored, &archive).await?;
            }
        }

        if catalog.0.files.sweep_requests().send_if_modified(|requests| requests.remove(&group.id)) {
            self.search_at = Some(now);
        }

        // A scheduler of an earlier version records results without checking their chunks.
        if catalog.0.releases.check(&feature::CHECKED_RESULTS).is_err() {
            self.watch = None;
            return Ok(());
        }
        if planted!("sweep-waits-for-items") && group.members.iter().any(|(_, it)| it.entry.unfinished() > 0)
        {
            return Ok(());
        }

        let remains = catalog.0.remains.borrow().get(&group.id).cloned();
        if let Some(remains) = remains {
            return self.watch_remains(catalog, group, remains, now).await;
        }
        if let Some(watch) = self.watch.take_if(|watch| watch.due <= now) {
            return self.sweep(catalog, group.id, &watch, now).await;
        }

        if !self.suspects.is_empty() && self.probed_at.is_none_or(|at| now >= at + PROBE_INTERVAL) {
            self.probed_at = Some(now);
            if catalog.0.files.is_space_scarce().await {
                self.garbage.extend(std::mem::take(&mut self.suspects));
            }
        }

        let is_search = self.search_at.is_some_and(|at| at <= now);
        if self.watch.is_none() && (is_search || !self.garbage.is_empty()) {
            self.watch = Some(catalog.begin_watch(group, now, is_search).await?);
            self.search_at = None;
        }
        Ok(())
    }

    /// Begins a watch for the remains of swept results, and then lets their items run again. The sweep spares the chunks
    /// that those runs store, which it could not do for a run that has started before the watch.
    async fn watch_remains(
        &mut self,
        catalog: &Catalog,
        group: &Group,
        remains: SortedSet<ChunkHash>,
        now: Instant,
    ) -> Result<(), BatchError> {
        self.garbage.retain(|hash| !remains.contains(hash));
        self.suspects.retain(|hash| !remains.contains(hash));

        // A holder has only one watch. A new one would not know what was written during the current one.
        if let Some(watch) = self.watch.take() {
            self.sweep(catalog, group.id, &watch, now).await?;
        }

        self.watch = Some(Watch { remains, ..catalog.begin_watch(group, now, false).await? });
        catalog.0.remains.send_modify(|remains| drop(remains.remove(&group.id)));
        Ok(())
    }

    async fn sweep(
        &mut self,
        catalog: &Catalog,
        holder: BatchId,
        watch: &Watch,
        now: Instant,
    ) -> Result<(), BatchError> {
        catalog.catch_up().await?;
        let group = catalog.group(holder)?;
        let files = &catalog.0.files;

        // A backup that starts after this check has no reference that `group` has dropped.
        if group.lacks_steps() || catalog.is_disputed() || files.is_held(holder).await {
            return Ok(());
        }

        let live = catalog.live_chunks(&group).await?;
        let (mut garbage, mut orphans) = (SortedSet::new(), SortedMap::new());
        for node in &watch.nodes {
            let judge = |hash: &ChunkHash| {
                if live.contains(hash) {
                    Verdict::Keep
                } else if watch.remains.contains(hash) {
                    Verdict::Delete
                } else if self.garbage.contains(hash) {
                    garbage.insert(*hash);
                    Verdict::Delete
                } else if group.has_hidden_references() {
                    Verdict::Keep
                } else {
                    let since = *orphans.entry(*hash).or_insert(*self.orphans.get(hash).unwrap_or(&now));
                    if now >= since + ORPHAN_LIFETIME {
                        Verdict::Delete
                    } else {
                        Verdict::DeleteIfBelowQuorum
                    }
                }
            };
            if !files.release(node, holder, watch.token, judge).await {
                garbage.extend(self.garbage.difference(&live));
            }
        }

        if orphans.values().all(|since| now >= *since + IDLE_ORPHAN_LIFETIME) {
            garbage.extend(std::mem::take(&mut orphans).into_keys());
        } else {
            self.search_at.get_or_insert(now + IDLE_ORPHAN_LIFETIME);
        }

        let is_suspect = |hash: &&ChunkHash| watch.is_search || self.suspects.contains(*hash);
        self.suspects = orphans.keys().filter(is_suspect).copied().collect();
        self.garbage = garbage;
        self.orphans = orphans;
        Ok(())
    }
}

impl Catalog {
    /// Returns the chunks of a batch or pipeline that have neither expired nor been released.
    pub(super) async fn live_chunks(&self, group: &Group) -> Result<SortedSet<ChunkHash>, BatchError> {
        let mut chunks = SortedSet::new();
        for (id, stored) in &group.members {
            References::new(self, *id, stored, &mut chunks).skipping_losses().add_live(group).await?;
        }
        Ok(chunks)
    }

    /// Returns the retention of a batch whose results expire while it runs.
    pub(crate) fn queue_retention(&self, id: BatchId) -> Option<Duration> {
        let spec = &self.get(id).ok()?.entry.header.spec;
        let group = self.group(spec.group_id(id)).ok()?;
        if !group.is_queue() || group.has_hidden_references() || spec.data_set.is_some() {
            return None;
        }
        spec.retention()
    }

    /// Has a queue's orphans deleted if space is scarce.
    pub(crate) async fn request_search(&self, id: BatchId) -> Result<(), BatchError> {
        // Commits check their files only once the clock of the retention runs, which normally starts with a result.
        let stored = self.get(id)?;
        if stored.archive.clock_ms == 0 {
            self.tick(id, 0, Duration::from_millis(1)).await?;
        }

        let holder = stored.root.spec.group_id(id);
        if self.group(holder)?.has_sweeps() {
            self.0.files.request_search(holder);
        }
        Ok(())
    }

    async fn begin_watch(&self, group: &Group, now: Instant, is_search: bool) -> Result<Watch, BatchError> {
        let token = self.0.entropy.bits64();
        let nodes = self.0.files.watch_writes(group.id, token).await;

        self.catch_up().await?;
        for (id, stored) in &self.group(group.id)?.members {
            if stored.accepts_sent_files() {
                self.fence_additions(*id).await?;
            }
            if !stored.entry.state().is_finished() {
                self.fence_results(*id).await?;
            }
        }

        let grace =
            if group.is_queue() { group.retention().map_or(GRACE_MAX, |it| it / 2) } else { GRACE_MIN };
        Ok(Watch { token, nodes, due: now + grace.min(GRACE_MAX), is_search, remains: SortedSet::new() })
    }

    async fn fence_additions(&self, id: BatchId) -> Result<(), BatchError> {
        let prepare = || async {
            let stored = self.get(id)?;
            Ok((Some(self.write_settings(Transaction::new(), id, &stored, stored.settings)), ()))
        };
        self.edit(id, prepare).await
    }

    /// Gives a batch's progress a new revision. The caller has caught up since the watch began.
    async fn fence_results(&self, id: BatchId) -> Result<(), BatchError> {
        let Some(progress) = self.0.state.local_entry(child_key(id, PROGRESS)).await? else { return Ok(()) };
        let unchanged = Transaction::new().if_revision(&progress.key, progress.revision);

        match self.0.state.commit(unchanged.put(progress.key, progress.value)).await {
            // A commit of the scheduler has the same effect.
            Ok(_) | Err(StateError::ConditionFailed { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that no sweep has deleted the files of new items, and exempts them from the current one.
    pub(super) async fn keep_inputs(
        &self,
        id: BatchId,
        stored: &Stored,
        items: &Items,
    ) -> Result<(), BatchError> {
        let group = self.group(stored.root.spec.group_id(id))?;
        if !group.has_sweeps() || !stored.accepts_sent_files() {
            return Ok(());
        }

        let mut chunks = SortedSet::new();
        let mut references = References::new(self, id, stored, &mut chunks);
        let listed = references.add_items(items, 0..items.count()).await;
        if self.find_swept(group.id, &[(chunks, listed)]).await?.is_empty() {
            return Ok(());
        }

        let message = "the items were not added, because an input expired during its upload; add them again, or raise \
                       the retention";
        Err(BatchError::new(BatchErrorKind::Storage, message))
    }

    /// Exempts the files of new results from the current sweep. Returns the results whose files a sweep has deleted.
    pub(super) async fn keep_results<'a>(
        &self,
        id: BatchId,
        stored: &Stored,
        results: &'a [ItemResult],
    ) -> Result<Vec<&'a ItemResult>, BatchError> {
        let spec = &stored.root.spec;
        let group = self.group(spec.group_id(id))?;
        if !group.has_sweeps()
            || spec.data_set.is_some()
            || spec.has::<DryRun>()
            || planted!("result-not-kept")
        {
            return Ok(Vec::new());
        }

        let mut listings = Vec::new();
        for result in results {
            let mut chunks = SortedSet::new();
            let mut references = References::new(self, id, stored, &mut chunks);
            let listed = references.add_attempt(result.end.clone(), true).await;
            listings.push((chunks, listed));
        }

        let swept = self.find_swept(group.id, &listings).await?;

        // The rest of such a result would take the space that the item's next run needs.
        for position in &swept {
            let chunks = &listings[*position].0;
            self.0.remains.send_modify(|remains| remains.entry(group.id).or_default().extend(chunks));
        }

        // The next run may store equal chunks, which the sweep spares only if they arrive after its watch has begun.
        if !swept.is_empty() {
            let mut remains = self.0.remains.subscribe();
            drop(timeout(HANDOVER_TIMEOUT, remains.wait_for(|it| !it.contains_key(&group.id))).await);
        }
        Ok(swept.into_iter().map(|position| &results[position]).collect())
    }

    /// Exempts chunks from the current sweep. Returns the positions of the `listings` that have lost any.
    async fn find_swept(&self, holder: BatchId, listings: &[Listing]) -> Result<Vec<usize>, BatchError> {
        let all = SortedSet::from_iter(listings.iter().flat_map(|(chunks, _)| chunks).copied());
        let deleted = self.0.files.keep(holder, &Vec::from_iter(all)).await?;

        let mut swept = Vec::new();
        for (position, (chunks, listed)) in listings.iter().enumerate() {
            // A listing also fails if it needs a deleted chunk. That looks temporary while any node is down.
            let is_lost = listed.as_ref().is_err_and(|error| error.kind() == BatchErrorKind::Storage);
            if is_lost || !chunks.is_disjoint(&deleted) {
                swept.push(position);
            } else {
                listed.clone()?;
            }
        }
        Ok(swept)
    }

    /// Replaces the error for a chunk that no node has, if a sweep may have deleted it.
    pub(crate) fn explain_loss(&self, id: BatchId, stored: &Stored, error: BatchError) -> BatchError {
        let spec = &stored.root.spec;
        if error.kind() != BatchErrorKind::Storage {
            error
        } else if self.group(spec.group_id(id)).is_ok_and(|group| group.is_released(id)) {
            BatchError::expired(format!(
                "the files of {} were deleted, because the step is temporary",
                spec.name
            ))
        } else if spec.route().results.has_hidden_files() {
            // A client of 0.1.14 takes the handle of such a file for the hash of a chunk.
            let message = format!(
                "the cluster does not have this file of {}, whose results are written in place; read them on the shared \
                 file system with version 0.1.15 or later, or run `phalanx batch retry {}` if they are gone",
                spec.name,
                spec.group_name()
            );
            BatchError::new(error.kind(), message)
        } else if stored.archive.floors[0] > 0 {
            BatchError::new(error.kind(), format!("{error}; its result may have expired while it was read"))
        } else {
            BatchError::new(
                error.kind(),
                format!("{error}; to make a result again, run `phalanx batch retry {}`", spec.group_name()),
            )
        }
    }
}
