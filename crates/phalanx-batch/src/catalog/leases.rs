//! Removes the batches whose clients no longer renew their leases.
//!
//! A renewal rewrites the batch's settings. Each control node counts the consecutive ticks at which it has caught up and
//! found the settings unchanged, and a removal is conditional on their revision. No clock is read, so an outage, a
//! suspended machine or a wrong time never shortens a lease.

use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;
use tokio::time::{sleep, timeout};

use super::Catalog;
use crate::model::entry::Entry;
use crate::model::error::BatchError;

const TICK: Duration = Duration::from_secs(1);

/// For each batch with a lease, the revision of its settings and the time for which it has not changed.
pub(super) type Silences = SortedMap<BatchId, (u64, Duration)>;

/// Returns a batch's lease. A schedule's template and runs have no client.
fn lease(entry: &Entry) -> Option<Duration> {
    entry.header.spec.lease.filter(|_| !entry.is_template() && entry.template.is_none())
}

impl Catalog {
    pub(super) async fn expire_leases(self) {
        let (mut entries, mut silences) = (self.entries(), Silences::new());
        // Without leases there is no timer.
        while entries.wait_for(|entries| entries.values().any(|entry| lease(entry).is_some())).await.is_ok() {
            sleep(TICK).await;
            // A client cannot renew without a quorum, so its lease starts again after an outage.
            silences = match timeout(TICK, self.catch_up()).await {
                Ok(Ok(())) => self.count_tick(&silences).await,
                _ => Silences::new(),
            };
        }
    }

    /// Adds a tick to the silence of each unchanged batch, and removes those whose lease has expired.
    pub(super) async fn count_tick(&self, before: &Silences) -> Silences {
        let mut silences = Silences::new();
        for group in self.groups(|entry| lease(entry).is_some()) {
            let revision = group.members[0].1.settings_revision;
            let earlier = before.get(&group.id).filter(|(earlier, _)| *earlier == revision);
            let silence = earlier.map_or(Duration::ZERO, |(_, silence)| *silence + TICK);
            silences.insert(group.id, (revision, silence));
            if lease(group.first()).is_some_and(|lease| silence >= lease) {
                let remove =
                    async { Ok::<_, BatchError>(self.0.state.commit(self.removal(&group).await?).await?) };
                match remove.await {
                    Ok(_) => tracing::info!(batch = group.name(), "removed a batch whose client is gone"),
                    Err(error) => tracing::debug!(batch = group.name(), %error, "cannot end a lease"),
                }
            }
        }
        silences
    }
}
