//! The list of storage workers in the cluster state, and the choice among them.

use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::ChunkHash;
use phalanx_node::internal::{RecordTable, Records};

use super::policy::{REPLICAS, worker_score};

/// The [`Stage`] of each storage worker, as one byte.
pub(super) const TABLE: RecordTable = RecordTable::new("file-stores");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Active = 0,
    /// Refuses writes, while its chunks are copied.
    Retiring = 1,
    /// Other nodes have all of its chunks, and it deletes its own.
    Emptying = 2,
}

/// A worker on the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) node: NodeId,
    pub(super) stage: Stage,
    pub(super) revision: u64,
}

/// Returns the list in the local replica.
pub(super) fn listed(records: &Records) -> Vec<Listed> {
    let workers = records.list(TABLE).into_iter().filter_map(|(name, record)| {
        let stage = match record.value.first() {
            Some(1) => Stage::Retiring,
            Some(2) => Stage::Emptying,
            _ => Stage::Active,
        };
        Some(Listed { node: NodeId::new(&name).ok()?, stage, revision: record.revision })
    });
    workers.collect()
}

pub(super) fn in_stage(workers: &[Listed], stage: Stage) -> Vec<NodeId> {
    workers.iter().filter(|worker| worker.stage == stage).map(|worker| worker.node.clone()).collect()
}

/// Returns the workers that get new files, or none if the control nodes do.
pub(super) fn writable(workers: &[Listed]) -> Vec<NodeId> {
    Some(in_stage(workers, Stage::Active)).filter(|active| active.len() >= REPLICAS).unwrap_or_default()
}

/// Returns storage workers in the order in which they are chosen for a chunk.
pub(super) fn rank(hash: &ChunkHash, nodes: &[NodeId]) -> Vec<NodeId> {
    let mut nodes = nodes.to_vec();
    nodes.shared_sort_by_cached_key(|node| worker_score(hash, node));
    nodes
}
