//! The repair coordinator: monitors the replicas of sets, and decides where to place them.
//!
//! The coordinator has no I/O and no clock. Its I/O driver reports the workers and their replicas, asks for
//! the next [steps](Step), executes them, and reports the results. Two coordinators can safely act at once,
//! for two reasons: every worker keeps the replica set with the higher version number, and a worker deletes
//! (*releases*) a replica only under the replica set for which it was found redundant. A conflict therefore
//! costs extra copying, but loses no data.

mod chooser;
mod inventory;
mod tally;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Labels, NodeId, NodeStatus};

use self::chooser::WorkerChooser;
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
    /// Send a replica its shard's current configuration, for example after the set was removed or its
    /// retention period changed.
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
        /// The worker that holds the replica to release.
        worker: NodeId,
    },
    /// Mark a replica as filled (complete) or filling (still being populated). Execute this step before the
    /// [`Place`](Self::Place) that follows it.
    Mark {
        /// The shard of the replica.
        of: PartOf,
        /// The worker that joins the replica set.
        worker: NodeId,
        /// Whether the replica is marked as complete. This is the case for a new shard, which has no data to
        /// copy.
        filled: bool,
    },
    /// Copy everything from these replicas, and then mark the receiver as in sync.
    Fill {
        /// The shard whose data is copied.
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
        /// The worker to try first as the source of an intact copy.
        from: NodeId,
        /// The worker with the damaged replica.
        to: NodeId,
    },
}

/// A worker's last reported replicas and capacity.
#[derive(Debug, Clone, Default)]
struct Inventory {
    replicas: SortedMap<PartOf, (Orders, Size)>,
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
    workers: SortedMap<NodeId, DataWorker>,
    inventories: SortedMap<NodeId, Inventory>,
    /// The time since which each worker with replicas has been unreachable.
    unreachable_since: SortedMap<NodeId, Instant>,
    /// The replica comparisons that found nothing to copy, keyed by shard, source worker and receiving
    /// worker. Each value holds the replica set's version number and the polling round in which the
    /// comparison ended.
    empty_syncs: SortedMap<(PartOf, NodeId, NodeId), (PlacesNumber, u64)>,
    /// The number of polling rounds so far. Each call of [`handle_workers`](Self::handle_workers) is one
    /// round.
    rounds: u64,
    /// The former replicas that workers have deleted on request, each with the number (version) that the
    /// shard's replica set had at that time.
    released: SortedMap<(PartOf, NodeId), PlacesNumber>,
    /// The replica sets that workers returned in reply to a [`Step::Tell`]. They must be remembered here,
    /// because a worker's regular report omits the replica sets of empty shards.
    returned_replica_sets: SortedMap<PartOf, SortedMap<NodeId, Places>>,
    /// The replicas' entry counts from the previous polling round, which [`tally`](Self::tally) uses.
    previous_counts: tally::PreviousCounts,
    /// The time at which the replica moves started so far would finish if they ran exactly at the rate limit
    /// for rebalancing.
    rebalanced_until: Option<Instant>,
}

impl Keeper {
    /// Replaces the list of reachable workers, and starts a new polling round.
    pub fn handle_workers(&mut self, workers: impl IntoIterator<Item = DataWorker>) {
        let workers: SortedMap<NodeId, DataWorker> =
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

    /// Records the result of a [`Step::Give`], which copied `copied` entries from one replica to another.
    /// `number` is the version of the replica set that the step ran under.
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

    /// Records the replica set that a worker reported after it was sent the shard's configuration in a
    /// [`Step::Tell`].
    #[doc(hidden)]
    pub fn handle_told(&mut self, shard_id: &PartOf, worker: &NodeId, replica_set: Places) {
        self.returned_replica_sets.entry(shard_id.clone()).or_default().insert(worker.clone(), replica_set);
    }

    /// Records that `worker` has released its former replica of a shard. `number` is the version of the
    /// shard's replica set at that time.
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

    /// Plans the next repair steps for a data set. `may_replace` says whether an unreachable worker may be
    /// declared lost. Pass `false` if this control node might itself be cut off from the cluster.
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
        let mut chooser = chooser::WorkerChooser::new(self, set, policy, shard_configs, seed);
        let mut budget = Budget::new(now, self.rebalanced_until, shard_configs);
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

    /// Returns the newest known configuration of a shard. It combines `shard_config`, which comes from the
    /// cluster metadata, with what the workers have reported.
    fn newest(&self, shard_id: &PartOf, shard_config: &Orders) -> Orders {
        let mut newest = shard_config.clone();
        for (_, known, _) in self.replicas(shard_id) {
            newest.learn(known);
        }
        for replica_set in self.returned_replica_sets.get(shard_id).into_iter().flat_map(SortedMap::values) {
            if replica_set.number > newest.places.number {
                newest.places = replica_set.clone();
            }
        }
        newest
    }

    /// Returns the workers that report a filled replica of the shard although they are not in its replica
    /// set, and that have not been queried yet. Applies only to a shard that is empty and degraded.
    ///
    /// If the cluster metadata was rolled back, such a worker may know a newer replica set.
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

    /// Returns whether the worker is reachable and its replica of the shard is no longer receiving its
    /// initial copy of the data.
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

    /// Whether all current replicas of the shard are reachable and have equal checksums.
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

// Decides which workers should hold the replicas of a shard.
impl Keeper {
    /// Returns the replica set that a shard should have, which is the current one if that is acceptable.
    fn plan_replica_set(
        &self,
        now: Instant,
        shard_id: &PartOf,
        policy: &Policy,
        known: &Orders,
        may_replace: bool,
        chooser: &mut WorkerChooser<'_>,
    ) -> Places {
        let replica_set = &known.places;
        if policy.is_removed && replica_set.present.is_empty() {
            // Do not place the shards of a removed set, so that they still count as new when the set is
            // created again.
            return replica_set.clone();
        }
        let replace_after = Duration::from_millis(policy.replace_after_ms);
        let is_lost = |worker: &NodeId| {
            !self.is_reachable(worker) && may_replace && self.unreachable_for(now, worker) >= replace_after
        };
        // Without a filled replica to copy from, new replicas would only hide that the shard is unavailable.
        let is_stranded = replica_set.readers().next().is_some()
            && !replica_set.readers().any(|it| self.is_filled(shard_id, it));
        let present = match policy.is_removed || is_stranded {
            true => replica_set.present.clone(),
            false => self.members(shard_id, policy, replica_set, is_lost, chooser),
        };
        let mut former: BTreeSet<NodeId> = replica_set.former.union(&replica_set.present).cloned().collect();
        // Include replicas that the replica set no longer names, such as one on a worker that was unreachable
        // for a long time.
        former.extend(self.replicas(shard_id).map(|(worker, ..)| worker.clone()));
        former.retain(|worker| {
            let is_released = self
                .released
                .get(&(shard_id.clone(), worker.clone()))
                .is_some_and(|number| *number >= replica_set.number);
            let is_evicted = is_lost(worker) && self.is_dispensable(shard_id, policy, replica_set, worker);
            !present.contains(worker) && !is_released && !is_evicted
        });
        match present == replica_set.present && former == replica_set.former {
            true => replica_set.clone(),
            false => replica_set.next(chooser.next_random(), present, &former),
        }
    }

    /// Returns whether the former replica on the worker `lost` is no longer needed. That is the case if every
    /// write that it acknowledged is certain to be on a reachable replica.
    fn is_dispensable(
        &self,
        shard_id: &PartOf,
        policy: &Policy,
        replica_set: &Places,
        lost: &NodeId,
    ) -> bool {
        if !replica_set.former.contains(lost) {
            return false;
        }
        if policy.is_removed {
            return true;
        }
        let filling = replica_set.present.iter().filter(|worker| self.is_filling(shard_id, worker)).count();
        if filling == 0 {
            return self.are_equal(shard_id, &replica_set.present);
        }
        // Each former replica explains one filling replica, which is its replacement. Any further filling
        // replica is on a worker that has lost its disk.
        let replaced = replica_set.former.iter().filter(|worker| !self.is_filling(shard_id, worker)).count();
        let unreachable = replica_set.readers().filter(|worker| !self.is_reachable(worker)).count();
        unreachable + filling.saturating_sub(replaced) < policy.needed()
    }

    /// Returns the workers that should accept writes for a shard. These are the members of its replica set
    /// that can stay, plus a replacement for each other member if one is available.
    fn members(
        &self,
        shard_id: &PartOf,
        policy: &Policy,
        replica_set: &Places,
        is_lost: impl Fn(&NodeId) -> bool,
        chooser: &mut WorkerChooser<'_>,
    ) -> BTreeSet<NodeId> {
        // A filling replica does not count for a read quorum, so it reduces the failures that the shard
        // tolerates. The replica count therefore grows by one at a time, and no replica moves voluntarily
        // while an unreachable worker may still return.
        let is_filling = replica_set.present.iter().any(|worker| self.is_filling(shard_id, worker));
        let is_waiting =
            replica_set.present.iter().any(|worker| !self.is_reachable(worker) && !is_lost(worker));
        let replicas = match replica_set.present.len() {
            0 => usize::from(policy.copies),
            count => usize::from(policy.copies).min(count + usize::from(!is_filling && !is_waiting)),
        };
        let leaves = |worker: &NodeId| {
            let is_drained = |worker: &DataWorker| {
                !worker.status.takes_tasks() && worker.labels.item(Labels::DRAINING).is_some()
            };
            let is_leaving = self.workers.get(worker).is_some_and(is_drained);
            let moves =
                is_leaving || policy.avoided.contains(worker) || self.lacks_capacity(shard_id, worker);
            is_lost(worker) || (moves && !is_waiting)
        };
        let mut staying: Vec<&NodeId> = replica_set.present.iter().filter(|worker| !leaves(worker)).collect();
        staying.shared_sort_by_key(|worker| {
            (!self.is_filled(shard_id, worker), self.damaged(shard_id, worker) > 0)
        });
        let mut members: BTreeSet<NodeId> = staying.into_iter().take(replicas).cloned().collect();
        let bytes = self.fullest(shard_id).disk_bytes();
        while members.len() < replicas {
            let Some(chosen) = chooser.next(&members, bytes) else { break };
            members.insert(chosen);
        }
        // Without a replacement, keep a leaving worker rather than lose a replica, and prefer a reachable
        // one.
        let mut rest: Vec<NodeId> = replica_set.present.difference(&members).cloned().collect();
        rest.shared_sort_by_key(|worker| !self.is_reachable(worker));
        let missing = replicas.saturating_sub(members.len());
        members.extend(rest.into_iter().take(missing));
        members
    }
}

// Plans which replicas to fill, heal, synchronize and release.
impl Keeper {
    /// Adds a step for each replica that joins a replica set. The step marks the replica as filled (complete)
    /// or filling (still being populated). This is needed because the worker may still have an outdated mark
    /// from an earlier time in the replica set.
    fn mark_joining(&self, shard_id: &PartOf, before: &Places, after: &Places, steps: &mut Vec<Step>) {
        let filled = before.readers().next().is_none();
        let joining = after.present.iter().filter(|worker| before.readers().all(|holder| holder != *worker));
        let changing = joining.filter(|worker| filled || !self.is_filling(shard_id, worker));
        steps.extend(changing.map(|worker| Step::Mark {
            of: shard_id.clone(),
            worker: worker.clone(),
            filled,
        }));
    }

    /// Plans the repair of a shard's existing replicas, without moving any to other workers.
    fn repair(&self, shard_id: &PartOf, replica_set: &Places, is_removed: bool, steps: &mut Vec<Step>) {
        let mut reachable: Vec<&NodeId> =
            replica_set.readers().filter(|worker| self.is_reachable(worker)).collect();
        reachable.shared_sort_by_key(|worker| Reverse(self.size(shard_id, worker).map(|size| size.entries)));
        let has_source = reachable.iter().any(|worker| self.is_filled(shard_id, worker));
        let are_all_reachable = reachable.len() == replica_set.readers().count();
        let mut receivers = Vec::new();
        for to in reachable.iter().copied().filter(|worker| replica_set.present.contains(*worker)) {
            let from: Vec<NodeId> =
                reachable.iter().copied().filter(|worker| *worker != to).cloned().collect();
            if let Some(from) = from.first().filter(|_| self.damaged(shard_id, to) > 0)
                && !phalanx_base::planted!("data-damage-stays")
            {
                steps.push(Step::Heal { of: shard_id.clone(), from: from.clone(), to: to.clone() });
            }
            let can_finish = match self.state(shard_id, to) {
                // Fill only if all other replicas are reachable, because a write that this replica lost may
                // survive on any one of them.
                Some(ReplicaState::Filling) => has_source && are_all_reachable,
                Some(ReplicaState::Restarted) => !is_removed,
                _ => false,
            };
            if can_finish {
                steps.push(Step::Fill { of: shard_id.clone(), from, to: to.clone() });
                receivers.push(to);
            }
        }
        let syncs = self.converge(shard_id, replica_set).into_iter();
        steps.extend(syncs.filter(|step| !matches!(step, Step::Give { to, .. } if receivers.contains(&to))));
    }

    /// Plans the copies that bring a shard's current replicas in sync. Also plans the release of each former
    /// replica that holds nothing that the current replicas lack.
    fn converge(&self, shard_id: &PartOf, replica_set: &Places) -> Vec<Step> {
        let sync = |from: &NodeId, to: &NodeId| Step::Give {
            of: shard_id.clone(),
            from: from.clone(),
            to: to.clone(),
        };
        let mut steps = Vec::new();
        let sizes: Vec<(&NodeId, Size)> = replica_set
            .present
            .iter()
            .filter_map(|worker| Some((worker, self.size(shard_id, worker)?)))
            .collect();
        let Some((fullest, most)) = sizes.iter().max_by_key(|(_, size)| size.entries) else { return steps };
        let mut others =
            sizes.iter().filter(|(_, size)| size.sum != most.sum).map(|(other, _)| other).peekable();
        // Also copy to the replica with the most entries. It may lack an overwrite, since an overwrite does
        // not change the entry count.
        steps.extend(others.peek().map(|other| sync(other, fullest)));
        steps.extend(others.map(|other| sync(fullest, other)));
        let are_healthy = replica_set
            .present
            .iter()
            .all(|it| self.is_filled(shard_id, it) && self.damaged(shard_id, it) == 0);
        for former in replica_set.former.iter().filter(|former| self.is_reachable(former)) {
            let lacks = |to: &&NodeId| !self.has_all_of(shard_id, replica_set, former, to);
            let lacking: Vec<&NodeId> = replica_set.present.iter().filter(lacks).collect();
            if lacking.is_empty() && are_healthy {
                steps.push(Step::Release { of: shard_id.clone(), worker: former.clone() });
            }
            // Copy from the former replica to only one current replica. The others get the entries from that
            // one.
            let to = if lacking.contains(fullest) { fullest } else { lacking.first().unwrap_or(fullest) };
            steps.extend((self.is_reachable(to) && !lacking.is_empty()).then(|| sync(former, to)));
        }
        steps
    }

    /// Returns whether the replica on worker `to` is known to have all entries of the replica on `former`,
    /// which has left the replica set. This is known in two cases:
    /// - `to` was compared directly with `former`.
    /// - Another replica was compared with `former`, and later had the same checksum as `to`.
    ///
    /// Checksums from the first polling round after a comparison do not count, because that round may have
    /// started before the comparison ended.
    fn has_all_of(&self, shard_id: &PartOf, replica_set: &Places, former: &NodeId, to: &NodeId) -> bool {
        replica_set.present.iter().any(|compared| {
            let key = (shard_id.clone(), former.clone(), compared.clone());
            let Some((number, round)) = self.empty_syncs.get(&key) else { return false };
            let is_equal = || {
                let [one, other] =
                    [compared, to].map(|worker| self.size(shard_id, worker).map(|size| size.sum));
                *round + 1 < self.rounds && one.is_some() && one == other
            };
            *number == replica_set.number && (compared == to || is_equal())
        })
    }
}

// Moves replicas of healthy shards to satisfy the selector and the spread, and to give new workers their share.

/// Rebalancing starts no move while this many shards of the set are moving.
const MOVING_MAX: usize = 16;

/// The average rate, in bytes per second, at which one control node may start moving replicas for
/// rebalancing. All data sets that it coordinates share this limit.
const BYTES_PER_SECOND: u64 = 32 << 20;

/// The burst allowance of the rate limit on rebalancing: a replica move can start this much earlier than the
/// average rate allows. It covers the interval between two polling rounds.
const BURST: Duration = Duration::from_secs(10);

/// The amount of rebalancing that may still start in this round.
struct Budget {
    shards: usize,
    limit: Instant,
    /// The time at which the replica moves started so far would finish if their bytes were copied at the rate
    /// limit.
    until: Instant,
}

impl Budget {
    fn new(now: Instant, until: Option<Instant>, shard_configs: &[Orders]) -> Self {
        let moving =
            shard_configs.iter().filter(|shard_config| !shard_config.places.former.is_empty()).count();
        let until = until.map_or(now, |until| until.max(now));
        Self { shards: MOVING_MAX.saturating_sub(moving), limit: now + BURST, until }
    }

    fn spend(&mut self, bytes: u64) {
        self.shards -= 1;
        self.until += Duration::from_millis(bytes / (BYTES_PER_SECOND / 1_000));
    }
}

impl Keeper {
    /// Returns a replica set that balances the workers' load better than the shard's current one. Returns
    /// `None` if there is none, or if `budget` does not allow moving more data.
    fn rebalanced(
        &self,
        shard_id: &PartOf,
        policy: &Policy,
        replica_set: &Places,
        chooser: &mut WorkerChooser<'_>,
        budget: &mut Budget,
    ) -> Option<Places> {
        let is_healthy =
            |worker: &NodeId| self.is_filled(shard_id, worker) && self.damaged(shard_id, worker) == 0;
        let is_settled = replica_set.former.is_empty() && replica_set.present.iter().all(is_healthy);
        if policy.is_removed || budget.shards == 0 || budget.until > budget.limit || !is_settled {
            return None;
        }
        let (bytes, mut present) = (self.fullest(shard_id).disk_bytes(), replica_set.present.clone());
        // Relieving the busiest worker first avoids a second move to even out the shares.
        let mut holders: Vec<&NodeId> = replica_set.present.iter().collect();
        holders.shared_sort_by_key(|worker| Reverse(chooser.weighted_share(worker)));
        for worker in holders {
            present.remove(worker);
            let better = chooser.better(worker, &present, &replica_set.present, bytes);
            present.insert(better.unwrap_or_else(|| worker.clone()));
        }
        let moves = present.difference(&replica_set.present).count() as u64;
        (moves > 0).then(|| {
            budget.spend(bytes.saturating_mul(moves));
            replica_set.next(chooser.next_random(), present, &replica_set.present)
        })
    }
}
