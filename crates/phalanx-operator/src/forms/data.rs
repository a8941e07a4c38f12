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
    let mut form = entry(of);
    form["name"] = name.as_str().into();
    form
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
struct Share {
    parts: usize,
    leaving: usize,
    behind: usize,
    filling: usize,
    damaged: u64,
    objects: u64,
    bytes: u64,
    answers: bool,
}

fn shares(shards: &[ShardHealth]) -> BTreeMap<&NodeId, Share> {
    let mut shares: BTreeMap<&NodeId, Share> = BTreeMap::new();
    for shard in shards {
        let sum = shard.size().sum;
        for replica in &shard.replicas {
            let share = shares.entry(&replica.worker).or_default();
            share.answers = replica.state.is_some();
            share.parts += usize::from(replica.is_present);
            share.leaving += usize::from(!replica.is_present);
            share.behind += usize::from(replica.is_present && share.answers && replica.size.sum != sum);
            share.filling += usize::from(replica.is_present && replica.is_filling());
            share.damaged += replica.damaged;
            share.objects += replica.size.objects;
            share.bytes += replica.size.bytes;
        }
    }
    shares
}

/// Returns the JSON view of a set's health, with the totals of each worker's replicas.
#[must_use]
pub fn health(name: &SetName, health: &SetHealth) -> Value {
    let SetHealth { policy, shards, .. } = health;
    let worker = |(worker, share): (&NodeId, Share)| {
        json!({
            "node": worker.as_str(), "parts": share.parts, "leaving": share.leaving, "behind": share.behind,
            "filling": share.filling, "damaged": share.damaged, "objects": share.objects, "bytes": share.bytes,
            "answers": share.answers,
        })
    };
    let complete =
        shards.iter().filter(|shard| shard.complete_replicas() >= usize::from(policy.copies)).count();
    let unavailable: Vec<u8> = health.unavailable().map(|shard| shard.part.number()).collect();
    let mut form = set(name, policy);
    form["state"] = match (unavailable.is_empty(), complete == shards.len()) {
        (false, _) => "unavailable",
        (true, false) => "degraded",
        (true, true) => "healthy",
    }
    .into();
    form["objects"] = shards.iter().map(|shard| shard.size().objects).sum::<u64>().into();
    form["bytes"] = shards.iter().map(|shard| shard.size().bytes).sum::<u64>().into();
    form["parts"] = shards.len().into();
    form["parts_whole"] = complete.into();
    form["unavailable"] = unavailable.into();
    form["workers"] = shares(shards).into_iter().map(worker).collect();
    form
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
