//! Reads the results of a batch for its publisher, and records the publisher's progress.

use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{BatchId, ItemEnd};

use super::feed::Outputs;
use super::layout::{PUBLICATION, SETTINGS, child_key, encode};
use super::{Catalog, Group, Stored};
use crate::model::Spec;
use crate::model::entry::Publication;
use crate::model::error::BatchError;
use crate::output::Destination;

impl Group {
    /// Returns the place of a member's files in the output directory or below the output prefix, if they have one.
    pub(crate) fn destination(&self, spec: &Spec) -> Option<Destination> {
        let place = spec.route().results;
        if !place.is_published() {
            return None;
        }

        let Some(step) = &spec.step else { return Some(Destination::Top) };
        if spec.is_saved(self.specs()) {
            Some(Destination::Step(step.name.clone()))
        } else {
            (place.has_hidden_files() && !spec.is_temporary())
                .then(|| Destination::EarlierStep(step.name.clone()))
        }
    }
}

impl Catalog {
    /// Makes the standard output the file of each success, if the batch is a step that writes no files.
    pub(crate) async fn name_outputs(
        &self,
        id: BatchId,
        stored: &Stored,
        results: &mut [(u64, ItemEnd)],
    ) -> Result<(), BatchError> {
        if !stored.root.spec.passes_on_output() {
            return Ok(());
        }

        let mut outputs = Outputs::new(self, id, stored);
        for (index, end) in results.iter_mut().filter(|(_, end)| end.files.is_empty()) {
            end.files = vec![outputs.output_file(*index, end.output.clone()).await?];
        }
        Ok(())
    }

    /// Replaces the publications of some batches. Returns false if one of those batches has changed.
    pub(crate) async fn record_publications(
        &self,
        changes: Vec<(BatchId, &Stored, Publication)>,
    ) -> Result<bool, BatchError> {
        let mut transaction = Transaction::new();
        for (id, stored, mut publication) in changes {
            if publication.covers.is_some() && publication.saved_ms == 0 {
                publication.saved_ms = self.0.clock.unix_ms();
            }

            let key = child_key(id, PUBLICATION);
            transaction = match stored.publication_revision {
                Some(revision) => transaction.if_revision(&key, revision),
                None => transaction.if_absent(&key),
            };
            transaction = transaction
                .if_revision(child_key(id, SETTINGS), stored.settings_revision)
                .put(key, encode(&publication));
        }

        self.commit_if_unchanged(transaction).await
    }

    /// Commits a transaction, and updates the local copy. Returns false if a condition has failed.
    pub(super) async fn commit_if_unchanged(&self, transaction: Transaction) -> Result<bool, BatchError> {
        match self.0.state.commit(transaction).await {
            Err(StateError::ConditionFailed { .. }) => self.catch_up().await.map(|()| false),
            Err(error) => Err(error.into()),
            Ok(_) => self.update().await.map(|()| true),
        }
    }
}
