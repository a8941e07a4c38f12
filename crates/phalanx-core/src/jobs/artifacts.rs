//! The records from which the storage of artifacts learns which ones are in use, and on which workers.

use phalanx_base::NodeId;
use phalanx_batch::internal::JobTables;
use phalanx_node_core::internal::Records;
use phalanx_supervision::InstanceRecord;

use super::quotas::reservations;
use super::records::{HISTORY, INSTANCES, JOB_RECORDS, JOBS};

/// A job's record has its stable spec, which restarts and reverts use, and which may be older than its history.
pub(crate) const TABLES: JobTables =
    JobTables { specs: [JOBS, HISTORY, JOB_RECORDS], placements, reservations };

fn placements(records: &Records, job: &str) -> Vec<(NodeId, u64)> {
    let placed = records.children(INSTANCES, job).into_iter().filter_map(|(_, stored)| {
        let record = postcard::from_bytes::<InstanceRecord>(&stored.value).ok()?;
        Some((record.place.filter(|_| record.state.is_live())?.node, stored.revision))
    });
    placed.collect()
}
