//! Retries individual failed items. A retry *reopens* an item: the item counts as unfinished again.
//!
//! Like any other retry, a retry of individual items starts a new round. It also lists the reopened items in a field of
//! the batch's settings. That field is marked as critical, because a control node of 0.1.13 would otherwise ignore it,
//! and treat every failed item as reopened.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::fields::Fields;
use phalanx_consensus::Transaction;
use phalanx_jobs::items::BatchId;

use super::Catalog;
use super::edits::Edit;
use super::layout::{Settings, Stored};
use super::overrides::Amended;
use crate::model::backend::Filter;
use crate::model::entry::{Phase, Retried};
use crate::model::error::BatchError;

impl Stored {
    /// Returns the list of the items that were reopened individually since the last retry of all failures. The next retry
    /// of individual items adds to this list.
    pub(super) fn retried(&self) -> Retried {
        let header = &self.entry.header;
        header.retried.clone().unwrap_or(Retried { base: header.round, items: BTreeMap::new() })
    }

    /// Checks that the batch's items can be retried individually. A retry makes a finished batch active again. If the
    /// batch was cancelled or aborted, that could also run items that the user has not selected.
    pub(crate) fn check_single_items(&self) -> Result<(), BatchError> {
        let Self { entry, settings, .. } = self;
        let has_other_work =
            entry.unfinished() > 0 || (settings.is_open && settings.phase == Phase::Cancelled);
        if entry.state().is_finished() && has_other_work {
            return Err(self.refusal("was cancelled or aborted, so items cannot be retried individually"));
        }
        Ok(())
    }

    fn refusal(&self, problem: &str) -> BatchError {
        let name = &self.root.spec.name;
        BatchError::conflict(format!(
            "batch {name} {problem}; retry all items with `phalanx batch retry {name}`"
        ))
    }
}

impl Catalog {
    /// Reopens the items at `indexes`. Skips each item that has already been reopened in a round later than `round`.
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
        let mut wanted: BTreeSet<u64> = indexes.iter().copied().collect();
        wanted.retain(|index| stored.entry.header.first_round(*index) <= round);
        if wanted.is_empty() {
            return Ok((None, ()));
        }
        stored.check_single_items()?;

        let mut fields = amended.get(&id).unwrap_or(&stored.settings_fields).clone();
        let retried = self.with_failures(id, &stored, wanted).await?;
        fields.set(&retried).map_err(|_| stored.refusal("has had too many retries of single items"))?;
        Ok((Some(self.begin_round(id, &stored, &fields)?), ()))
    }

    /// Returns a transaction that starts a new round for the items that are listed in `fields`. In a pipeline, the
    /// transaction also resumes the steps that depend on this batch.
    pub(super) fn begin_round(
        &self,
        id: BatchId,
        stored: &Stored,
        fields: &Fields<Settings>,
    ) -> Result<Transaction, BatchError> {
        let old = stored.settings;
        let phase = if stored.entry.state().is_finished() { Phase::Active } else { old.phase };
        let new = Settings { phase, round: old.round.saturating_add(1), ..old };
        let mut transaction = self.write_with_fields(Transaction::new(), id, stored, new, fields);

        let mut group = self.group(stored.root.spec.group_id(id))?;
        group.keep_downstream(id);
        for (step, stored) in group.members.iter().filter(|(step, _)| *step != id) {
            let mut settings = stored.settings.with_halt(None);
            // If a step runs `after` this batch and none of its items has succeeded yet, make it wait for the retried
            // items. The step lists its inputs again when that wait ends.
            let awaits =
                stored.root.spec.step.iter().any(|it| it.after.iter().any(|name| it.id_of(name) == id));
            settings.gate.is_waiting |= awaits && stored.entry.succeeded() == 0;
            transaction = self.write_settings(transaction, *step, stored, settings);
        }
        Ok(transaction)
    }

    /// Returns the batch's list of reopened items, with the `wanted` items added for the next round. Fails unless each
    /// wanted item has a recorded failure.
    async fn with_failures(
        &self,
        id: BatchId,
        stored: &Stored,
        mut wanted: BTreeSet<u64>,
    ) -> Result<Retried, BatchError> {
        let (header, mut cursor) = (&stored.entry.header, stored.archive.expired.pages);
        let mut retried = stored.retried();
        while let Some((&first, last)) = wanted.first().zip(wanted.last()) {
            if cursor >= stored.entry.progress.pages {
                self.first_page(id, stored, 0, Filter::Item(first)).await?;
                return Err(BatchError::conflict(format!(
                    "item {} of batch {} has not failed; only an item that has failed, was cancelled or has lost its files can be retried",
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
