//! Records which results have reached their destination, so that none is delivered over a newer one.
//!
//! A batch is *overtaken* once a later run of the same work has delivered to the same place. Any file there may then be a
//! newer result, even an old file that the later run has found to be up to date.

use std::time::Duration;

use phalanx_consensus::Transaction;
use phalanx_jobs::items::BatchId;

use super::layout::{DELIVERED, Delivered, OVERTAKEN, SETTINGS, child_key, encode};
use super::{Catalog, Group, Stored};
use crate::model::BatchState;
use crate::model::entry::Entry;
use crate::model::error::BatchError;
use crate::model::options::TrackedOutput;

/// The number of batches that one transaction marks as overtaken.
const MARKS_PER_WRITE: usize = 64;

/// Returns whether two batches are runs of the same version of a schedule, or of the same definition.
fn is_same_work(one: &Entry, other: &Entry) -> bool {
    let identity = |entry: &Entry| entry.header.spec.fields.get::<TrackedOutput>().ok()??.identity;
    let is_same_schedule = one.template.is_some() && one.template == other.template;
    is_same_schedule || (identity(one).is_some() && identity(one) == identity(other))
}

/// Returns whether a batch can be retried, or is being retried.
fn has_setback(entry: &Entry) -> bool {
    let state = entry.state();
    let is_retriable = entry.failed() > 0 || state.is_finished();
    state != BatchState::Succeeded && (is_retriable || entry.header.round > 0)
}

impl Group {
    /// Returns the name of a later batch that has overtaken this one.
    pub(crate) fn overtaken_by(&self) -> Option<&str> {
        self.members[0].1.delivery.overtaken_by.as_deref()
    }
}

impl Catalog {
    /// Returns the time since `group` was submitted.
    pub(crate) fn age(&self, group: &Group) -> Duration {
        Duration::from_millis(self.0.clock.unix_ms().saturating_sub(group.first().header.created_ms))
    }

    /// Returns whether newer work may have delivered before `group`, even if that has not overtaken it. That holds for a
    /// retry, and for a run whose schedule has been applied again.
    pub(crate) fn may_be_late(&self, group: &Group) -> bool {
        group.round() > 0 || group.first().template.is_some_and(|template| self.is_released(template))
    }

    /// Returns the latest *rival* of `group`: an earlier batch with the same destination that is not overtaken,
    /// and whose retry could still deliver.
    pub(crate) fn latest_rival(&self, group: &Group) -> Option<Group> {
        let earlier_groups = self.earlier_groups(group, |_| true);
        let rivals =
            earlier_groups.filter(|earlier| earlier.members.iter().any(|(_, it)| has_setback(&it.entry)));
        rivals.max_by_key(|rival| rival.first().header.created_ms)
    }

    /// Records the delivered results of some batches. Returns false if one of those batches has changed.
    pub(crate) async fn record_deliveries(
        &self,
        changes: &[(BatchId, &Stored, Delivered)],
    ) -> Result<bool, BatchError> {
        let mut transaction = Transaction::new();
        for (id, stored, delivered) in changes {
            let key = child_key(*id, DELIVERED);
            transaction = match stored.delivery.revision {
                Some(revision) => transaction.if_revision(&key, revision),
                None => transaction.if_absent(&key),
            };
            transaction = transaction
                .if_revision(child_key(*id, SETTINGS), stored.settings_revision)
                .put(key, encode(delivered));
        }

        self.commit_if_unchanged(transaction).await
    }

    /// Marks the batches that `group` overtakes. The marks stay if `group` is removed.
    pub(crate) async fn mark_overtaken(&self, group: &Group) -> Result<(), BatchError> {
        loop {
            let same_work = self.earlier_groups(group, |entry| is_same_work(entry, group.first()));
            let overtaken = Vec::from_iter(same_work.take(MARKS_PER_WRITE));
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

    /// Returns the earlier groups that publish to the destination of `group`, are not marked as overtaken, and whose first
    /// batch `is_wanted`.
    fn earlier_groups(
        &self,
        group: &Group,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> impl Iterator<Item = Group> {
        let own = &group.first().header;
        let destination = own.spec.route().results.path();
        let is_candidate = |entry: &Entry| {
            let is_first = entry.header.spec.step.as_ref().is_none_or(|step| step.position == 0);
            entry.publication.is_some() && is_first && entry.header.created_ms < own.created_ms
        };

        self.select(is_candidate).into_iter().filter_map(move |(id, stored)| {
            let spec = &stored.entry.header.spec;
            let is_match = stored.delivery.overtaken_by.is_none()
                && spec.route().results.path() == destination
                && is_wanted(&stored.entry);
            if is_match { self.group(spec.group_id(id)).ok() } else { None }
        })
    }
}
