//! The keeper: watches over the copies of a set, and decides where they are to be.
//!
//! It has no I/O and no clock. Its driver tells it which workers there are and what each of them has, asks for the next
//! [steps](Step), takes them, and says what came of them. Two keepers may act at one time: greater places win at every worker, and a copy
//! is let go only under the places for which it was found to have nothing left to give. So that costs copying, and no data.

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

/// A worker that can keep data, as the cluster lists it.
#[derive(Debug, Clone, PartialEq)]
pub struct DataWorker {
    /// Which worker.
    pub node: NodeId,
    /// What it is labelled with.
    pub labels: Labels,
    /// How it is.
    pub status: NodeStatus,
    /// How full it is otherwise.
    pub metrics: phalanx_placement::Metrics,
}

/// What is to be done next.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Write down new places of a part.
    Place(PartOf, Places),
    /// Give one copy what it lacks of another one.
    Give {
        /// The part.
        of: PartOf,
        /// Which worker gives.
        from: NodeId,
        /// Which worker gets.
        to: NodeId,
    },
    /// Tell a copy what is new of its set: up to where it was removed, or how long it keeps what it has.
    Tell {
        /// The part.
        of: PartOf,
        /// Its worker.
        worker: NodeId,
    },
    /// Tell a former copy that it may go.
    Release {
        /// The part.
        of: PartOf,
        /// Its worker.
        worker: NodeId,
    },
    /// Mark a replica as filled or filling. Do this before the [`Place`](Self::Place) that follows it.
    Mark {
        /// The shard.
        of: PartOf,
        /// The worker that joins the replica set.
        worker: NodeId,
        /// Whether the shard is new, so that an empty replica has everything.
        filled: bool,
    },
    /// Copy everything from these replicas, and then mark the receiver as in sync.
    Fill {
        /// The shard.
        of: PartOf,
        /// The sources, the fullest first.
        from: Vec<NodeId>,
        /// The receiver.
        to: NodeId,
    },
    /// Replace the quarantined objects of a replica.
    Heal {
        /// The shard.
        of: PartOf,
        /// The first source to try.
        from: NodeId,
        /// The worker with the damaged replica.
        to: NodeId,
    },
}

/// What a worker has.
#[derive(Debug, Clone, Default)]
struct Shelf {
    copies: BTreeMap<PartOf, (Orders, Size)>,
    bytes: u64,
    bytes_max: u64,
    states: ReplicaStates,
}

impl Shelf {
    /// How many more bytes it takes.
    fn free(&self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// The taken share of its room.
    fn fullness(&self) -> f64 {
        if self.bytes_max == 0 { 1.0 } else { self.bytes as f64 / self.bytes_max as f64 }
    }
}

/// Decides for all sets of one control node.
#[derive(Debug, Default)]
pub struct Keeper {
    workers: BTreeMap<NodeId, DataWorker>,
    shelves: BTreeMap<NodeId, Shelf>,
    /// Since when workers are away that have copies.
    away: BTreeMap<NodeId, Instant>,
    /// Former copies that had nothing to give to a present one, under these places, since this look at the workers.
    empty: BTreeMap<(PartOf, NodeId, NodeId), (PlacesNumber, u64)>,
    /// How often the workers were looked at.
    looks: u64,
    /// Former copies that are gone, under these places.
    released: BTreeMap<(PartOf, NodeId), PlacesNumber>,
    /// The replica sets that workers returned for a [`Step::Tell`]. Reports omit those of empty shards.
    told: BTreeMap<PartOf, BTreeMap<NodeId, Places>>,
    /// For the [tally](Self::tally).
    before: tally::Before,
    /// The time until which earlier moves have used up the rebalancing rate.
    rebalanced_until: Option<Instant>,
}

impl Keeper {
    /// These workers are there now, and no others.
    pub fn handle_workers(&mut self, workers: impl IntoIterator<Item = DataWorker>) {
        let workers: BTreeMap<NodeId, DataWorker> =
            workers.into_iter().map(|worker| (worker.node.clone(), worker)).collect();
        self.looks += 1;
        // Of a worker that is gone only its places are remembered.
        self.shelves.retain(|node, _| workers.contains_key(node));
        self.empty.retain(|(_, from, to), _| workers.contains_key(from) && workers.contains_key(to));
        self.released.retain(|(_, node), _| workers.contains_key(node));
        self.told.values_mut().for_each(|told| told.retain(|node, _| workers.contains_key(node)));
        self.away.retain(|node, _| !workers.contains_key(node));
        self.workers = workers;
    }

    /// A worker has said all that it has.
    pub fn handle_report(&mut self, worker: &NodeId, copies: Vec<CopyReport>, bytes: u64, bytes_max: u64) {
        let copies = copies.into_iter().map(|copy| (copy.of, (copy.orders, copy.size))).collect();
        self.shelves
            .insert(worker.clone(), Shelf { copies, bytes, bytes_max, states: ReplicaStates::default() });
    }

    /// One copy has given another one what that lacked. `given`: how many entries, under these places.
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

    /// A former copy is gone.
    pub fn handle_released(&mut self, of: &PartOf, worker: &NodeId, number: PlacesNumber) {
        self.released.insert((of.clone(), worker.clone()), number);
        if let Some(shelf) = self.shelves.get_mut(worker) {
            shelf.copies.remove(of);
        }
    }

    /// This control node keeps a set no more.
    pub fn handle_let_go(&mut self, set: &SetName) {
        self.empty.retain(|(of, ..), _| of.set != *set);
        self.released.retain(|(of, _), _| of.set != *set);
        self.told.retain(|of, _| of.set != *set);
        self.before.retain(|of, _| of.set != *set);
    }

    /// What is to be done for a set. `may_replace`: whether a worker that is away may count as lost, and not the control node itself.
    pub fn steps(
        &mut self,
        now: Instant,
        (set, policy, parts): (&SetName, &Policy, &[Orders]),
        may_replace: bool,
        lot: u64,
    ) -> Vec<Step> {
        // A worker that was never here is away from the first look on: this node may have taken the set over.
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

    /// The greatest places that the metadata or any worker knows.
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

    /// Workers outside the replica set that have a filled replica of an empty, degraded shard, and were not asked yet.
    ///
    /// They may know a newer replica set than metadata that was rolled back.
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

    /// Every copy of a part that any worker has told of.
    fn copies<'k>(&'k self, of: &'k PartOf) -> impl Iterator<Item = (&'k NodeId, &'k Orders, &'k Size)> + 'k {
        self.shelves.iter().filter_map(|(worker, shelf)| {
            let (orders, size) = shelf.copies.get(of)?;
            Some((worker, orders, size))
        })
    }

    /// The state of a replica; `None` if its worker is away.
    fn state(&self, of: &PartOf, worker: &NodeId) -> Option<ReplicaState> {
        Some(self.shelves.get(worker).filter(|_| self.is_here(worker))?.states.of(of).0)
    }

    fn is_filling(&self, of: &PartOf, worker: &NodeId) -> bool {
        self.state(of, worker) == Some(ReplicaState::Filling)
    }

    /// Whether the worker is here and its replica is not filling.
    fn is_filled(&self, of: &PartOf, worker: &NodeId) -> bool {
        self.is_here(worker) && !self.is_filling(of, worker)
    }

    /// The number of quarantined objects in a replica.
    fn damaged(&self, of: &PartOf, worker: &NodeId) -> u64 {
        self.shelves.get(worker).map_or(0, |shelf| shelf.states.of(of).1)
    }

    fn is_here(&self, worker: &NodeId) -> bool {
        self.workers.contains_key(worker)
    }

    /// What a worker that is here has of a part.
    fn size(&self, of: &PartOf, worker: &NodeId) -> Option<Size> {
        let shelf = self.shelves.get(worker).filter(|_| self.is_here(worker))?;
        Some(shelf.copies.get(of).map(|(_, size)| *size).unwrap_or_default())
    }

    /// What the copy with the most entries comes to.
    fn fullest(&self, of: &PartOf) -> Size {
        self.copies(of).map(|(.., size)| *size).max_by_key(|size| size.entries).unwrap_or_default()
    }

    /// Whether a worker that is here cannot take what its copy lacks.
    fn lacks_room(&self, of: &PartOf, worker: &NodeId) -> bool {
        let free = self.shelves.get(worker).map_or(0, Shelf::free);
        let lacking = |size: Size| self.fullest(of).taken().saturating_sub(size.taken());
        self.size(of, worker).is_some_and(|size| lacking(size) > free)
    }

    /// Whether all present copies are here and equal.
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
