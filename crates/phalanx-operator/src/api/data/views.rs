//! The JSON views of objects and sets. Keys may be added, but existing ones never change.

use phalanx::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_data::{Entry, Kept, OrphanedSet, Policy, SetHealth, SetName, ShardHealth, What};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::forms::time;

/// A version of an object. A removal has neither `bytes` nor `blake3`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ObjectVersion {
    pub blake3: Option<String>,
    pub bytes: Option<u64>,
    pub written: String,
}

impl From<&Entry> for ObjectVersion {
    fn from(entry: &Entry) -> Self {
        let (bytes, blake3) = match entry.what {
            What::Object { bytes, digest } => (Some(bytes), Some(digest.to_string())),
            _ => (None, None),
        };
        Self { blake3, bytes, written: time(entry.stamp.ms) }
    }
}

// The fields are sorted like the keys of all JSON output, because `phalanx data ls` serializes them directly.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ObjectView {
    pub blake3: Option<String>,
    pub bytes: Option<u64>,
    pub name: String,
    pub written: String,
}

impl ObjectView {
    #[must_use]
    pub fn new(name: &str, entry: &Entry) -> Self {
        let ObjectVersion { blake3, bytes, written } = entry.into();
        Self { blake3, bytes, name: name.to_owned(), written }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StoredObject {
    #[serde(flatten)]
    pub object: ObjectView,
    /// The workers that have acknowledged the write.
    pub workers: Vec<String>,
}

impl StoredObject {
    #[must_use]
    pub fn new(name: &str, stored: &Kept) -> Self {
        Self { object: ObjectView::new(name, &stored.entry), workers: names(&stored.workers) }
    }
}

/// A set and its replication policy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DataSetView {
    pub set: String,
    /// The number of replicas of each object.
    #[serde(rename = "copies")]
    pub replicas: u8,
    pub spread: Option<String>,
    pub rank: String,
    pub r#where: String,
    pub keep_seconds: Option<u64>,
    /// The exact retention period. Only an operation that runs in the caller returns it.
    #[serde(skip)]
    pub keep_ms: Option<u64>,
    pub replace_after_seconds: u64,
    /// The workers that are excluded from the set.
    pub avoided: Vec<String>,
}

impl DataSetView {
    pub(super) fn new(name: &SetName, policy: &Policy) -> Self {
        Self {
            set: name.to_string(),
            replicas: policy.copies,
            spread: policy.spread.as_ref().map(ToString::to_string),
            rank: policy.rank.to_string(),
            r#where: policy.selector.to_string(),
            keep_seconds: policy.keep_ms.map(|ms| ms / 1_000),
            keep_ms: policy.keep_ms,
            replace_after_seconds: policy.replace_after_ms / 1_000,
            avoided: names(&policy.avoided),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DataSetHealth {
    #[serde(flatten)]
    pub policy: DataSetView,
    /// One of healthy, degraded and unavailable.
    pub state: String,
    pub objects: u64,
    pub bytes: u64,
    /// The number of shards.
    #[serde(rename = "parts")]
    pub shards: usize,
    /// The number of fully replicated shards.
    #[serde(rename = "parts_whole")]
    pub complete_shards: usize,
    /// The unavailable shards, whose objects may be missing.
    pub unavailable: Vec<u8>,
    /// The number of complete, reachable replicas of each shard, by shard number.
    #[serde(default)]
    pub shard_replicas: Vec<usize>,
    pub workers: Vec<WorkerReplicas>,
}

impl DataSetHealth {
    pub(super) fn new(name: &SetName, health: &SetHealth) -> Self {
        let SetHealth { policy, shards, .. } = health;
        let complete_shards =
            shards.iter().filter(|shard| shard.complete_replicas() >= usize::from(policy.copies)).count();
        let unavailable: Vec<u8> = health.unavailable().map(|shard| shard.part.number()).collect();
        let state = match (unavailable.is_empty(), complete_shards == shards.len()) {
            (false, _) => "unavailable",
            (true, false) => "degraded",
            (true, true) => "healthy",
        };
        Self {
            policy: DataSetView::new(name, policy),
            state: state.to_owned(),
            objects: shards.iter().map(|shard| shard.size().objects).sum(),
            bytes: shards.iter().map(|shard| shard.size().bytes).sum(),
            shards: shards.len(),
            complete_shards,
            unavailable,
            shard_replicas: shards.iter().map(ShardHealth::complete_replicas).collect(),
            workers: worker_totals(shards),
        }
    }
}

/// The totals of one worker's replicas of a set.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct WorkerReplicas {
    pub node: String,
    /// The number of shards that are assigned to the worker.
    #[serde(rename = "parts")]
    pub shards: usize,
    /// The number of replicas that are moving to another worker.
    pub leaving: usize,
    /// The number of replicas that differ from the other replicas of their shard.
    pub behind: usize,
    /// The number of replicas that are still receiving their data.
    pub filling: usize,
    /// The number of damaged objects.
    pub damaged: u64,
    pub objects: u64,
    pub bytes: u64,
    /// Whether the worker is reachable.
    #[serde(rename = "answers")]
    pub is_reachable: bool,
}

fn worker_totals(shards: &[ShardHealth]) -> Vec<WorkerReplicas> {
    let mut workers: SortedMap<&NodeId, WorkerReplicas> = SortedMap::new();
    for shard in shards {
        let sum = shard.size().sum;
        for replica in &shard.replicas {
            let totals = workers.entry(&replica.worker).or_default();
            totals.is_reachable = replica.state.is_some();
            totals.shards += usize::from(replica.is_present);
            totals.leaving += usize::from(!replica.is_present);
            totals.behind +=
                usize::from(replica.is_present && totals.is_reachable && replica.size.sum != sum);
            totals.filling += usize::from(replica.is_present && replica.is_filling());
            totals.damaged += replica.damaged;
            totals.objects += replica.size.objects;
            totals.bytes += replica.size.bytes;
        }
    }
    workers.into_iter().map(|(node, totals)| WorkerReplicas { node: node.to_string(), ..totals }).collect()
}

/// A set that workers hold but the control nodes have no record of.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct OrphanedSetView {
    pub set: String,
    /// The number of replicas that the workers hold.
    #[serde(rename = "copies")]
    pub replicas: u8,
    pub keep_seconds: Option<u64>,
    pub objects: u64,
    pub bytes: u64,
    pub unreachable: Vec<String>,
    pub missing_shards: Vec<u8>,
    /// The workers that hold a removed set of the same name.
    pub outdated: Vec<String>,
}

impl From<OrphanedSet> for OrphanedSetView {
    fn from(orphan: OrphanedSet) -> Self {
        Self {
            set: orphan.set.to_string(),
            replicas: orphan.policy.copies,
            keep_seconds: orphan.policy.keep_ms.map(|ms| ms / 1_000),
            objects: orphan.objects,
            bytes: orphan.bytes,
            unreachable: names(&orphan.unreachable),
            missing_shards: orphan.missing_shards.iter().map(|shard| shard.number()).collect(),
            outdated: names(&orphan.outdated),
        }
    }
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
    nodes.into_iter().map(ToString::to_string).collect()
}
