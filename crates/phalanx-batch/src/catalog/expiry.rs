//! Deletes finished batches after seven days, and abandoned submissions after one.
//!
//! No wall clock takes part, because a wrong one would delete results early. The cluster state instead counts the hours
//! for which each batch has not changed. A node adds an hour once its monotonic clock has seen the counts unchanged
//! for that long, so time during which the cluster is down does not count.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::BatchId;
use tokio::time::sleep;

use super::layout::{decode, encode};
use super::{Catalog, Entry};
use crate::error::BatchError;
use crate::model::BatchState;

/// The key of the [`Ages`]. It has no root, so a merge reports no conflict for it.
const AGES: &str = "batch-ages\0";

const HOUR: Duration = Duration::from_secs(3_600);

/// For each batch that can expire, the revision of its last change and the whole hours since.
type Ages = BTreeMap<BatchId, (u64, u32)>;

/// Returns the hours after which a batch expires in its current state.
fn lifetime(entry: &Entry) -> Option<u32> {
    match entry.state() {
        BatchState::Submitting => Some(24),
        state => state.is_finished().then_some(7 * 24),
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
        for (id, stored) in self.select(|entry| lifetime(entry).is_some()) {
            let changed = stored.settings_revision.max(stored.progress_revision);
            let age = before.get(&id).filter(|age| age.0 == changed);
            let hours = age.map_or(0, |(_, hours)| hours.saturating_add(1));
            ages.insert(id, (changed, hours));
            if lifetime(&stored.entry).is_some_and(|lifetime| hours >= lifetime) {
                expired.push((id, stored));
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
        for (id, stored) in expired {
            self.0.state.commit(self.removal(id, &stored).await?).await?;
            tracing::info!(batch = stored.root.spec.name, "deleted an expired batch");
        }
        Ok(())
    }
}
