//! Views of what the workers reported: the health of a set, and the sets that only workers know.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;

use super::{Inventory, Keeper};
use crate::cluster::KnownSet;
use crate::health::{OrphanedSet, ReplicaHealth, SetHealth, ShardHealth};
use crate::name::SetName;
use crate::policy::Policy;
use crate::replica_set::{Orders, Places, ReplicaState};
use crate::shard::{Part, PartOf};

/// The replica states that one worker reported. The default value describes an older worker that does not
/// track replica states.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ReplicaStates {
    /// The state and the number of quarantined objects of each listed shard.
    pub shards: BTreeMap<PartOf, (ReplicaState, u64)>,
    /// The replica state of every shard that is not listed in `shards`.
    pub others: ReplicaState,
}

impl Default for ReplicaStates {
    fn default() -> Self {
        Self { shards: BTreeMap::new(), others: ReplicaState::InSync }
    }
}

impl ReplicaStates {
    pub(super) fn shard(&self, shard: &PartOf) -> (ReplicaState, u64) {
        self.shards.get(shard).copied().unwrap_or((self.others, 0))
    }

    /// Whether the worker explicitly reports a replica of this shard that has finished its initial copy. The
    /// replica may be empty.
    pub(super) fn lists_filled(&self, shard_id: &PartOf) -> bool {
        self.shards.get(shard_id).is_some_and(|(state, _)| *state != ReplicaState::Filling)
    }
}

impl Keeper {
    /// Records a worker's replica states. Call it after [`handle_report`](Self::handle_report).
    #[doc(hidden)]
    pub fn handle_states(&mut self, worker: &NodeId, states: ReplicaStates) {
        if let Some(inventory) = self.inventories.get_mut(worker) {
            inventory.states = states;
        }
    }

    /// Returns whether a report of this worker is recorded.
    #[doc(hidden)]
    #[must_use]
    pub fn has_report(&self, worker: &NodeId) -> bool {
        self.inventories.contains_key(worker)
    }

    /// Returns the health of a set. A worker without a report counts as unreachable.
    #[doc(hidden)]
    #[must_use]
    pub fn health(&self, set: &SetName, known: &KnownSet) -> SetHealth {
        let health_of = |(shard, shard_config): (Part, &Orders)| {
            self.shard_health(&PartOf { set: set.clone(), part: shard }, &shard_config.places)
        };
        SetHealth {
            policy: known.policy.clone(),
            shards: Part::all().zip(&known.parts).map(health_of).collect(),
        }
    }

    pub(super) fn shard_health(&self, shard_id: &PartOf, replica_set: &Places) -> ShardHealth {
        let replica = |worker: &NodeId| {
            let inventory = self.inventories.get(worker);
            let state = inventory.map(|inventory| inventory.states.shard(shard_id));
            ReplicaHealth {
                worker: worker.clone(),
                is_present: replica_set.present.contains(worker),
                state: state.map(|(state, _)| state),
                size: inventory
                    .and_then(|inventory| inventory.replicas.get(shard_id))
                    .map(|(_, size)| *size)
                    .unwrap_or_default(),
                damaged: state.map_or(0, |(_, damaged)| damaged),
            }
        };
        ShardHealth { part: shard_id.part, replicas: replica_set.readers().map(replica).collect() }
    }

    /// Returns whether a worker knows that a data set of this name was once removed, while `policy` does not
    /// record that removal. If so, the data of the removed set is being merged with that of the current one.
    #[doc(hidden)]
    #[must_use]
    pub fn has_unrecorded_removal(&self, set: &SetName, policy: &Policy) -> bool {
        Part::all().any(|shard| {
            let shard_id = PartOf { set: set.clone(), part: shard };
            self.replicas(&shard_id).any(|(_, shard_config, _)| shard_config.floor > policy.floor)
        })
    }

    /// Returns the data sets that have objects or records on the workers, but are not in `known`.
    #[doc(hidden)]
    #[must_use]
    pub fn orphans(&self, known: &BTreeSet<SetName>) -> Vec<OrphanedSet> {
        let replicas = self.inventories.values().flat_map(|inventory| &inventory.replicas);
        let held = replicas.filter(|(_, (_, size))| size.objects > 0).map(|(shard_id, _)| &shard_id.set);
        let sets: SortedSet<&SetName> = held.filter(|set| !known.contains(set)).collect();
        sets.into_iter().map(|set| self.orphan(set)).collect()
    }

    pub(super) fn orphan(&self, set: &SetName) -> OrphanedSet {
        let (mut policy, mut unreachable) = (Policy::new(1), BTreeSet::new());
        let (mut objects, mut bytes, mut retention) = (0, 0, SortedSet::new());
        let mut missing_shards = Vec::new();
        for shard in Part::all() {
            let shard_id = PartOf { set: set.clone(), part: shard };
            let (shard_config, size) = (self.newest(&shard_id, &Orders::default()), self.fullest(&shard_id));
            let replica_count =
                u8::try_from(shard_config.places.present.len()).unwrap_or(u8::MAX).min(Policy::COPIES_MAX);
            policy.copies = policy.copies.max(replica_count);
            policy.floor = policy.floor.max(shard_config.floor);
            retention.extend(self.replicas(&shard_id).map(|(_, shard_config, _)| shard_config.keep_ms));
            unreachable.extend(
                shard_config.places.readers().filter(|it| !self.inventories.contains_key(*it)).cloned(),
            );
            let is_held = |inventory: &Inventory| {
                inventory.replicas.contains_key(&shard_id) || inventory.states.lists_filled(&shard_id)
            };
            missing_shards.extend((!self.inventories.values().any(is_held)).then_some(shard));
            objects += size.objects;
            bytes += size.bytes;
        }
        // If the replicas disagree, the longest retention is the safest one to suggest.
        policy.keep_ms = retention.last().copied().flatten().filter(|_| !retention.contains(&None));
        let missed_removal = |inventory: &Inventory| {
            let mut replicas = inventory.replicas.iter().filter(|(shard_id, _)| shard_id.set == *set);
            replicas.any(|(_, (shard_config, size))| size.objects > 0 && shard_config.floor < policy.floor)
        };
        let outdated = self.inventories.iter().filter(|(_, inventory)| missed_removal(inventory));
        let outdated = outdated.map(|(worker, _)| worker.clone()).collect();
        OrphanedSet { set: set.clone(), policy, objects, bytes, unreachable, missing_shards, outdated }
    }
}
