//! The repair coordinator: monitors the replicas of sets, and decides where to place them.
//!
//! The coordinator has no I/O and no clock. Its I/O driver reports the workers and their replicas, asks for
//! the next [steps](Step), executes them, and reports the results. Two coordinators may act at once: the
//! higher-numbered replica set wins at every worker, and a replica is released only under the replica set for
//! which it was found redundant. A conflict therefore costs extra copying, but loses no data.

mod chooser;
mod inventory;
mod placement;
mod rebalance;
mod repair;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use phalanx_base::{Labels, NodeId, NodeStatus};

use crate::name::SetName;
use crate::policy::Policy;
use crate::replica_set::{Orders, Places, PlacesNumber, ReplicaState};
use crate::shard::{Part, PartOf};
use crate::store::Size;
use crate::wire::CopyReport;

pub use inventory::ReplicaStates;
pub use tally::Tally;

/// A worker that can store replicas, as the cluster lists it.
#[derive(Debug, Clone, PartialEq)]
pub struct DataWorker {
    /// The worker's name.
    pub node: NodeId,
    /// The worker's labels.
    pub labels: Labels,
    /// The worker's status.
    pub status: NodeStatus,
    /// The worker's resource utilization.
    pub metrics: phalanx_placement::Metrics,
}

/// An action that the repair coordinator asks its I/O driver to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Persist a new replica set for a shard.
    Place(PartOf, Places),
    /// Copy the entries that one replica lacks from another replica.
    Give {
        /// The shard to synchronize.
        of: PartOf,
        /// The worker that sends the entries.
        from: NodeId,
        /// The worker that receives the entries.
        to: NodeId,
    },
    /// Send a replica its shard's current configuration, such as a new floor or retention period.
    Tell {
        /// The shard whose configuration is sent.
        of: PartOf,
        /// The worker that holds the replica.
        worker: NodeId,
    },
    /// Delete a former replica whose entries the current replicas all have.
    Release {
        /// The shard of the replica.
        of: PartOf,
        /// The worker that holds the former replica.
        worker: NodeId,
    },
    /// Mark a replica as filled or filling. Do this before the [`Place`](Self::Place) that follows it.
    Mark {
        /// The shard of the replica.
        of: PartOf,
        /// The worker that joins the replica set.
        worker: NodeId,
        /// Whether the shard is new, so that an empty replica has everything.
        filled: bool,
    },
    /// Copy everything from these replicas, and then mark the receiver as in sync.
    Fill {
        /// The shard to fill.
        of: PartOf,
        /// The workers to copy from, the one with the most entries first.
        from: Vec<NodeId>,
        /// The worker whose replica is filled.
        to: NodeId,
    },
    /// Replace the quarantined objects of a replica.
    Heal {
        /// The shard with the damaged replica.
        of: PartOf,
        /// The first worker to try as a source.
        from: NodeId,
        /// The worker with the damaged replica.
        to: NodeId,
    },
}

/// A worker's last reported replicas and capacity.
#[derive(Debug, Clone, Default)]
struct Inventory {
    replicas: BTreeMap<PartOf, (Orders, Size)>,
    bytes: u64,
    bytes_max: u64,
    states: ReplicaStates,
}

impl Inventory {
    /// Returns the worker's free capacity in bytes.
    fn free(&self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// Returns the used fraction of the worker's capacity.
    fn fullness(&self) -> f64 {
        if self.bytes_max == 0 { 1.0 } else { self.bytes as f64 / self.bytes_max as f64 }
    }
}

/// The repair coordinator: plans placement and repair for all sets that one control node is responsible for.
#[derive(Debug, Default)]
pub struct Keeper {
    workers: BTreeMap<NodeId, DataWorker>,
    inventories: BTreeMap<NodeId, Inventory>,
    /// The time since which each worker with replicas has been unreachable.
    unreachable_since: BTreeMap<NodeId, Instant>,
    /// Comparisons that copied nothing, by shard, source and receiver. Each holds the replica set's number
    /// and the polling round in which it ended.
    empty_syncs: BTreeMap<(PartOf, NodeId, NodeId), (PlacesNumber, u64)>,
    /// The number of polling rounds so far: calls of [`handle_workers`](Self::handle_workers).
    rounds: u64,
    /// The former replicas that were released, each with the number of the replica set at that time.
    released: BTreeMap<(PartOf, NodeId), PlacesNumber>,
    /// The replica sets that workers returned for a [`Step::Tell`]. Reports omit those of empty shards.
    returned_replica_sets: BTreeMap<PartOf, BTreeMap<NodeId, Places>>,
    /// The entry counts of the previous round, for [`tally`](Self::tally).
    previous_counts: tally::PreviousCounts,
    /// The time until which earlier moves have used up the rebalancing rate.
    rebalanced_until: Option<Instant>,
}

impl Keeper {
    /// Replaces the list of reachable workers, and starts a new polling round.
    pub fn handle_workers(&mut self, workers: impl IntoIterator<Item = DataWorker>) {
        let workers: BTreeMap<NodeId, DataWorker> =
            workers.into_iter().map(|worker| (worker.node.clone(), worker)).collect();
        self.rounds += 1;
        // Forget everything about a missing worker except its membership in replica sets.
        self.inventories.retain(|node, _| workers.contains_key(node));
        self.empty_syncs.retain(|(_, from, to), _| workers.contains_key(from) && workers.contains_key(to));
        self.released.retain(|(_, node), _| workers.contains_key(node));
        self.returned_replica_sets
            .values_mut()
            .for_each(|returned| returned.retain(|node, _| workers.contains_key(node)));
        self.unreachable_since.retain(|node, _| !workers.contains_key(node));
        self.workers = workers;
    }

    /// Records a worker's complete report of its replicas, used bytes and capacity.
    pub fn handle_report(&mut self, worker: &NodeId, replicas: Vec<CopyReport>, bytes: u64, bytes_max: u64) {
        let replicas = replicas.into_iter().map(|report| (report.of, (report.orders, report.size))).collect();
        self.inventories.insert(
            worker.clone(),
            Inventory { replicas, bytes, bytes_max, states: ReplicaStates::default() },
        );
    }

    /// Records the result of a [`Step::Give`]: `copied` entries were copied under the replica set `number`.
    pub fn handle_given(
        &mut self,
        shard_id: &PartOf,
        from: &NodeId,
        to: &NodeId,
        number: PlacesNumber,
        copied: u64,
    ) {
        let key = (shard_id.clone(), from.clone(), to.clone());
        match copied {
            0 => drop(self.empty_syncs.insert(key, (number, self.rounds))),
            _ => drop(self.empty_syncs.remove(&key)),
        }
    }

    /// Records the replica set that a worker returned for a [`Step::Tell`].
    #[doc(hidden)]
    pub fn handle_told(&mut self, shard_id: &PartOf, worker: &NodeId, replica_set: Places) {
        self.returned_replica_sets.entry(shard_id.clone()).or_default().insert(worker.clone(), replica_set);
    }

    /// Records that a former replica was released under the replica set `number`.
    pub fn handle_released(&mut self, shard_id: &PartOf, worker: &NodeId, number: PlacesNumber) {
        self.released.insert((shard_id.clone(), worker.clone()), number);
        if let Some(inventory) = self.inventories.get_mut(worker) {
            inventory.replicas.remove(shard_id);
        }
    }

    /// Forgets a set that this control node no longer coordinates.
    pub fn handle_let_go(&mut self, set: &SetName) {
        self.empty_syncs.retain(|(shard_id, ..), _| shard_id.set != *set);
        self.released.retain(|(shard_id, _), _| shard_id.set != *set);
        self.returned_replica_sets.retain(|shard_id, _| shard_id.set != *set);
        self.previous_counts.retain(|shard_id, _| shard_id.set != *set);
    }

    /// Plans the next steps for a set. `may_replace` is whether an unreachable worker may be declared lost;
    /// pass `false` if this control node may itself be cut off.
    pub fn steps(
        &mut self,
        now: Instant,
        (set, policy, shard_configs): (&SetName, &Policy, &[Orders]),
        may_replace: bool,
        seed: u64,
    ) -> Vec<Step> {
        // A worker that was never seen counts as unreachable from now on, since this node may have just taken
        // over the set.
        for worker in shard_configs.iter().flat_map(|shard_config| shard_config.places.readers()) {
            if !self.is_reachable(worker) {
                self.unreachable_since.entry(worker.clone()).or_insert(now);
            }
        }
        let mut steps = Vec::new();
        let mut chooser = chooser::WorkerChooser::new(self, policy, shard_configs, seed);
        let mut budget = rebalance::Budget::new(now, self.rebalanced_until, shard_configs);
        for (shard, shard_config) in Part::all().zip(shard_configs) {
            let shard_id = PartOf { set: set.clone(), part: shard };
            let known = self.newest(&shard_id, shard_config);
            let is_behind =
                |known: &Orders| known.floor < shard_config.floor || known.keep_ms != shard_config.keep_ms;
            let behind = self
                .replicas(&shard_id)
                .filter(|(worker, known, _)| self.is_reachable(worker) && is_behind(known));
            steps.extend(
                behind.map(|(worker, ..)| Step::Tell { of: shard_id.clone(), worker: worker.clone() }),
            );
            let unlisted = self.unlisted_holders(&shard_id, &known.places).into_iter();
            steps.extend(unlisted.map(|worker| Step::Tell { of: shard_id.clone(), worker: worker.clone() }));
            let mut replica_set =
                self.plan_replica_set(now, &shard_id, policy, &known, may_replace, &mut chooser);
            if replica_set == shard_config.places {
                replica_set = self
                    .rebalanced(&shard_id, policy, &replica_set, &mut chooser, &mut budget)
                    .unwrap_or(replica_set);
            }
            if replica_set != shard_config.places {
                self.mark_joining(&shard_id, &known.places, &replica_set, &mut steps);
                steps.push(Step::Place(shard_id, replica_set));
            } else if !replica_set.present.is_empty() {
                self.repair(&shard_id, &replica_set, policy.is_removed, &mut steps);
            }
        }
        self.rebalanced_until = Some(budget.until);
        steps
    }

    /// Returns the newest shard configuration that the metadata or any worker knows.
    fn newest(&self, shard_id: &PartOf, shard_config: &Orders) -> Orders {
        let mut newest = shard_config.clone();
        for (_, known, _) in self.replicas(shard_id) {
            newest.learn(known);
        }
        for replica_set in self.returned_replica_sets.get(shard_id).into_iter().flat_map(BTreeMap::values) {
            if replica_set.number > newest.places.number {
                newest.places = replica_set.clone();
            }
        }
        newest
    }

    /// Returns the workers outside the replica set that have a filled replica of an empty, degraded shard,
    /// and were not queried yet.
    ///
    /// Such a worker may know a newer replica set than metadata that was rolled back.
    fn unlisted_holders(&self, shard_id: &PartOf, replica_set: &Places) -> Vec<&NodeId> {
        if replica_set.present.iter().all(|worker| self.is_filled(shard_id, worker))
            || self.replicas(shard_id).next().is_some()
        {
            return Vec::new();
        }
        let was_queried = |worker: &NodeId| {
            self.returned_replica_sets.get(shard_id).is_some_and(|returned| returned.contains_key(worker))
        };
        let holders =
            self.inventories.iter().filter(|(_, inventory)| inventory.states.lists_filled(shard_id));
        let holders = holders.map(|(worker, _)| worker);
        holders
            .filter(|worker| replica_set.readers().all(|it| it != *worker) && !was_queried(worker))
            .collect()
    }

    /// Returns every replica of a shard that any worker has reported.
    fn replicas<'k>(
        &'k self,
        shard_id: &'k PartOf,
    ) -> impl Iterator<Item = (&'k NodeId, &'k Orders, &'k Size)> + 'k {
        self.inventories.iter().filter_map(|(worker, inventory)| {
            let (shard_config, size) = inventory.replicas.get(shard_id)?;
            Some((worker, shard_config, size))
        })
    }

    /// Returns the state of a replica, or `None` if its worker is unreachable.
    fn state(&self, shard_id: &PartOf, worker: &NodeId) -> Option<ReplicaState> {
        Some(self.inventories.get(worker).filter(|_| self.is_reachable(worker))?.states.shard(shard_id).0)
    }

    fn is_filling(&self, shard_id: &PartOf, worker: &NodeId) -> bool {
        self.state(shard_id, worker) == Some(ReplicaState::Filling)
    }

    /// Whether the worker is reachable and its replica is not filling.
    fn is_filled(&self, shard_id: &PartOf, worker: &NodeId) -> bool {
        self.is_reachable(worker) && !self.is_filling(shard_id, worker)
    }

    /// Returns the number of quarantined objects in a replica.
    fn damaged(&self, shard_id: &PartOf, worker: &NodeId) -> u64 {
        self.inventories.get(worker).map_or(0, |inventory| inventory.states.shard(shard_id).1)
    }

    fn is_reachable(&self, worker: &NodeId) -> bool {
        self.workers.contains_key(worker)
    }

    /// Returns the size of a worker's replica, or `None` if the worker is unreachable.
    fn size(&self, shard_id: &PartOf, worker: &NodeId) -> Option<Size> {
        let inventory = self.inventories.get(worker).filter(|_| self.is_reachable(worker))?;
        Some(inventory.replicas.get(shard_id).map(|(_, size)| *size).unwrap_or_default())
    }

    /// Returns the size of the shard's replica with the most entries.
    fn fullest(&self, shard_id: &PartOf) -> Size {
        self.replicas(shard_id).map(|(.., size)| *size).max_by_key(|size| size.entries).unwrap_or_default()
    }

    /// Whether a reachable worker has too little free space for the data that its replica lacks.
    fn lacks_capacity(&self, shard_id: &PartOf, worker: &NodeId) -> bool {
        let free = self.inventories.get(worker).map_or(0, Inventory::free);
        let lacking = |size: Size| self.fullest(shard_id).disk_bytes().saturating_sub(size.disk_bytes());
        self.size(shard_id, worker).is_some_and(|size| lacking(size) > free)
    }

    /// Whether all current replicas are reachable and have equal sums.
    fn are_equal(&self, shard_id: &PartOf, present: &BTreeSet<NodeId>) -> bool {
        let mut sums = present.iter().map(|worker| self.size(shard_id, worker).map(|size| size.sum));
        let first = sums.next().flatten();
        first.is_some() && sums.all(|sum| sum == first)
    }

    fn unreachable_for(&self, now: Instant, worker: &NodeId) -> Duration {
        self.unreachable_since
            .get(worker)
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(*since))
    }
}

#[cfg(test)]
mod tests;
