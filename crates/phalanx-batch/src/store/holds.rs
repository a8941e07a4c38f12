//! The holds with which backups and restores delay the deletion of chunks.
//!
//! A backup commits its hold before it takes its snapshot. A node reads the holds after it has seen that chunks are no
//! longer needed. So either the node finds the hold, or the snapshot does not need the chunks either.
//!
//! Holds are claims: snapshots lack them, and a restore ends them in the step that adds the restored holders.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_consensus::internal::Obstacle;
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::{RecordError, RecordTable, Records, Write};
use tokio::time::sleep;

use super::Files;
use super::shares::Entries;
use super::transfer::encode;
use crate::model::backup::Hold;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;

pub(super) const TABLE: RecordTable = RecordTable::claims("file-holds");

const TICK: Duration = Duration::from_secs(30);

/// How long a hold lasts without a renewal.
const LEASE: Duration = Duration::from_secs(300);

/// The suffix and the lifetime of the hold that keeps the uploads of a failed restore for a second attempt.
const RESUMABLE: &str = "-resumable";
const RESUMABLE_LEASE: Duration = Duration::from_secs(3_600);

fn decode(value: &[u8]) -> Option<Hold> {
    postcard::from_bytes(value).ok()
}

fn not_written(error: RecordError) -> BatchError {
    match error {
        RecordError::State(error) => error.into(),
        error => BatchError::unavailable(error),
    }
}

/// Returns those of `holders` that are known to have no hold.
pub(super) async fn without_hold(records: &Records, mut holders: BTreeSet<BatchId>) -> BTreeSet<BatchId> {
    if records.catch_up().await.is_err() {
        holders.clear();
    }
    for (_, record) in records.list(TABLE) {
        let held = decode(&record.value).and_then(|hold| hold.holders);
        holders.retain(|id| held.as_ref().is_some_and(|held| !held.contains(id)));
    }
    holders
}

/// Ends a hold. That of a restore continues without the existing batches, so that their removal frees space.
fn ending(name: &str, hold: Option<Hold>, entries: &Entries) -> Write {
    let write = Write::new().delete(TABLE, name);
    let Some(mut hold) = hold.filter(|it| it.is_restore && !name.ends_with(RESUMABLE)) else { return write };
    if let Some((holders, entries)) = hold.holders.as_mut().zip(entries.get()) {
        for (id, entry) in entries.borrow().iter() {
            holders.remove(&entry.header.spec.group_id(*id));
        }
    }
    write.put(TABLE, &format!("{name}{RESUMABLE}"), encode(&hold))
}

/// Deletes the holds that are no longer renewed. An outage restarts their leases.
pub(super) async fn expire(records: Records, entries: Entries) {
    let (mut changes, mut ages) = (records.changes(), SortedMap::new());
    loop {
        // Without holds there is no timer.
        while records.list(TABLE).is_empty() {
            if changes.changed().await.is_err() {
                return;
            }
        }
        sleep(TICK).await;
        let before = std::mem::take(&mut ages);
        if records.catch_up().await.is_err() {
            continue;
        }
        for (name, record) in records.list(TABLE) {
            let age = before.get(&record.revision).map_or(Duration::ZERO, |age| *age + TICK);
            ages.insert(record.revision, age);
            let removal = ending(&name, decode(&record.value), &entries).if_revision(
                TABLE,
                &name,
                Some(record.revision),
            );
            if age >= if name.ends_with(RESUMABLE) { RESUMABLE_LEASE } else { LEASE }
                && records.commit(removal).await.is_ok()
            {
                tracing::info!("the hold of an interrupted backup or restore on its files has expired");
            }
        }
    }
}

impl Files {
    /// Returns whether a backup may need a holder's chunks. Call it after the commit that has released them.
    pub(crate) async fn is_held(&self, holder: BatchId) -> bool {
        without_hold(&self.director.records, [holder].into()).await.is_empty()
    }

    pub(super) async fn begin_hold(&self, hold: &Hold) -> Result<(), BatchError> {
        if hold.is_restore && self.state.local_status().obstacle == Some(Obstacle::NoState) {
            // If another node has state, the hold goes to that node's group instead.
            let _ = self.state.create().await;
        }
        self.releases.enable(&feature::BACKUPS).await?;
        self.commit_hold(Write::new().put(TABLE, &hold.id.to_string(), encode(hold))).await
    }

    pub(super) async fn renew_hold(&self, hold: &Hold) -> Result<(), BatchError> {
        let (records, name) = (&self.director.records, hold.id.to_string());
        records.catch_up().await.map_err(not_written)?;
        let message = "the cluster no longer keeps the files for this command, because the command was \
                       disconnected for too long, or the state was recovered or restored; run it again";
        let current =
            records.get(TABLE, &name).ok_or_else(|| BatchError::new(BatchErrorKind::NotFound, message))?;
        let unchanged = Write::new().if_revision(TABLE, &name, Some(current.revision));
        self.commit_hold(unchanged.put(TABLE, &name, encode(hold))).await
    }

    pub(super) async fn end_hold(&self, id: u64) -> Result<(), BatchError> {
        let (records, name) = (&self.director.records, id.to_string());
        records.catch_up().await.map_err(not_written)?;
        let hold = records.get(TABLE, &name).and_then(|record| decode(&record.value));
        self.commit_hold(ending(&name, hold, &self.replicas.local.signals.entries)).await
    }

    async fn commit_hold(&self, write: Write) -> Result<(), BatchError> {
        self.director.records.commit(write).await.map(drop).map_err(not_written)
    }
}
