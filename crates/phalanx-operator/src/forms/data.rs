//! JSON views of data objects and sets. Keys may be added, but existing ones never change.

use std::collections::BTreeMap;

use phalanx::NodeId;
use phalanx_data::{Entry, ObjectName, OrphanedSet, Policy, SetHealth, SetName, ShardHealth, What};
use serde_json::{Value, json};

use super::time;

/// Returns the JSON view of an object's write time, size and digest.
#[must_use]
pub fn entry(entry: &Entry) -> Value {
    let (bytes, digest) = match entry.what {
        What::Object { bytes, digest } => (Some(bytes), Some(digest.to_string())),
        _ => (None, None),
    };
    json!({"written": time(entry.stamp.ms), "bytes": bytes, "blake3": digest})
}

/// Returns the JSON view of an object, including its name.
#[must_use]
pub fn object(name: &ObjectName, of: &Entry) -> Value {
    let mut view = entry(of);
    view["name"] = name.as_str().into();
    view
}

/// Returns the JSON view of a set and its replication policy.
#[must_use]
pub fn set(name: &SetName, policy: &Policy) -> Value {
    json!({
        "set": name.as_str(),
        "copies": policy.copies,
        "spread": policy.spread.as_ref().map(ToString::to_string),
        "rank": policy.rank.to_string(),
        "where": policy.selector.to_string(),
        "keep_seconds": policy.keep_ms.map(|ms| ms / 1_000),
        "replace_after_seconds": policy.replace_after_ms / 1_000,
        "avoided": policy.avoided.iter().map(|worker| worker.as_str()).collect::<Vec<_>>(),
    })
}

/// The totals of one worker's replicas of a set.
#[derive(Default)]
struct WorkerTotals {
    shards: usize,
    leaving: usize,
    behind: usize,
    filling: usize,
    damaged: u64,
    objects: u64,
    bytes: u64,
    responds: bool,
}

fn worker_totals(shards: &[ShardHealth]) -> BTreeMap<&NodeId, WorkerTotals> {
    let mut worker_totals: BTreeMap<&NodeId, WorkerTotals> = BTreeMap::new();
    for shard in shards {
        let sum = shard.size().sum;
        for replica in &shard.replicas {
            let totals = worker_totals.entry(&replica.worker).or_default();
            totals.responds = replica.state.is_some();
            totals.shards += usize::from(replica.is_present);
            totals.leaving += usize::from(!replica.is_present);
            totals.behind += usize::from(replica.is_present && totals.responds && replica.size.sum != sum);
            totals.filling += usize::from(replica.is_present && replica.is_filling());
            totals.damaged += replica.damaged;
            totals.objects += replica.size.objects;
            totals.bytes += replica.size.bytes;
        }
    }
    worker_totals
}

/// Returns the JSON view of a set's health, with the totals of each worker's replicas.
#[must_use]
pub fn health(name: &SetName, health: &SetHealth) -> Value {
    let SetHealth { policy, shards, .. } = health;
    let worker = |(worker, totals): (&NodeId, WorkerTotals)| {
        json!({
            "node": worker.as_str(), "parts": totals.shards, "leaving": totals.leaving, "behind": totals.behind,
            "filling": totals.filling, "damaged": totals.damaged, "objects": totals.objects, "bytes": totals.bytes,
            "answers": totals.responds,
        })
    };
    let complete =
        shards.iter().filter(|shard| shard.complete_replicas() >= usize::from(policy.copies)).count();
    let unavailable: Vec<u8> = health.unavailable().map(|shard| shard.part.number()).collect();
    let mut view = set(name, policy);
    view["state"] = match (unavailable.is_empty(), complete == shards.len()) {
        (false, _) => "unavailable",
        (true, false) => "degraded",
        (true, true) => "healthy",
    }
    .into();
    view["objects"] = shards.iter().map(|shard| shard.size().objects).sum::<u64>().into();
    view["bytes"] = shards.iter().map(|shard| shard.size().bytes).sum::<u64>().into();
    view["parts"] = shards.len().into();
    view["parts_whole"] = complete.into();
    view["unavailable"] = unavailable.into();
    view["workers"] = worker_totals(shards).into_iter().map(worker).collect();
    view
}

/// Returns the JSON view of a set that workers hold but the control nodes have no record of.
#[must_use]
pub fn orphan(orphan: &OrphanedSet) -> Value {
    json!({
        "set": orphan.set.as_str(),
        "copies": orphan.policy.copies,
        "keep_seconds": orphan.policy.keep_ms.map(|ms| ms / 1_000),
        "objects": orphan.objects,
        "bytes": orphan.bytes,
        "unreachable": orphan.unreachable.iter().map(NodeId::as_str).collect::<Vec<_>>(),
        "missing_shards": orphan.missing_shards.iter().map(|shard| shard.number()).collect::<Vec<_>>(),
        "outdated": orphan.outdated.iter().map(NodeId::as_str).collect::<Vec<_>>(),
    })
}
