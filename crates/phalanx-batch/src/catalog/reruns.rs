//! Finds the successes whose files are lost, and [reopens](crate::model::reruns) those whose inputs remain.

use std::collections::BTreeSet;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::Instant;

use super::layout::{ARCHIVE, child_key};
use super::references::References;
use super::{Catalog, Group, Stored};
use crate::model::backend::Filter;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::{ItemResult, Items};

/// The successes of one batch whose files are lost.
#[derive(Default)]
pub(crate) struct LostResults {
    pub(crate) repeatable: BTreeSet<u64>,
    /// The items whose inputs are gone too.
    pub(crate) blocked: BTreeSet<u64>,
    /// Whether the search has reached its deadline.
    pub(crate) is_partial: bool,
}

/// Returns whether an operation has failed because a chunk is lost. Any other failure stays an error.
fn is_loss(outcome: Result<(), BatchError>) -> Result<bool, BatchError> {
    match outcome {
        Err(error) if error.kind() == BatchErrorKind::Storage => Ok(true),
        outcome => outcome.map(|()| false),
    }
}

/// The chunks of each item, or `None` if the list of its files is lost.
type ItemChunks = SortedMap<u64, Option<SortedSet<ChunkHash>>>;

struct Search<'a> {
    catalog: &'a Catalog,
    id: BatchId,
    stored: &'a Stored,
    /// The last page of items that was read, after the index of its first item.
    page: (u64, Items),
}

impl Search<'_> {
    fn references<'a>(&'a self, chunks: &'a mut SortedSet<ChunkHash>) -> References<'a> {
        References::new(self.catalog, self.id, self.stored, chunks)
    }

    async fn lost_among(&self, chunks: SortedSet<ChunkHash>) -> Result<SortedSet<ChunkHash>, BatchError> {
        let spec = &self.stored.root.spec;
        self.catalog.0.files.lost_among(spec.group_id(self.id), spec.data_set.as_deref(), chunks).await
    }

    /// Returns the items that have lost a chunk.
    async fn affected(&self, items: ItemChunks) -> Result<BTreeSet<u64>, BatchError> {
        let lost = self.lost_among(items.values().flatten().flatten().copied().collect()).await?;
        let is_intact = |chunks: &SortedSet<_>| !chunks.iter().any(|hash| lost.contains(hash));
        Ok(items
            .into_iter()
            .filter(|(_, it)| !it.as_ref().is_some_and(is_intact))
            .map(|(index, _)| index)
            .collect())
    }

    async fn with_lost_outputs(&self, results: Vec<ItemResult>) -> Result<BTreeSet<u64>, BatchError> {
        let mut items = ItemChunks::new();
        for result in results {
            let mut chunks = SortedSet::new();
            let is_lost = is_loss(self.references(&mut chunks).add_attempt(result.end, true).await)?;
            items.insert(result.index, (!is_lost).then_some(chunks));
        }
        self.affected(items).await
    }

    async fn with_lost_inputs(&mut self, indexes: &BTreeSet<u64>) -> Result<BTreeSet<u64>, BatchError> {
        // The items of a schedule's run belong to its template, which the audit checks as a whole.
        if self.stored.root.template.is_some() && !self.stored.root.spec.is_fed() {
            return Ok(BTreeSet::new());
        }

        let mut items = ItemChunks::new();
        for &index in indexes {
            let mut chunks = SortedSet::new();
            let is_lost = is_loss(self.add_inputs(index, &mut chunks).await)?;
            items.insert(index, (!is_lost).then_some(chunks));
        }
        self.affected(items).await
    }

    async fn add_inputs(&mut self, index: u64, chunks: &mut SortedSet<ChunkHash>) -> Result<(), BatchError> {
        let find = |(first, items): &(u64, Items)| items.get(index.checked_sub(*first)?);
        if find(&self.page).is_none() {
            self.page = self.catalog.items(self.id, index).await?;
        }
        self.references(chunks).add_items(&Items::List(Vec::from_iter(find(&self.page))), 0..1).await
    }

    /// Returns whether an input that all items share is lost.
    async fn lacks_shared_inputs(&self) -> Result<bool, BatchError> {
        let mut chunks = SortedSet::new();
        let mut references = self.references(&mut chunks);
        let lacks_uploads = match self.stored.root.template {
            Some(template) => self.catalog.0.files.has_losses(template),
            None => is_loss(references.add_uploads(&self.stored.entry.header.spec).await)?,
        };
        Ok(lacks_uploads
            || is_loss(references.add_step_inputs().await)?
            || !self.lost_among(chunks).await?.is_empty())
    }
}

impl Catalog {
    /// Searches the results of one member of `group`: those of `indexes`, or all if that is empty.
    pub(crate) async fn lost_results(
        &self,
        group: &Group,
        (id, stored): (BatchId, &Stored),
        indexes: &BTreeSet<u64>,
        deadline: Instant,
    ) -> Result<LostResults, BatchError> {
        let mut lost = LostResults::default();
        if group.is_released(id) {
            return Ok(lost);
        }

        let mut search = Search { catalog: self, id, stored, page: (0, Items::List(Vec::new())) };
        let is_blocked = group.has_released_input(stored) || search.lacks_shared_inputs().await?;

        let first = indexes.first().copied().unwrap_or(0);
        let end = indexes.last().map_or(u64::MAX, |last| last.saturating_add(1));
        let filter = Filter::Summaries { first, end, only_failed: false };
        let select = |mut result: ItemResult| {
            stored.entry.header.reruns.revoke(&mut result);
            let is_wanted = indexes.is_empty() || indexes.contains(&result.index);
            (is_wanted && result.end.failure.is_none()).then_some(result)
        };

        let mut cursor = stored.archive.expired.pages;
        while cursor < stored.entry.progress.pages && Instant::now() < deadline {
            let (results, next) =
                self.scan_with(id, cursor..stored.entry.progress.pages, filter, &select).await?;
            cursor = next;

            let affected = search.with_lost_outputs(results).await?;
            let blocked =
                if is_blocked { affected.clone() } else { search.with_lost_inputs(&affected).await? };
            lost.repeatable.extend(affected.difference(&blocked));
            lost.blocked.extend(blocked);
        }
        lost.is_partial = cursor < stored.entry.progress.pages;
        Ok(lost)
    }

    /// Starts a round for successes that were found in the version `searched` of a batch. Failures stay as they are.
    pub(crate) async fn rerun(
        &self,
        id: BatchId,
        searched: &Stored,
        indexes: &BTreeSet<u64>,
    ) -> Result<(), BatchError> {
        let prepare = || async {
            let stored = self.get(id)?;
            let header = &stored.entry.header;
            if header.reruns != searched.entry.header.reruns
                || header.expired != searched.entry.header.expired
            {
                return Err(BatchError::unavailable(
                    "the batch changed during the search for lost files; retry",
                ));
            }

            let mut reruns = header.reruns.clone();
            reruns.push(header.round.saturating_add(1), indexes);
            let mut fields = stored.settings_fields.clone();
            if fields.set(&stored.retried()).and(fields.set(&reruns)).is_err() {
                let name = &header.spec.name;
                return Err(BatchError::conflict(format!(
                    "batch {name} has lost the files of too many scattered items to list them; submit it again"
                )));
            }

            // The results must not expire meanwhile.
            let transaction = self.begin_round(id, &stored, &fields)?;
            let transaction = match stored.archive_revision {
                Some(revision) => transaction.if_revision(child_key(id, ARCHIVE), revision),
                None => transaction.if_absent(child_key(id, ARCHIVE)),
            };
            Ok((Some(transaction), ()))
        };
        self.edit(id, prepare).await
    }
}
