//! Deletes finished batches after their retention, and abandoned submissions after a day.
//!
//! A pipeline expires as a whole. A template expires an hour after its schedule and its last run are gone. A run
//! without a retention stays for as long as its schedule keeps it.
//!
//! No wall clock takes part, because a wrong one would delete results early. The cluster state instead counts the hours
//! for which each batch has not changed. A node adds an hour once its monotonic clock has seen the counts unchanged
//! for that long, so time during which the cluster is down does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::BatchId;
use tokio::time::sleep;

use super::layout::{decode, encode};
use super::{Catalog, Group};
use crate::model::BatchState;
use crate::model::entry::Phase;
use crate::model::error::BatchError;
use crate::model::retention::Retention;

/// The key of the [`Ages`].
const AGES: &str = "batch-ages\0";

pub(super) const HOUR: Duration = Duration::from_secs(3_600);

/// For each batch that can expire, the revision of its last change and the whole hours since.
type Ages = BTreeMap<BatchId, (u64, u32)>;

impl Group {
    /// Returns the longest retention of the batches, unless none has set one.
    pub(super) fn retention(&self) -> Option<Duration> {
        let periods = || self.members.iter().map(|(_, stored)| stored.entry.header.spec.retention());
        periods().flatten().next().and(periods().map(|it| it.unwrap_or(Retention::DEFAULT)).max())
    }

    /// Returns the revision of the last change or result.
    pub(super) fn revision(&self) -> u64 {
        self.members.iter().map(|(_, it)| it.settings_revision.max(it.progress_revision)).max().unwrap_or(0)
    }
}

/// Returns the hours after which a batch expires in its current state.
fn lifetime(
    group: &Group,
    templates_in_use: &BTreeSet<BatchId>,
    kept_runs: Option<&BTreeSet<BatchId>>,
) -> Option<u32> {
    let is_kept = group.first().template.is_some() && kept_runs.is_none_or(|runs| runs.contains(&group.id));
    let retention = group.retention().or((!is_kept).then_some(Retention::DEFAULT));
    match (group.first().header.phase, group.state()) {
        (Phase::Template, _) => None,
        _ if group.is_abandoned() => Some(24),
        (Phase::Released, _) => (!templates_in_use.contains(&group.id)).then_some(1),
        (_, BatchState::Submitting) => Some(24),
        (_, state) => {
            retention.filter(|_| state.is_finished())?.as_secs().div_ceil(HOUR.as_secs()).try_into().ok()
        }
    }
}

impl Catalog {
    pub(super) async fn expire(self) {
        let mut entries = self.entries();
        // Without batches there is no timer.
        while entries.wait_for(|entries| !entries.is_empty()).await.is_ok() {
            if let Err(error) = self.count_hour(async { sleep(HOUR).await }).await {
                tracing::debug!(%error, "cannot delete expired batches; retrying in an hour");
            }
        }
    }

    /// Waits for `hour`, and counts it unless another node has counted one meanwhile.
    pub(super) async fn count_hour(&self, hour: impl Future) -> Result<(), BatchError> {
        let before = self.0.state.local_entry(AGES.to_owned()).await;
        hour.await;
        let (revision, before) = before?.map(|ages| (ages.revision, decode::<Ages>(&ages.value))).unzip();
        let before = before.and_then(Result::ok).unwrap_or_default();
        self.catch_up().await?;
        let (mut ages, mut expired) = (Ages::new(), Vec::new());
        let groups = self.all_groups(|_| true);
        let templates_in_use = groups.iter().filter_map(|group| group.first().template).collect();
        let kept_runs = crate::schedule::kept_runs(&self.0.state).await?;
        // A batch that this node cannot read may be a run of any template.
        let is_complete = self.0.cache.contents.borrow().unreadable.is_empty();
        for group in groups.into_iter().filter(|group| is_complete || !group.first().is_template()) {
            let (id, Some(lifetime)) = (group.id, lifetime(&group, &templates_in_use, kept_runs.as_ref()))
            else {
                continue;
            };
            let changed = group.revision();
            let age = before.get(&id).filter(|age| age.0 == changed);
            let hours = age.map_or(0, |(_, hours)| hours.saturating_add(1));
            ages.insert(id, (changed, hours));
            if hours >= lifetime {
                expired.push(group);
            }
        }
        if ages == before {
            return Ok(());
        }
        let unchanged = match revision {
            Some(revision) => Transaction::new().if_revision(AGES, revision),
            None => Transaction::new().if_absent(AGES),
        };
        match self.0.state.commit(unchanged.put(AGES, encode(&ages))).await {
            Err(StateError::ConditionFailed { .. }) => return Ok(()),
            counted => counted?,
        };
        for group in expired {
            self.remove_expired(&group).await?;
        }
        Ok(())
    }

    pub(super) async fn remove_expired(&self, group: &Group) -> Result<(), BatchError> {
        self.0.state.commit(self.removal(group).await?).await?;
        tracing::info!(batch = group.name(), "deleted an expired batch");
        Ok(())
    }
}
