//! Keeps the files of an interrupted submission, so that repeating it sends only the rest.
//!
//! An abandoned submission is a released template with a marker: it is hidden, has no claim on its name, and can never
//! start. It is deleted after a day, together with a batch of the same owner and name, or when a disk is full.

use std::time::Duration;

use phalanx_consensus::Transaction;
use phalanx_jobs::items::BatchId;
use tokio::time::sleep;

use super::layout::{Abandoned, Settings};
use super::{Catalog, Group};
use crate::model::entry::Phase;
use crate::model::error::BatchError;
use crate::model::feature;

/// The minimum interval between searches for submissions to delete because of a full disk.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

impl Group {
    pub(super) fn is_abandoned(&self) -> bool {
        matches!(self.members[0].1.settings_fields.get::<Abandoned>(), Ok(Some(_)))
    }
}

impl Catalog {
    pub(crate) async fn abandon(&self, id: BatchId) -> Result<(), BatchError> {
        let prepare = || async {
            let group = self.group(id)?;
            let header = &group.first().header;
            if group.is_abandoned() {
                return Ok((None, ()));
            }
            if header.phase != Phase::Submitting
                || header.spec.group_id(id) != id
                || !self.is_resumable(&group)
            {
                return Err(BatchError::conflict(format!(
                    "the submission of {} cannot be resumed",
                    group.name()
                )));
            }
            Ok((Some(self.abandonment(Transaction::new(), &group)), ()))
        };
        self.edit(id, prepare).await
    }

    /// Returns whether a later submission could link to the files of this one.
    pub(super) fn is_resumable(&self, group: &Group) -> bool {
        let spec = &group.first().header.spec;
        spec.data_set.is_none() && spec.lease.is_none() && self.0.releases.is_in_use(&feature::CHUNKS_2)
    }

    pub(super) fn abandonment(&self, transaction: Transaction, group: &Group) -> Transaction {
        group.members.iter().fold(transaction, |transaction, (id, stored)| {
            let (settings, mut fields) =
                (Settings { phase: Phase::Released, ..stored.settings }, stored.settings_fields.clone());
            // Without the marker, the submission only expires sooner.
            let _ = fields.set(&Abandoned);
            self.write_with_fields(transaction, *id, stored, settings, &fields)
        })
    }

    pub(super) fn abandoned(&self) -> Vec<Group> {
        let mut groups = self.all_groups(|entry| entry.header.phase == Phase::Released);
        groups.retain(Group::is_abandoned);
        groups
    }

    /// Deletes all abandoned submissions whenever a write has failed for lack of space.
    pub(super) async fn evict_abandoned(self) {
        let mut shortages = self.0.files.shortages();
        while shortages.changed().await.is_ok() {
            for group in self.abandoned() {
                if let Ok(removal) = self.removal(&group).await {
                    // The next shortage repeats a removal that fails.
                    drop(self.0.state.commit(removal).await);
                }
            }
            sleep(EVICTION_INTERVAL).await;
        }
    }
}
