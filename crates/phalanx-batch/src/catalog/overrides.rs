//! Stores the changes to a batch's spec in its settings, because its root never changes.

use phalanx_base::extensions::Extension;
use phalanx_base::fields::{FieldError, Fields};
use phalanx_base::sorted::SortedMap;
use phalanx_consensus::Transaction;
use phalanx_jobs::items::BatchId;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::edits::Edit;
use super::layout::{SETTINGS, Settings, Stored, child_key};
use crate::model::backend::Change;
use crate::model::error::BatchError;
use crate::model::revision::{Amendment, Patch, Revision};
use crate::model::{BatchState, Spec};

/// All changes since the submission. The field is critical, because a control node of 0.1.13 would ignore them.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Overrides {
    revision: u32,
    uploads_revision: u32,
    patch: Patch,
}

impl Extension for Overrides {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = true;
}

/// The batches that an amendment changes, each with the new fields of its settings.
pub(super) type Amended = SortedMap<BatchId, Fields<Settings>>;

/// Returns the spec with the changes that the settings have.
pub(super) fn current_spec(submitted: &Spec, fields: &Fields<Settings>) -> Result<Spec, FieldError> {
    let Some(Overrides { revision, uploads_revision, patch }) = fields.get()? else {
        return Ok(submitted.clone());
    };
    let mut spec = patch.apply(submitted.clone())?;
    let submitted = submitted.attempt_settings(&submitted.needs);
    spec.fields.set(&Revision { number: revision, uploads_revision, submitted }).map(|()| spec)
}

impl Stored {
    /// Returns the fields of the settings and the spec after a patch, or `None` if the patch changes nothing.
    fn patched(&self, patch: &Patch) -> Result<Option<(Fields<Settings>, Spec)>, BatchError> {
        let spec = &self.entry.header.spec;
        // An unreachable worker would keep its items for the earlier time.
        let is_shortened = patch.lost_after.is_some_and(|time| time < spec.lost_after);
        if is_shortened && spec.has::<crate::model::options::KillWhenLost>() {
            return Err(BatchError::invalid("a batch with kill-when-lost cannot get a shorter lost-after"));
        }
        let build = || {
            if patch.apply(spec.clone())? == *spec {
                return Ok(None);
            }
            let mut fields = self.settings_fields.clone();
            let old: Overrides = fields.get()?.unwrap_or_default();
            let revision = old.revision.saturating_add(1);
            let uploads_revision = if patch.uploads.is_some() { revision } else { old.uploads_revision };
            fields.set(&Overrides { revision, uploads_revision, patch: old.patch.then(patch.clone()) })?;
            current_spec(&self.root.spec, &fields).map(|spec| Some((fields, spec)))
        };
        build().map_err(|error| BatchError::invalid(format!("cannot change batch {}: {error}", spec.name)))
    }

    /// Returns the spec after a patch, or `None` if the patch changes nothing.
    pub(crate) fn patched_spec(&self, patch: &Patch) -> Result<Option<Spec>, BatchError> {
        Ok(self.patched(patch)?.map(|(_, spec)| spec))
    }

    fn check_amendment(&self, Amendment { patch, base, retry, .. }: &Amendment) -> Result<(), BatchError> {
        let spec = &self.entry.header.spec;
        let problem = match self.entry.state() {
            BatchState::Submitting => "is still being submitted, or is the template of a schedule",
            BatchState::Failed | BatchState::Cancelled if retry.is_none() && patch.max_failures.is_some() => {
                "has finished; pass --max-failures to `phalanx batch retry`"
            }
            _ if patch.uploads.is_some() && *base != spec.revision() => "has changed meanwhile; try again",
            _ => return Ok(()),
        };
        Err(BatchError::conflict(format!("batch {} {problem}", spec.name)))
    }
}

impl Catalog {
    pub(crate) async fn amend(&self, id: BatchId, amendment: &Amendment) -> Result<(), BatchError> {
        self.edit(id, || self.prepare_amendment(id, amendment)).await
    }

    async fn prepare_amendment(&self, id: BatchId, amendment: &Amendment) -> Edit<()> {
        let (group, mut amended, mut writes) = (self.group(id)?, Amended::new(), Transaction::new());
        let targets = || group.members.iter().filter(|(member, _)| amendment.targets.contains(member));
        for (member, stored) in targets() {
            if let Some((fields, _)) = stored.patched(&amendment.patch)? {
                stored.check_amendment(amendment)?;
                writes = self.write_with_fields(writes, *member, stored, stored.settings, &fields);
                amended.insert(*member, fields);
            }
        }
        let refuse = |problem| Err(BatchError::conflict(format!("batch {} {problem}", group.name())));
        // A repeated request has nothing left to change, and succeeds.
        let is_new = !amended.is_empty() || amendment.targets.is_empty();
        let retry = match &amendment.retry {
            _ if is_new && amendment.patch.retention.is_none() && group.state() == BatchState::Succeeded => {
                return refuse("has succeeded, so no item would run with the new settings");
            }
            Some((round, _)) if is_new && *round != group.round() => {
                return refuse("was retried meanwhile; try again");
            }
            Some((round, items)) if items.is_empty() => {
                self.prepare_change(id, Change::Retry(*round), &amended).await?.0
            }
            Some((round, items)) => self.prepare_retry(id, *round, items, &amended).await?.0,
            None => None,
        };
        // The retry has read the batches again, and may have seen later settings than `amended` is based on.
        let retry = retry.map(|transaction| {
            targets().fold(transaction, |transaction, (member, stored)| {
                transaction.if_revision(child_key(*member, SETTINGS), stored.settings_revision)
            })
        });
        Ok((retry.or((!amended.is_empty()).then_some(writes)), ()))
    }
}
