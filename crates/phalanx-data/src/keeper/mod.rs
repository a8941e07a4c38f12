//! The repair coordinator: monitors the replicas of sets, and decides where to place them.
//!
//! The coordinator has no I/O and no clock. Its I/O driver reports the workers and their replicas, asks for
//! the next [steps](Step), executes them, and reports the results. Two coordinators may act at once: the
//! higher-numbered replica set wins at every worker, and a replica is released only under the replica set for
//! which it was found redundant. A conflict therefore costs extra copying, but loses no data.

mod choosing;
mod inventory;
mod placing;
mod rebalancing;
mod repair;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use phalanx_base::{Labels, NodeId, NodeStatus};

use crate::depot::Size;
use crate::name::SetName;
use crate::part::{Part, PartOf};
use crate::places::{Orders, Places, PlacesNumber, ReplicaState};
use crate::policy::Policy;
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
struct Shelf {
    copies: BTreeMap<PartOf, (Orders, Size)>,
    bytes: u64,
    bytes_max: u64,
    states: ReplicaStates,
}

impl Shelf {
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
    shelves: BTreeMap<NodeId, Shelf>,
    /// The time since which each worker with replicas has been unreachable.
    away: BTreeMap<NodeId, Instant>,
    /// Comparisons that copied nothing, by shard, source and receiver. Each holds the replica set's number
    /// and the polling round in which it ended.
    empty: BTreeMap<(PartOf, NodeId, NodeId), (PlacesNumber, u64)>,
    /// The number of polling rounds so far: calls of [`handle_workers`](Self::handle_workers).
    looks: u64,
    /// The former replicas that were released, each with the number of the replica set at that time.
    released: BTreeMap<(PartOf, NodeId), PlacesNumber>,
    /// The replica sets that workers returned for a [`Step::Tell`]. Reports omit those of empty shards.
    told: BTreeMap<PartOf, BTreeMap<NodeId, Places>>,
    /// The entry counts of the previous round, for [`tally`](Self::tally).
    before: tally::Before,
    /// The time until which earlier moves have used up the rebalancing rate.
    rebalanced_until: Option<Instant>,
}

impl Keeper {
    /// Replaces the list of reachable workers, and starts a new polling round.
    pub fn handle_workers(&mut self, workers: impl IntoIterator<Item = DataWorker>) {
        let workers: BTreeMap<NodeId, DataWorker> =
            workers.into_iter().map(|worker| (worker.node.clone(), worker)).collect();
        self.looks += 1;
        // Forget everything about a missing worker except its membership in replica sets.
        self.shelves.retain(|node, _| workers.contains_key(node));
        self.empty.retain(|(_, from, to), _| workers.contains_key(from) && workers.contains_key(to));
        self.released.retain(|(_, node), _| workers.contains_key(node));
        self.told.values_mut().for_each(|told| told.retain(|node, _| workers.contains_key(node)));
        self.away.retain(|node, _| !workers.contains_key(node));
        self.workers = workers;
    }

    /// Records a worker's complete report of its replicas, used bytes and capacity.
    pub fn handle_report(&mut self, worker: &NodeId, copies: Vec<CopyReport>, bytes: u64, bytes_max: u64) {
        let copies = copies.into_iter().map(|copy| (copy.of, (copy.orders, copy.size))).collect();
        self.shelves
            .insert(worker.clone(), Shelf { copies, bytes, bytes_max, states: ReplicaStates::default() });
    }

    /// Records the result of a [`Step::Give`]: `copied` entries were copied under the replica set `number`.
    pub fn handle_given(
        &mut self,
        of: &PartOf,
        from: &NodeId,
        to: &NodeId,
        number: PlacesNumber,
        given: u64,
    ) {
        let key = (of.clone(), from.clone(), to.clone());
        match given {
            0 => drop(self.empty.insert(key, (number, self.looks))),
            _ => drop(self.empty.remove(&key)),
        }
    }

    /// Records the replica set that a worker returned for a [`Step::Tell`].
    #[doc(hidden)]
    pub fn handle_told(&mut self, of: &PartOf, worker: &NodeId, places: Places) {
        self.told.entry(of.clone()).or_default().insert(worker.clone(), places);
    }

    /// Records that a former replica was released under the replica set `number`.
    pub fn handle_released(&mut self, of: &PartOf, worker: &NodeId, number: PlacesNumber) {
        self.released.insert((of.clone(), worker.clone()), number);
        if let Some(shelf) = self.shelves.get_mut(worker) {
            shelf.copies.remove(of);
        }
    }

    /// Forgets a set that this control node no longer coordinates.
    pub fn handle_let_go(&mut self, set: &SetName) {
        self.empty.retain(|(of, ..), _| of.set != *set);
        self.released.retain(|(of, _), _| of.set != *set);
        self.told.retain(|of, _| of.set != *set);
        self.before.retain(|of, _| of.set != *set);
    }

    /// Plans the next steps for a set. `may_replace` is whether an unreachable worker may be declared lost;
    /// pass `false` if this control node may itself be cut off.
    pub fn steps(
        &mut self,
        now: Instant,
        (set, policy, parts): (&SetName, &Policy, &[Orders]),
        may_replace: bool,
        lot: u64,
    ) -> Vec<Step> {
        // A worker that was never seen counts as unreachable from now on, since this node may have just taken
        // over the set.
        for worker in parts.iter().flat_map(|orders| orders.places.readers()) {
            if !self.is_here(worker) {
                self.away.entry(worker.clone()).or_insert(now);
            }
        }
        let mut steps = Vec::new();
        let mut choice = choosing::Choice::new(self, policy, parts, lot);
        let mut budget = rebalancing::Budget::new(now, self.rebalanced_until, parts);
        for (part, orders) in Part::all().zip(parts) {
            let of = PartOf { set: set.clone(), part };
            let known = self.newest(&of, orders);
            let is_behind = |known: &Orders| known.floor < orders.floor || known.keep_ms != orders.keep_ms;
            let behind =
                self.copies(&of).filter(|(worker, known, _)| self.is_here(worker) && is_behind(known));
            steps.extend(behind.map(|(worker, ..)| Step::Tell { of: of.clone(), worker: worker.clone() }));
            let unlisted = self.unlisted_holders(&of, &known.places).into_iter();
            steps.extend(unlisted.map(|worker| Step::Tell { of: of.clone(), worker: worker.clone() }));
            let mut places = self.placed(now, &of, policy, &known, may_replace, &mut choice);
            if places == orders.places {
                places = self.rebalanced(&of, policy, &places, &mut choice, &mut budget).unwrap_or(places);
            }
            if places != orders.places {
                self.mark_joining(&of, &known.places, &places, &mut steps);
                steps.push(Step::Place(of, places));
            } else if !places.present.is_empty() {
                self.repair(&of, &places, policy.is_removed, &mut steps);
            }
        }
        self.rebalanced_until = Some(budget.until);
        steps
    }

    /// Returns the newest shard configuration that the metadata or any worker knows.
    fn newest(&self, of: &PartOf, orders: &Orders) -> Orders {
        let mut newest = orders.clone();
        for (_, known, _) in self.copies(of) {
            newest.learn(known);
        }
        for places in self.told.get(of).into_iter().flat_map(BTreeMap::values) {
            if places.number > newest.places.number {
                newest.places = places.clone();
            }
        }
        newest
    }

    /// Returns the workers outside the replica set that have a filled replica of an empty, degraded shard,
    /// and were not queried yet.
    ///
    /// Such a worker may know a newer replica set than metadata that was rolled back.
    fn unlisted_holders(&self, of: &PartOf, places: &Places) -> Vec<&NodeId> {
        if places.present.iter().all(|worker| self.is_filled(of, worker)) || self.copies(of).next().is_some()
        {
            return Vec::new();
        }
        let was_asked = |worker: &NodeId| self.told.get(of).is_some_and(|told| told.contains_key(worker));
        let holders = self.shelves.iter().filter(|(_, shelf)| shelf.states.lists_filled(of));
        let holders = holders.map(|(worker, _)| worker);
        holders.filter(|worker| places.readers().all(|it| it != *worker) && !was_asked(worker)).collect()
    }

    /// Returns every replica of a shard that any worker has reported.
    fn copies<'k>(&'k self, of: &'k PartOf) -> impl Iterator<Item = (&'k NodeId, &'k Orders, &'k Size)> + 'k {
        self.shelves.iter().filter_map(|(worker, shelf)| {
            let (orders, size) = shelf.copies.get(of)?;
            Some((worker, orders, size))
        })
    }

    /// Returns the state of a replica, or `None` if its worker is unreachable.
    fn state(&self, of: &PartOf, worker: &NodeId) -> Option<ReplicaState> {
        Some(self.shelves.get(worker).filter(|_| self.is_here(worker))?.states.of(of).0)
    }

    fn is_filling(&self, of: &PartOf, worker: &NodeId) -> bool {
        self.state(of, worker) == Some(ReplicaState::Filling)
    }

    /// Whether the worker is reachable and its replica is not filling.
    fn is_filled(&self, of: &PartOf, worker: &NodeId) -> bool {
        self.is_here(worker) && !self.is_filling(of, worker)
    }

    /// Returns the number of quarantined objects in a replica.
    fn damaged(&self, of: &PartOf, worker: &NodeId) -> u64 {
        self.shelves.get(worker).map_or(0, |shelf| shelf.states.of(of).1)
    }

    fn is_here(&self, worker: &NodeId) -> bool {
        self.workers.contains_key(worker)
    }

    /// Returns the size of a worker's replica, or `None` if the worker is unreachable.
    fn size(&self, of: &PartOf, worker: &NodeId) -> Option<Size> {
        let shelf = self.shelves.get(worker).filter(|_| self.is_here(worker))?;
        Some(shelf.copies.get(of).map(|(_, size)| *size).unwrap_or_default())
    }

    /// Returns the size of the shard's replica with the most entries.
    fn fullest(&self, of: &PartOf) -> Size {
        self.copies(of).map(|(.., size)| *size).max_by_key(|size| size.entries).unwrap_or_default()
    }

    /// Whether a reachable worker has too little free space for the data that its replica lacks.
    fn lacks_room(&self, of: &PartOf, worker: &NodeId) -> bool {
        let free = self.shelves.get(worker).map_or(0, Shelf::free);
        let lacking = |size: Size| self.fullest(of).taken().saturating_sub(size.taken());
        self.size(of, worker).is_some_and(|size| lacking(size) > free)
    }

    /// Whether all current replicas are reachable and have equal sums.
    fn are_equal(&self, of: &PartOf, present: &BTreeSet<NodeId>) -> bool {
        let mut sums = present.iter().map(|worker| self.size(of, worker).map(|size| size.sum));
        let first = sums.next().flatten();
        first.is_some() && sums.all(|sum| sum == first)
    }

    fn away_for(&self, now: Instant, worker: &NodeId) -> Duration {
        self.away.get(worker).map_or(Duration::ZERO, |since| now.saturating_duration_since(*since))
    }
}

#[cfg(test)]
mod tests;
