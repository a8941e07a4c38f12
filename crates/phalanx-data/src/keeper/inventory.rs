//! Views of what the workers reported: the health of a set, and the sets that only workers know.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::NodeId;

use super::{Keeper, Shelf};
use crate::cluster::KnownSet;
use crate::health::{OrphanedSet, ReplicaHealth, SetHealth, ShardHealth};
use crate::name::SetName;
use crate::part::{Part, PartOf};
use crate::places::{Orders, Places, ReplicaState};
use crate::policy::Policy;

/// The replica states that one worker reported. The default describes a worker of a version without them.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ReplicaStates {
    /// The state and the number of quarantined objects of each listed shard.
    pub shards: BTreeMap<PartOf, (ReplicaState, u64)>,
    /// The state of every other shard.
    pub others: ReplicaState,
}

impl Default for ReplicaStates {
    fn default() -> Self {
        Self { shards: BTreeMap::new(), others: ReplicaState::InSync }
    }
}

impl ReplicaStates {
    pub(super) fn of(&self, of: &PartOf) -> (ReplicaState, u64) {
        self.shards.get(of).copied().unwrap_or((self.others, 0))
    }

    /// Whether the worker names this shard as one of its filled replicas, even if that is empty.
    pub(super) fn lists_filled(&self, of: &PartOf) -> bool {
        self.shards.get(of).is_some_and(|(state, _)| *state != ReplicaState::Filling)
    }
}

impl Keeper {
    /// Records a worker's replica states. Call it after [`handle_report`](Self::handle_report).
    #[doc(hidden)]
    pub fn handle_states(&mut self, worker: &NodeId, states: ReplicaStates) {
        if let Some(shelf) = self.shelves.get_mut(worker) {
            shelf.states = states;
        }
    }

    /// Returns the health of a set. A worker without a report counts as unreachable.
    #[doc(hidden)]
    #[must_use]
    pub fn health(&self, set: &SetName, known: &KnownSet) -> SetHealth {
        let shard = |(part, orders): (Part, &Orders)| {
            self.shard_health(&PartOf { set: set.clone(), part }, &orders.places)
        };
        SetHealth { policy: known.policy.clone(), shards: Part::all().zip(&known.parts).map(shard).collect() }
    }

    pub(super) fn shard_health(&self, of: &PartOf, places: &Places) -> ShardHealth {
        let replica = |worker: &NodeId| {
            let shelf = self.shelves.get(worker);
            let state = shelf.map(|shelf| shelf.states.of(of));
            ReplicaHealth {
                worker: worker.clone(),
                is_present: places.present.contains(worker),
                state: state.map(|(state, _)| state),
                size: shelf.and_then(|shelf| shelf.copies.get(of)).map(|(_, size)| *size).unwrap_or_default(),
                damaged: state.map_or(0, |(_, damaged)| damaged),
            }
        };
        ShardHealth { part: of.part, replicas: places.readers().map(replica).collect() }
    }

    /// Whether a worker knows of a removal of the set that the policy lacks, so that two sets of one name are being merged.
    #[doc(hidden)]
    #[must_use]
    pub fn has_unrecorded_removal(&self, set: &SetName, policy: &Policy) -> bool {
        Part::all().any(|part| {
            let of = PartOf { set: set.clone(), part };
            self.copies(&of).any(|(_, orders, _)| orders.floor > policy.floor)
        })
    }

    /// Returns the sets that have objects or records on the workers, but are not in `known`.
    #[doc(hidden)]
    #[must_use]
    pub fn orphans(&self, known: &BTreeSet<SetName>) -> Vec<OrphanedSet> {
        let replicas = self.shelves.values().flat_map(|shelf| &shelf.copies);
        let held = replicas.filter(|(_, (_, size))| size.objects > 0).map(|(of, _)| &of.set);
        let sets: BTreeSet<&SetName> = held.filter(|set| !known.contains(set)).collect();
        sets.into_iter().map(|set| self.orphan(set)).collect()
    }

    pub(super) fn orphan(&self, set: &SetName) -> OrphanedSet {
        let (mut policy, mut unreachable) = (Policy::new(1), BTreeSet::new());
        let (mut objects, mut bytes, mut retention) = (0, 0, BTreeSet::new());
        let mut missing_shards = Vec::new();
        for part in Part::all() {
            let of = PartOf { set: set.clone(), part };
            let (orders, size) = (self.newest(&of, &Orders::default()), self.fullest(&of));
            let copies = u8::try_from(orders.places.present.len()).unwrap_or(u8::MAX).min(Policy::COPIES_MAX);
            policy.copies = policy.copies.max(copies);
            policy.floor = policy.floor.max(orders.floor);
            retention.extend(self.copies(&of).map(|(_, orders, _)| orders.keep_ms));
            unreachable.extend(orders.places.readers().filter(|it| !self.shelves.contains_key(*it)).cloned());
            let is_held = |shelf: &Shelf| shelf.copies.contains_key(&of) || shelf.states.lists_filled(&of);
            missing_shards.extend((!self.shelves.values().any(is_held)).then_some(part));
            objects += size.objects;
            bytes += size.bytes;
        }
        // If the replicas disagree, the longest retention is the safest one to suggest.
        policy.keep_ms = retention.last().copied().flatten().filter(|_| !retention.contains(&None));
        let missed_removal = |shelf: &Shelf| {
            let mut replicas = shelf.copies.iter().filter(|(of, _)| of.set == *set);
            replicas.any(|(_, (orders, size))| size.objects > 0 && orders.floor < policy.floor)
        };
        let outdated = self.shelves.iter().filter(|(_, shelf)| missed_removal(shelf));
        let outdated = outdated.map(|(worker, _)| worker.clone()).collect();
        OrphanedSet { set: set.clone(), policy, objects, bytes, unreachable, missing_shards, outdated }
    }
}
