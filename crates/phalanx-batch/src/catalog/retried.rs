//! Retries single failed items. A retry *reopens* an item: the item counts as unfinished again.
//!
//! Such a retry starts a round like any other, and lists its items in the batch's settings. The field is critical,
//! because a control node of 0.1.13 would take every failure for reopened.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::extensions::Extension;
use phalanx_consensus::Transaction;
use phalanx_jobs::items::{BatchId, Cause};
use serde::{Deserialize, Serialize};

use super::edits::Edit;
use super::layout::{Settings, Stored};
use super::overrides::Amended;
use super::{Catalog, Header, Phase, Progress};
use crate::backend::Filter;
use crate::error::BatchError;

/// The single items that were reopened since the last retry of all failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retried {
    /// The round that the last retry of all failures began.
    pub(crate) base: u32,
    /// The round in which each item was last reopened, and the cause of its failure.
    pub(crate) items: BTreeMap<u64, (u32, Cause)>,
}

impl Extension for Retried {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = true;
}

impl Retried {
    /// Returns whether the list belongs to `round`. A retry of all failures starts a round that no item names.
    pub(super) fn is_current(&self, round: u32) -> bool {
        self.items.values().any(|it| it.0 == round)
    }

    /// Returns the items that were reopened after `round`, or `None` if all failures were.
    pub(crate) fn since(this: Option<&Self>, round: u32) -> Option<impl Iterator<Item = (u64, Cause)>> {
        let items = this.filter(|it| it.base <= round)?.items.iter();
        Some(items.filter(move |(_, it)| it.0 > round).map(|(index, it)| (*index, it.1)))
    }
}

impl Header {
    /// Returns the first round whose failures of an item still count.
    pub(crate) fn first_round(&self, index: u64) -> u32 {
        self.retried.as_ref().map_or(self.round, |it| it.items.get(&index).map_or(it.base, |item| item.0))
    }
}

impl Progress {
    /// Returns the progress in the header's round, without the failures that were reopened.
    pub(crate) fn reopened(mut self, header: &Header) -> Self {
        let totals = &mut self.totals;
        match Retried::since(header.retried.as_ref(), self.round) {
            _ if self.round >= header.round => return self,
            None => (totals.failed, totals.failures) = (header.expired.failed, Vec::new()),
            Some(items) => items.filter(|it| it.0 >= header.expired.items).for_each(|(index, cause)| {
                totals.failed = totals.failed.saturating_sub(1);
                for group in totals.failures.iter_mut().filter(|group| group.cause == cause) {
                    if group.examples.first() == Some(&index) {
                        group.message.clear();
                    }
                    group.examples.retain(|example| *example != index);
                    group.count = group.count.saturating_sub(1);
                }
            }),
        }
        totals.failures.retain(|group| group.count > 0);
        Self { round: header.round, ..self }
    }
}

impl Catalog {
    /// Reopens those of `indexes` that have not been reopened since `round`.
    pub(crate) async fn retry_items(
        &self,
        id: BatchId,
        round: u32,
        indexes: &[u64],
    ) -> Result<(), BatchError> {
        let unchanged = Amended::new();
        self.edit(id, || self.prepare_retry(id, round, indexes, &unchanged)).await
    }

    pub(super) async fn prepare_retry(
        &self,
        id: BatchId,
        round: u32,
        indexes: &[u64],
        amended: &Amended,
    ) -> Edit<()> {
        let stored = self.get(id)?;
        let (entry, old, name) = (&stored.entry, stored.settings, &stored.root.spec.name);
        let mut wanted: BTreeSet<u64> = indexes.iter().copied().collect();
        wanted.retain(|index| entry.header.first_round(*index) <= round);
        if wanted.is_empty() {
            return Ok((None, ()));
        }
        let refuse = |problem: &str| {
            BatchError::conflict(format!(
                "batch {name} {problem}; retry all items with `phalanx batch retry {name}`"
            ))
        };
        let is_finished = entry.state().is_finished();
        if is_finished && (entry.unfinished() > 0 || (old.is_open && old.phase == Phase::Cancelled)) {
            return Err(refuse("was cancelled or aborted, so no single item can run"));
        }
        let mut fields = amended.get(&id).unwrap_or(&stored.settings_fields).clone();
        let retried = self.with_failures(id, &stored, wanted).await?;
        fields.set(&retried).map_err(|_| refuse("has had too many retries of single items"))?;
        let phase = if is_finished { Phase::Active } else { old.phase };
        let new = Settings { phase, round: old.round.saturating_add(1), ..old };
        let mut transaction = self.write_with_fields(Transaction::new(), id, &stored, new, &fields);
        let mut group = self.group(stored.root.spec.group_id(id))?;
        group.keep_downstream(id);
        for (step, stored) in group.members.iter().filter(|(step, _)| *step != id) {
            transaction = self.write_settings(transaction, *step, stored, stored.settings.with_halt(None));
        }
        Ok((Some(transaction), ()))
    }

    /// Returns the batch's list with the `wanted` items in the next round. Fails unless each has a recorded failure.
    async fn with_failures(
        &self,
        id: BatchId,
        stored: &Stored,
        mut wanted: BTreeSet<u64>,
    ) -> Result<Retried, BatchError> {
        let (header, mut cursor) = (&stored.entry.header, stored.archive.expired.pages);
        let mut retried =
            header.retried.clone().unwrap_or(Retried { base: header.round, items: BTreeMap::new() });
        while let Some((&first, last)) = wanted.first().zip(wanted.last()) {
            if cursor >= stored.entry.progress.pages {
                self.first_page(id, stored, 0, Filter::Item(first)).await?;
                return Err(BatchError::conflict(format!(
                    "item {} of batch {} has not failed; only a failed or cancelled item can be retried",
                    first.saturating_add(1),
                    header.spec.name
                )));
            }
            let filter = Filter::Summaries { first, end: last.saturating_add(1), only_failed: true };
            let (results, next) = self.scan(id, stored, cursor, filter).await?;
            for result in results.into_iter().filter(|result| wanted.remove(&result.index)) {
                let entry =
                    result.end.failure.map(|it| (result.index, (header.round.saturating_add(1), it.cause)));
                retried.items.extend(entry);
            }
            cursor = next;
        }
        Ok(retried)
    }
}
