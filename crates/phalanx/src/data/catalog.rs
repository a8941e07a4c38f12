//! An in-memory mirror of each set's policy and replica sets. Every write needs them, so they are kept
//! decoded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::NodeId;
use phalanx_data::{KnownSet, Orders, Part, Places, PlacesNumber, Policy, SetName};
use phalanx_metadata::{Entry, Rule};
use phalanx_node::internal::{Mirror, TableSpec};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The metadata table of each set's policy. The last writer wins.
pub(crate) const POLICIES: TableSpec = ("data-sets", Rule::LastWriter);
/// The metadata table that stores the replica sets of each data set's shards. The last writer wins. If an
/// entry is outdated, the workers report the newer replica sets.
pub(crate) const REPLICA_SETS: TableSpec = ("data-places", Rule::LastWriter);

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
        let workers: BTreeSet<&NodeId> = shards.iter().flat_map(Places::readers).collect();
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

/// Encodes the replica sets of all shards for the metadata table.
pub(super) fn encode_replica_sets(shards: &[Places]) -> Vec<u8> {
    let record = postcard::to_stdvec(&ReplicaSetsRecord::new(shards));
    record.expect("names and numbers always encode")
}

#[derive(Default)]
struct Tables {
    policies: BTreeMap<SetName, Policy>,
    replica_sets: BTreeMap<SetName, Vec<Places>>,
    /// A cache that combines each data set's policy with the replica sets of its shards. It is filled on
    /// demand.
    joined: BTreeMap<SetName, Arc<KnownSet>>,
}

/// This control node's mirror of the policies and replica sets of all sets.
pub(crate) struct SetCatalog {
    tables: Mutex<Tables>,
    changes: watch::Sender<u64>,
}

impl SetCatalog {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { tables: Mutex::default(), changes: watch::Sender::new(0) })
    }

    /// Returns a `Mirror` that keeps this catalog up to date with the metadata table of data set policies.
    pub(crate) fn policies_mirror(self: &Arc<Self>) -> Arc<dyn Mirror> {
        Arc::new(PoliciesMirror(self.clone()))
    }

    /// Returns an observer that copies each change of the metadata's replica set table into this catalog.
    pub(crate) fn replica_sets_mirror(self: &Arc<Self>) -> Arc<dyn Mirror> {
        Arc::new(ReplicaSetsMirror(self.clone()))
    }

    /// Returns a watch on a counter that increases with every change of the catalog.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn list(&self) -> Vec<(SetName, Policy)> {
        self.tables().policies.iter().map(|(name, policy)| (name.clone(), policy.clone())).collect()
    }

    pub(super) fn set(&self, name: &SetName) -> Option<Arc<KnownSet>> {
        let mut tables = self.tables();
        if let Some(joined) = tables.joined.get(name) {
            return Some(joined.clone());
        }
        let policy = tables.policies.get(name)?.clone();
        let mut replica_sets = tables.replica_sets.get(name).cloned().unwrap_or_default();
        replica_sets.resize(Part::all().count(), Places::default());
        let orders =
            |replica_sets| Orders { places: replica_sets, floor: policy.floor, keep_ms: policy.keep_ms };
        let joined = Arc::new(KnownSet { parts: replica_sets.into_iter().map(orders).collect(), policy });
        tables.joined.insert(name.clone(), joined.clone());
        Some(joined)
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut Tables)) {
        change(&mut self.tables());
        self.changes.send_modify(|number| *number += 1);
    }
}

/// Decodes the value of a metadata entry. Returns `None` for the format of a newer version.
fn read<T: for<'de> Deserialize<'de>>(entry: &Entry<'_>) -> Option<T> {
    postcard::from_bytes(entry.value).ok()
}

struct PoliciesMirror(Arc<SetCatalog>);

impl Mirror for PoliciesMirror {
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        let Ok(name) = SetName::new(name) else { return };
        self.0.change(|tables| {
            tables.joined.remove(&name);
            match entry.and_then(|entry| read(&entry)) {
                Some(policy) => drop(tables.policies.insert(name, policy)),
                None => drop(tables.policies.remove(&name)),
            }
        });
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let policies =
            entries.filter_map(|entry| Some((SetName::new(entry.key.name()).ok()?, read(&entry)?)));
        self.0.change(|tables| {
            tables.joined.clear();
            tables.policies = policies.collect();
        });
    }
}

struct ReplicaSetsMirror(Arc<SetCatalog>);

impl Mirror for ReplicaSetsMirror {
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        let Ok(name) = SetName::new(name) else { return };
        self.0.change(|tables| {
            tables.joined.remove(&name);
            match entry.and_then(|entry| read::<ReplicaSetsRecord>(&entry)) {
                Some(record) => drop(tables.replica_sets.insert(name, record.replica_sets())),
                None => drop(tables.replica_sets.remove(&name)),
            }
        });
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let replica_sets = entries.filter_map(|entry| {
            Some((SetName::new(entry.key.name()).ok()?, read::<ReplicaSetsRecord>(&entry)?.replica_sets()))
        });
        self.0.change(|tables| {
            tables.joined.clear();
            tables.replica_sets = replica_sets.collect();
        });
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
