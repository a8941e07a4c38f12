//! Each set's policy and replica sets in the cluster state. Every object request needs them, so they are
//! cached in decoded form.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_data::{KnownSet, Orders, Part, Places, PlacesNumber, Policy, SetName};
use phalanx_node_core::internal::{ControlContext, Record, RecordObserver, RecordTable, Records, Write};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const POLICIES: RecordTable = RecordTable::new("data-sets");
/// The replica sets of each data set's shards. If a record is outdated, for example after a restore, the
/// workers report the newer replica sets.
const REPLICA_SETS: RecordTable = POLICIES.child("data-places");

/// The stored encoding of the replica sets of all shards of a set. Each worker's name appears only once.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ReplicaSetsRecord {
    workers: Vec<NodeId>,
    /// The replica set of each shard: its version number, its current members and its former members. The
    /// members are stored as indexes into `workers`.
    shards: Vec<(PlacesNumber, Vec<u16>, Vec<u16>)>,
}

impl ReplicaSetsRecord {
    fn new(shards: &[Places]) -> Self {
        let workers: SortedSet<&NodeId> = shards.iter().flat_map(Places::readers).collect();
        let workers: Vec<NodeId> = workers.into_iter().cloned().collect();
        let indexes = |members: &BTreeSet<NodeId>| {
            let index =
                |worker| workers.binary_search(worker).ok().and_then(|index| u16::try_from(index).ok());
            members.iter().filter_map(index).collect()
        };
        let shard = |replica_sets: &Places| {
            (replica_sets.number, indexes(&replica_sets.present), indexes(&replica_sets.former))
        };
        let shards = shards.iter().map(shard).collect();
        Self { workers, shards }
    }

    fn replica_sets(&self) -> Vec<Places> {
        let workers = |indexes: &[u16]| {
            indexes.iter().filter_map(|index| self.workers.get(usize::from(*index)).cloned()).collect()
        };
        let shard = |(number, present, former): &(PlacesNumber, Vec<u16>, Vec<u16>)| Places {
            number: *number,
            present: workers(present),
            former: workers(former),
        };
        self.shards.iter().map(shard).collect()
    }
}

fn encode_replica_sets(shards: &[Places]) -> Vec<u8> {
    let record = postcard::to_vec(&ReplicaSetsRecord::new(shards));
    record.expect("names and numbers always encode")
}

pub(super) fn put_replica_sets(write: Write, set: &SetName, shards: &[Places]) -> Write {
    write.put(REPLICA_SETS, set.as_str(), encode_replica_sets(shards))
}

pub(super) fn put_policy(write: Write, set: &SetName, policy: &Policy) -> Write {
    write.put(POLICIES, set.as_str(), postcard::to_vec(policy).expect("strings and numbers always encode"))
}

/// A decoded set, and the policy and replica set records from which it was decoded.
struct CachedSet {
    records: (Record, Option<Record>),
    known: Arc<KnownSet>,
}

/// This control node's copy of the policies and replica sets of all sets.
pub(crate) struct SetCatalog {
    records: Records,
    cache: Mutex<SortedMap<SetName, CachedSet>>,
    changes: watch::Receiver<()>,
}

impl SetCatalog {
    /// Adds the tables to a control node.
    pub(super) fn start(cx: &mut ControlContext) -> Self {
        let (sender, changes) = watch::channel(());
        let observer = Arc::new(ChangeObserver(sender));
        cx.observed_table(POLICIES, observer.clone());
        cx.observed_table(REPLICA_SETS, observer);
        Self { records: cx.control.records.clone(), cache: Mutex::default(), changes }
    }

    /// Returns a watch that is notified of every change of the catalog.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.clone()
    }

    /// Returns all sets, including removed ones. A policy in the format of a newer version is skipped.
    pub(super) fn list(&self) -> Vec<(SetName, Policy)> {
        let decode = |(name, record): (String, Record)| {
            Some((SetName::new(&name).ok()?, postcard::from_bytes(&record.value).ok()?))
        };
        self.records.list(POLICIES).into_iter().filter_map(decode).collect()
    }

    pub(super) fn set(&self, name: &SetName) -> Option<Arc<KnownSet>> {
        // Read the policy first, so that a set that was created again never has its old replica sets.
        let records =
            (self.records.get(POLICIES, name.as_str())?, self.records.get(REPLICA_SETS, name.as_str()));
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = cache.get(name).filter(|cached| cached.records == records) {
            return Some(cached.known.clone());
        }
        let policy: Policy = postcard::from_bytes(&records.0.value).ok()?;
        let stored = records.1.as_ref().and_then(|record| postcard::from_bytes(&record.value).ok());
        let mut replica_sets = stored.as_ref().map(ReplicaSetsRecord::replica_sets).unwrap_or_default();
        replica_sets.resize(Part::all().count(), Places::default());
        let orders = |places| Orders { places, floor: policy.floor, keep_ms: policy.keep_ms };
        let known = Arc::new(KnownSet { parts: replica_sets.into_iter().map(orders).collect(), policy });
        cache.insert(name.clone(), CachedSet { records, known: known.clone() });
        Some(known)
    }

    /// Returns a set, and an empty write that commits only if the set is still unchanged.
    pub(super) fn set_for_update(&self, name: &SetName) -> (Option<Arc<KnownSet>>, Write) {
        let unchanged = |write: Write, table| {
            let revision = self.records.get(table, name.as_str()).map(|record| record.revision);
            write.if_revision(table, name.as_str(), revision)
        };
        let write = [POLICIES, REPLICA_SETS].into_iter().fold(Write::new(), unchanged);
        (self.set(name), write)
    }
}

struct ChangeObserver(watch::Sender<()>);

impl RecordObserver for ChangeObserver {
    fn changed(&self, _: &str, _: Option<&Bytes>) {
        self.0.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_sets_are_encoded_with_each_name_once() {
        let workers: Vec<NodeId> = (0..100).map(|number| format!("disk-{number}").parse().unwrap()).collect();
        let shard = |number: usize| Places {
            number: PlacesNumber { count: number as u64, lot: 7 },
            present: (0..7).map(|at| workers[(number * 3 + at) % 100].clone()).collect(),
            former: [workers[(number * 3 + 9) % 100].clone()].into(),
        };
        let shards: Vec<Places> = (0..64).map(shard).collect();
        let encoded = encode_replica_sets(&shards);
        assert!(encoded.len() < 4_000, "{}", encoded.len());
        assert_eq!(postcard::from_bytes::<ReplicaSetsRecord>(&encoded).unwrap().replica_sets(), shards);
    }
}
