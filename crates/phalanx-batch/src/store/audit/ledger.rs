//! The audit's records in the cluster state: one for each holder with lost files, and one for the scrub.
//!
//! The records are claims, so they cause no conflict in a merge, and snapshots lack them.

use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::internal::{ControlContext, RecordTable, Records, Write};
use serde::{Deserialize, Serialize};

use crate::store::transfer::encode;

const LOST: RecordTable = RecordTable::claims("file-losses");
const SCRUB: RecordTable = RecordTable::claims("file-scrub");

/// The name of the scrub's record, which is also the number of its format.
const PROGRESS: &str = "1";

#[derive(Default, Serialize, Deserialize)]
pub(in crate::store) struct ScrubProgress {
    /// The current holder and its last verified chunk, unless no scrub is in progress.
    pub(super) position: Option<(BatchId, Option<ChunkHash>)>,
    /// When the latest scrub began, in Unix milliseconds.
    pub(super) started_ms: Option<u64>,
    /// When the last scrub ended, in Unix milliseconds.
    pub(in crate::store) finished_ms: Option<u64>,
}

pub(in crate::store) struct Ledger(Records);

impl Ledger {
    pub(super) fn new(cx: &mut ControlContext) -> Self {
        cx.record_table(LOST);
        cx.record_table(SCRUB);
        Self(cx.control.records.clone())
    }

    /// Returns the holders with lost files. Some may have been removed since.
    pub(in crate::store) fn lost(&self) -> Vec<BatchId> {
        self.0.list(LOST).iter().flat_map(|(name, _)| u64::from_str_radix(name, 16)).map(BatchId).collect()
    }

    pub(in crate::store) fn is_lost(&self, holder: BatchId) -> bool {
        self.0.get(LOST, &holder.to_string()).is_some()
    }

    /// Returns whether the ledger has this outcome afterwards.
    pub(super) async fn set_lost(&self, holder: BatchId, is_lost: bool) -> bool {
        if self.is_lost(holder) == is_lost {
            return true;
        }

        let name = holder.to_string();
        let write = if is_lost {
            tracing::error!(batch = %holder, "no node has an intact copy of some files; see `phalanx doctor`");
            Write::new().put(LOST, &name, Vec::new())
        } else {
            Write::new().delete(LOST, &name)
        };
        self.0.commit(write).await.is_ok()
    }

    pub(in crate::store) fn scrub_progress(&self) -> ScrubProgress {
        self.0
            .get(SCRUB, PROGRESS)
            .and_then(|record| postcard::from_bytes(&record.value).ok())
            .unwrap_or_default()
    }

    /// Saves the progress if the cluster has a quorum. Otherwise the next coordinator repeats some work.
    pub(super) async fn save(&self, progress: &ScrubProgress) {
        drop(self.0.commit(Write::new().put(SCRUB, PROGRESS, encode(progress))).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_stable() {
        assert_eq!([LOST, SCRUB], ["file-losses", "file-scrub"].map(RecordTable::claims));
        assert_eq!(PROGRESS, "1");
        test_kit::check_vectors!("scrub": ScrubProgress);
    }
}
