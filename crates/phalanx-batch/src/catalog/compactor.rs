//! The task that merges pages, applies retention periods and sweeps files, for the batches whose names this node owns.
//!
//! Every write is conditional, so two nodes at once only repeat each other's work. Nothing runs while a control node of
//! 0.1.13 may be in the cluster, because it cannot read an archive.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::{Owned, until};
use tokio::time::{Instant, sleep};

use super::archive::{MERGED_PAGES, Series};
use super::expiry::HOUR;
use super::queues::TICKS;
use super::sweep::Sweeper;
use super::{Catalog, Group};
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;

const INTERVAL: Duration = Duration::from_secs(1);

/// The delay after an error that is not temporary.
const BACKOFF: Duration = Duration::from_secs(10);

impl Group {
    /// Returns the retention of a finished batch, if the count of hours is too coarse for it.
    fn short_retention(&self) -> Option<Duration> {
        self.retention().filter(|period| *period <= HOUR && self.state().is_finished())
    }

    fn needs_compactor(&self) -> bool {
        self.short_retention().is_some()
            || self.members.iter().any(|(id, stored)| {
                stored.can_merge(MERGED_PAGES)
                    || (stored.entry.header.spec.retention().is_some() && self.is_queue())
                    || (!stored.archive.is_swept && self.is_released(*id))
            })
    }
}

impl Catalog {
    pub(crate) async fn compact(self, mut owned: Owned<String>) {
        let (mut entries, mut scan_at) = (self.entries(), Some(Instant::now()));
        let (mut tasks, mut active) = (FuturesUnordered::new(), SortedSet::new());
        let mut requests = self.0.files.sweep_requests().subscribe();
        loop {
            let has_batches = !entries.borrow().is_empty();
            tokio::select! {
                biased;
                () = until(scan_at) => {
                    for id in self.candidates() {
                        if self.assigned(id, &owned, false).is_some() && active.insert(id) {
                            tasks.push(Box::pin(self.compact_group(id, owned.clone())));
                        }
                    }
                    // Another node sweeps the other holders, and finds their remains as orphans.
                    self.0.remains.send_modify(|remains| remains.retain(|id, _| active.contains(id)));
                    scan_at = None;
                    continue;
                }
                Some(id) = tasks.next() => drop(active.remove(&id)),
                Ok(()) = entries.changed(), if scan_at.is_none() => {}
                Ok(()) = requests.changed(), if scan_at.is_none() && has_batches => {}
                Some(_) = owned.changed(), if scan_at.is_none() && has_batches => {}
            }
            scan_at.get_or_insert_with(|| Instant::now() + INTERVAL);
        }
    }

    fn candidates(&self) -> BTreeSet<BatchId> {
        let candidate = |(id, Entry { header, progress, .. }): (&BatchId, &Entry)| {
            let spec = &header.spec;
            (progress.pages > MERGED_PAGES || spec.retention().is_some() || spec.is_temporary())
                .then(|| spec.group_id(*id))
        };
        self.entries().borrow().iter().filter_map(candidate).collect()
    }

    /// Returns a batch or pipeline if this node has work to do for it.
    fn assigned(&self, id: BatchId, owned: &Owned<String>, is_sweeping: bool) -> Option<Group> {
        let needs_sweep = is_sweeping || self.0.files.sweep_requests().borrow().contains(&id);
        self.group(id).ok().filter(|it| {
            !it.lacks_steps()
                && (needs_sweep || it.needs_compactor())
                && owned.is_assigned(&it.name().to_owned())
        })
    }

    async fn compact_group(&self, id: BatchId, owned: Owned<String>) -> BatchId {
        let (mut compactor, mut logged) = (Compactor::default(), None);
        while let Some(group) = self.assigned(id, &owned, compactor.sweeper.has_work()) {
            match compactor.advance(self, id, Instant::now).await {
                Err(error) if error.kind() == BatchErrorKind::Storage => {
                    if logged.replace(error.clone()).as_ref() != Some(&error) {
                        tracing::warn!(batch = group.name(), %error, "cannot merge or delete old results; retrying");
                    }
                    sleep(BACKOFF).await;
                }
                Err(error) => {
                    tracing::debug!(batch = group.name(), %error, "cannot compact a batch; retrying")
                }
                Ok(()) => {}
            }
            sleep(INTERVAL).await;
        }
        id
    }
}

/// The timers of one batch or pipeline.
#[derive(Default)]
pub(super) struct Compactor {
    /// The clock of each archive, and when this node first saw that value.
    clocks: SortedMap<BatchId, (u64, Instant)>,
    /// The same for the last change of a finished batch.
    finished: Option<(u64, Instant)>,
    sweeper: Sweeper,
}

impl Compactor {
    pub(super) async fn advance(
        &mut self,
        catalog: &Catalog,
        id: BatchId,
        now: impl Fn() -> Instant,
    ) -> Result<(), BatchError> {
        if !catalog.0.releases.is_in_use(&feature::COMPACTION) || catalog.is_disputed() {
            return Ok(());
        }
        let group = catalog.group(id)?;
        if let Some(retention) = group.short_retention() {
            self.finished.take_if(|(revision, _)| *revision != group.revision());
            if now() >= self.finished.get_or_insert((group.revision(), now())).1 + retention {
                return catalog.remove_expired(&group).await;
            }
        }
        // A merge fails on full disks, which must not keep the other steps from freeing space.
        let mut outcome = Ok(());
        for (member, _) in &group.members {
            if group.is_queue() {
                outcome = outcome.and(self.expire(catalog, *member, &now).await);
            }
            outcome = outcome.and(catalog.merge(*member, MERGED_PAGES).await);
        }
        outcome.and(self.sweeper.advance(catalog, &catalog.group(id)?, now()).await)
    }

    async fn expire(
        &mut self,
        catalog: &Catalog,
        id: BatchId,
        now: &impl Fn() -> Instant,
    ) -> Result<(), BatchError> {
        let stored = catalog.get(id)?;
        let (archive, Some(retention)) = (&stored.archive, stored.entry.header.spec.retention()) else {
            return Ok(());
        };
        self.clocks.retain(|other, (clock_ms, _)| *other != id || *clock_ms == archive.clock_ms);
        let (clock_ms, since) = *self.clocks.entry(id).or_insert((archive.clock_ms, now()));
        if !stored.has_pages() || now() < since + HOUR.min(retention / TICKS) {
            return Ok(());
        }

        let [pages_end, mut items_end] = archive.starts();
        if archive.floors[0] < pages_end {
            // The inputs of expired items are deleted before their pages. The sweep spares those of the other items.
            let spent = catalog.spent_items(id, &stored).await?;
            items_end = spent.iter().last().map_or(items_end, |last| last.end.max(items_end));
        }
        for (series, end) in Series::ALL.into_iter().zip([pages_end, items_end]) {
            let positions = archive.floors[series as usize]..end;
            self.sweeper.discard(catalog, id, series, positions).await?;
        }
        catalog.tick(id, clock_ms, now() - since).await?;
        self.clocks.insert(id, (catalog.get(id)?.archive.clock_ms, now()));
        Ok(())
    }
}
