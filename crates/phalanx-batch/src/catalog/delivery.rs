//! Records which results have reached their destination, so that none is delivered over a newer one.
//!
//! A batch is *overtaken* once a later batch has delivered to the same place, if it had ended by then, or both are runs of
//! the same work. The files there may then be newer than its own results.

use phalanx_consensus::Transaction;
use phalanx_jobs::items::BatchId;

use super::layout::{DELIVERED, OVERTAKEN, SETTINGS, child_key, encode};
use super::{Catalog, Group, Stored};
use crate::model::entry::Entry;
use crate::model::error::BatchError;
use crate::model::options::TrackedOutput;

/// The number of batches that one transaction marks as overtaken.
const MARKS_PER_WRITE: usize = 64;

impl Group {
    /// Returns the name of a later batch that has overtaken this one.
    pub(crate) fn overtaken_by(&self) -> Option<&str> {
        self.members[0].1.delivery.overtaken_by.as_deref()
    }

    /// Returns whether delivering this group's results overtakes `earlier`, which has the same destination.
    fn overtakes(&self, earlier: &Self) -> bool {
        let identity = |entry: &Entry| entry.header.spec.fields.get::<TrackedOutput>().ok()??.identity;
        let own = self.first();
        let other = earlier.first();

        let has_ended = earlier.state().is_finished() || earlier.round() > 0;
        let is_same_schedule = own.template.is_some() && own.template == other.template;
        let is_same_definition = identity(own).is_some() && identity(own) == identity(other);
        has_ended || is_same_schedule || is_same_definition
    }
}

impl Catalog {
    /// Sets the number of delivered pages of some batches. Returns false if one of those batches has changed.
    pub(crate) async fn record_deliveries(
        &self,
        changes: &[(BatchId, &Stored, u64)],
    ) -> Result<bool, BatchError> {
        let mut transaction = Transaction::new();
        for (id, stored, pages) in changes {
            let key = child_key(*id, DELIVERED);
            transaction = match stored.delivery.revision {
                Some(revision) => transaction.if_revision(&key, revision),
                None => transaction.if_absent(&key),
            };
            transaction = transaction
                .if_revision(child_key(*id, SETTINGS), stored.settings_revision)
                .put(key, encode(pages));
        }

        self.commit_if_unchanged(transaction).await
    }

    /// Marks the batches that `group` overtakes. The marks stay if `group` is removed.
    pub(crate) async fn mark_overtaken(&self, group: &Group) -> Result<(), BatchError> {
        loop {
            let overtaken = self.newly_overtaken(group);
            if overtaken.is_empty() {
                return Ok(());
            }

            let mut transaction = Transaction::new();
            for earlier in overtaken {
                let (id, stored) = &earlier.members[0];
                transaction = transaction
                    .if_revision(child_key(*id, SETTINGS), stored.settings_revision)
                    .put(child_key(*id, OVERTAKEN), encode(group.name()));
            }
            self.commit_if_unchanged(transaction).await?;
        }
    }

    /// Returns some of the groups that `group` overtakes, and that have no mark yet.
    fn newly_overtaken(&self, group: &Group) -> Vec<Group> {
        let own = &group.first().header;
        let destination = own.spec.route().results.path();
        let is_candidate = |entry: &Entry| {
            let is_first = entry.header.spec.step.as_ref().is_none_or(|step| step.position == 0);
            entry.publication.is_some() && is_first && entry.header.created_ms < own.created_ms
        };

        let mut overtaken = Vec::new();
        for (id, stored) in self.select(is_candidate) {
            let spec = &stored.entry.header.spec;
            if stored.delivery.overtaken_by.is_none()
                && overtaken.len() < MARKS_PER_WRITE
                && spec.route().results.path() == destination
                && let Ok(earlier) = self.group(spec.group_id(id))
                && group.overtakes(&earlier)
            {
                overtaken.push(earlier);
            }
        }
        overtaken
    }
}
