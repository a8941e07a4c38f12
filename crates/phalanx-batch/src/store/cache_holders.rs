//! The holders of the result cache. Each user has one for each week, and only whole ones are removed.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Entropy;
use phalanx_consensus::internal::{LosingVersion, View};
use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::BatchId;
use phalanx_node::WallClock;
use phalanx_node::internal::{ControlContext, RecordError, RecordTable, Records, Write};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::transfer::encode;

const TABLE: RecordTable = RecordTable::new("result-cache");

/// The prefix of the table's keys in the cluster state.
const PREFIX: &str = "core/result-cache/";

/// The format number that begins each record.
const FORMAT: u8 = 1;

const WEEK_MS: u64 = 7 * 24 * 3_600_000;

/// The number of weeks for which a holder outlives its own week.
const WEEKS_KEPT: u64 = 4;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// The time that the nodes get to free an evicted holder's space, before the next one is evicted.
const EVICTION_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub(super) struct CacheHolder {
    pub(super) id: BatchId,
    pub(super) owner: String,
    /// The number of weeks since 1970.
    pub(super) week: u64,
}

fn decode(value: &[u8]) -> Option<CacheHolder> {
    postcard::from_bytes(value.strip_prefix(&[FORMAT])?).ok()
}

fn record_name(owner: &str, week: u64) -> String {
    format!("{week:08}-{:.32}", blake3::hash(owner.as_bytes()).to_hex().as_str())
}

/// Returns the deletion of all holders of a user whose holder has lost a merge. The others may have results that the lost
/// one had replaced.
fn drop_cache(view: &View, losing: &LosingVersion) -> Result<Option<Transaction>, StateError> {
    let owner_of = |key: &str| key.rsplit_once('-').map(|(_, owner)| owner.to_owned());
    let owner = losing.keys().next().and_then(|key| owner_of(key));

    let mut deletion = Transaction::new();
    for entry in view.entries(PREFIX)? {
        if owner_of(&entry.key) == owner {
            deletion = deletion.delete(entry.key);
        }
    }
    Ok(Some(deletion))
}

/// Returns the holders that are not batches, with `None` for a record that this version cannot read.
pub(super) fn storage_ids(records: &Records) -> Vec<Option<BatchId>> {
    let caches = records.list(TABLE).into_iter().map(|(_, record)| Some(decode(&record.value)?.id));
    caches.chain(crate::model::artifact::storage_ids(records)).collect()
}

#[derive(Clone)]
pub(super) struct CacheHolders {
    records: Records,
    clock: Arc<dyn WallClock>,
    entropy: Arc<dyn Entropy>,
}

impl CacheHolders {
    /// Starts removing holders when they expire, and whenever `shortages` changes.
    pub(super) fn start(cx: &mut ControlContext, shortages: watch::Receiver<()>) -> Self {
        cx.record_table(TABLE);
        cx.spawn(cx.control.state.clone().resolve_conflicts(|root| root.starts_with(PREFIX), drop_cache));

        let (clock, entropy) = (cx.node.environment.wall_clock.clone(), cx.node.environment.entropy.clone());
        let holders = Self { records: cx.control.records.clone(), clock, entropy };
        cx.spawn(holders.clone().evict(shortages));
        holders
    }

    pub(super) fn week(&self) -> u64 {
        self.clock.unix_ms() / WEEK_MS
    }

    /// Returns the holders of one user or of all, from the newest.
    pub(super) fn list(&self, owner: Option<&str>) -> Vec<CacheHolder> {
        let all = self.records.list(TABLE).into_iter().rev().filter_map(|(_, record)| decode(&record.value));
        all.filter(|holder| owner.is_none_or(|owner| holder.owner == owner)).collect()
    }

    /// Returns the holder to which a user's results are written, and creates it if necessary. That is the one of this week,
    /// unless a wrong clock has created a later one, whose entries would hide the new ones.
    pub(super) async fn current(&self, owner: &str) -> Option<BatchId> {
        let latest = self.list(Some(owner)).first().map_or(0, |holder| holder.week);
        let week =
            if phalanx_base::planted!("cache-follows-clock") { self.week() } else { self.week().max(latest) };
        let name = record_name(owner, week);
        if self.records.get(TABLE, &name).is_none() {
            let holder = CacheHolder { id: BatchId(self.entropy.bits64()), owner: owner.to_owned(), week };
            let write =
                Write::new().if_revision(TABLE, &name, None).put(TABLE, &name, encode(&(FORMAT, holder)));
            if self.records.commit(write).await == Err(RecordError::Conflict) {
                self.records.catch_up().await.ok()?;
            }
        }
        Some(decode(&self.records.get(TABLE, &name)?.value)?.id)
    }

    pub(super) async fn remove(&self, selected: impl Fn(&CacheHolder) -> bool) -> Result<(), RecordError> {
        for holder in self.list(None).iter().filter(|holder| selected(holder)) {
            self.records.commit(Write::new().delete(TABLE, &record_name(&holder.owner, holder.week))).await?;
        }
        Ok(())
    }

    async fn evict(self, mut shortages: watch::Receiver<()>) {
        let mut changes = self.records.changes();
        loop {
            while self.list(None).is_empty() {
                if changes.changed().await.is_err() {
                    return;
                }
                shortages.mark_unchanged();
            }
            let first_kept = tokio::select! {
                biased;
                Ok(()) = shortages.changed() => {
                    tracing::warn!("the disks for files are almost full; removing the oldest week of cached results");
                    self.list(None).last().map_or(0, |oldest| oldest.week + 1)
                }
                () = sleep(EXPIRY_INTERVAL) => self.week().saturating_sub(WEEKS_KEPT),
            };
            // The next shortage or expiry repeats a removal that fails.
            drop(self.remove(|holder| holder.week < first_kept).await);
            sleep(EVICTION_INTERVAL).await;
            shortages.mark_unchanged();
        }
    }
}
