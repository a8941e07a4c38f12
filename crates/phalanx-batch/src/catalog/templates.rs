//! Templates: batches and pipelines that never run, and of which schedules create runs.
//!
//! A run has its own copy of the settings, but reads the template's items and chunks. So a template that its schedule
//! has released stays until its last run is deleted. Each function adds to the caller's transaction, and is conditional
//! on the template as the local copy has it. The caller catches up first.

use phalanx_consensus::Transaction;
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::Claimant;

use super::Catalog;
use super::edits::{FIXED_BYTES, write_new};
use super::layout::{Root, SETTINGS, Settings, child_key, encode};
use crate::model::encoded_len;
use crate::model::entry::Phase;
use crate::model::error::BatchError;
use crate::model::pipeline::step_id;

/// The size limit of a template's specs. One transaction, which has at most 1 MiB, copies them all.
const SPECS_BYTES_MAX: usize = 640 << 10;

impl Catalog {
    /// Turns a submission of `owner` that has not started into a template, which is hidden and does not expire.
    pub(crate) fn hold_template(
        &self,
        mut transaction: Transaction,
        id: BatchId,
        owner: &str,
    ) -> Result<Transaction, BatchError> {
        let group = self.group(id)?;
        group.check_complete()?;
        if group.specs().map(encoded_len).sum::<usize>() > SPECS_BYTES_MAX {
            return Err(BatchError::invalid(format!(
                "the commands and lists of uploads of a scheduled pipeline may have {SPECS_BYTES_MAX} bytes"
            )));
        }
        for (member, stored) in &group.members {
            let is_unstarted = matches!(stored.settings.phase, Phase::Submitting | Phase::Template);
            if !is_unstarted || stored.root.owner != owner || stored.root.spec.group_id(*member) != id {
                return Err(BatchError::conflict(format!(
                    "batch {} is not an unstarted submission of {owner}; apply the schedule again",
                    group.name()
                )));
            }
            let settings = Settings { phase: Phase::Template, ..stored.settings };
            transaction = self.write_settings(transaction, *member, stored, settings);
        }
        Ok(transaction)
    }

    /// Lets a template expire once it has no runs.
    pub(crate) fn release_template(&self, transaction: Transaction, id: BatchId) -> Transaction {
        self.set_template_phase(transaction, id, Phase::Released)
    }

    /// Returns whether a template may expire.
    pub(crate) fn is_released(&self, id: BatchId) -> bool {
        self.group(id).is_ok_and(|group| group.first().header.phase == Phase::Released)
    }

    /// Keeps a released template from expiring, because a restore or merge has brought back its schedule.
    pub(crate) fn reclaim_template(&self, transaction: Transaction, id: BatchId) -> Transaction {
        self.set_template_phase(transaction, id, Phase::Template)
    }

    fn set_template_phase(&self, mut transaction: Transaction, id: BatchId, phase: Phase) -> Transaction {
        let members = self.group(id).map(|group| group.members).unwrap_or_default();
        for (member, stored) in members.iter().filter(|(_, stored)| stored.entry.is_template()) {
            let settings = Settings { phase, ..stored.settings };
            transaction = self.write_settings(transaction, *member, stored, settings);
        }
        transaction
    }

    /// Creates and starts a copy of a template with the ID `run`. The name may have any characters.
    pub(crate) async fn instantiate(
        &self,
        transaction: Transaction,
        template: BatchId,
        run: BatchId,
        (name, tick_ms, tick): (&str, u64, &str),
        (owner, claimant): (&str, Claimant),
    ) -> Result<Transaction, BatchError> {
        let mut transaction = self.take_name(transaction, run, name, owner).await?;
        let (group, mut total) = (self.group(template)?, 0);
        group.check_complete()?;
        for (member, stored) in &group.members {
            if !stored.entry.is_template() {
                return Err(BatchError::conflict("the schedule's template was replaced; apply it again"));
            }
            let (mut spec, mut id) = (stored.root.spec.clone(), run);
            self.quota(owner).check_needs(owner, "an item", &spec.needs)?;
            spec.name = name.to_owned();
            spec.set_tick(tick_ms, tick);
            if let Some(step) = &mut spec.step {
                (step.pipeline, step.pipeline_id) = (name.to_owned(), run);
                (id, spec.name) = (step_id(run, &step.name), step.batch_name());
            }
            let root = Root { template: Some(template), ..self.new_root(spec, owner) };
            let (started, encoded) = (Settings::new(&root).started(&root.spec, false), encode(&root));
            let bytes = encoded.len() as u64 + FIXED_BYTES;
            total += bytes;
            transaction = transaction.if_revision(child_key(*member, SETTINGS), stored.settings_revision);
            transaction = write_new(
                transaction,
                id,
                encoded,
                &Settings { items: stored.settings.items, bytes, ..started },
            );
        }
        self.check_capacity((owner, claimant), group.members.len() as u64, total)?;
        Ok(transaction)
    }
}
