//! Chooses the worker for a new or moving replica. Workers get replicas in proportion to their capacities.

use std::collections::BTreeSet;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, NodeStatus};
use phalanx_placement::{LabelPath, Metrics, Preferences, Ranking, Requirements, WorkerView, choose};

use super::{Inventory, Keeper};
use crate::name::SetName;
use crate::policy::Policy;
use crate::replica_set::Orders;

/// Rebalancing moves a replica to a worker only if that fills at most this fraction of the worker's capacity.
/// A higher fill level is allowed if the worker that gives up the replica is fuller still, as long as
/// the receiver does not become nearly full.
const SHARING_FULLNESS_MAX: f64 = 0.5;

/// A worker that has used this fraction of its capacity gives replicas to emptier workers, whatever its share.
const NEARLY_FULL: f64 = 0.8;

/// How much emptier such a worker must remain, so that replicas do not move between two nearly full ones.
const FULLNESS_MARGIN: f64 = 0.05;

/// Chooses workers for the replicas of one set during one planning round.
pub(super) struct WorkerChooser<'k> {
    candidates: Vec<Candidate<'k>>,
    requirements: Requirements,
    preferences: Preferences,
    spread: Option<LabelPath>,
    /// The lowest [load](Candidate::load) that a further replica gives a worker that the selector allows, as of
    /// the start of the round.
    least_load: f64,
    /// The capacity of the largest such worker.
    largest_bytes: u64,
    /// Whether shards of the set were moving at the start of the round, so that the workers' fullness is transient.
    is_moving: bool,
    /// A random number that stays the same for the round.
    round_seed: u64,
    random: u64,
}

/// A worker that may receive a replica.
struct Candidate<'k> {
    worker: &'k super::DataWorker,
    metrics: Metrics,
    /// The worker's free capacity in bytes.
    free: u64,
    /// The size of the replicas that this round has moved off the worker. They are deleted only later.
    freed_bytes: u64,
    /// The size of all replicas on the worker, divided by that of this data set's.
    set_factor: f64,
    /// The worker's number of replicas, including those assigned in this round.
    replicas: u32,
    /// The number of this data set's replicas that are on the worker.
    share: usize,
    bytes_max: u64,
}

impl Candidate<'_> {
    /// Returns the used fraction of the worker's capacity after it has stored `bytes` more.
    fn fullness(&self, bytes: u64) -> f64 {
        1.0 - self.free.saturating_sub(bytes) as f64 / self.bytes_max.max(1) as f64
    }

    /// Returns the number of this data set's replicas per byte of capacity, after `added` more.
    fn load(&self, added: usize) -> f64 {
        (self.share + added) as f64 / self.bytes_max.max(1) as f64
    }
}

/// Whether one worker's load is so far below another's that a replica should move. The margin keeps replicas
/// from moving back and forth.
fn is_far_below(load: f64, other: f64) -> bool {
    load * 4.0 < other * 3.0
}

/// Returns the size of all replicas on a worker, divided by the size of its replicas of `set`.
fn set_factor(inventory: &Inventory, set: &SetName) -> f64 {
    let mut all = 0;
    let mut own = 0;
    for (shard_id, (_, size)) in &inventory.replicas {
        all += size.disk_bytes();
        if shard_id.set == *set {
            own += size.disk_bytes();
        }
    }

    if own == 0 { 1.0 } else { all as f64 / own as f64 }
}

impl<'k> WorkerChooser<'k> {
    pub(super) fn new(
        coordinator: &'k Keeper,
        set: &SetName,
        policy: &Policy,
        shard_configs: &[Orders],
        random: u64,
    ) -> Self {
        let mut shares: SortedMap<&NodeId, usize> = SortedMap::new();
        for worker in shard_configs.iter().flat_map(|shard_config| &shard_config.places.present) {
            *shares.entry(worker).or_default() += 1;
        }

        let may_store = |worker: &&super::DataWorker| {
            worker.status == NodeStatus::Ready && !policy.avoided.contains(&worker.node)
        };
        let candidate = |worker: &'k super::DataWorker| {
            let inventory = coordinator.inventories.get(&worker.node)?;
            // Use the store's fullness: the machine's disk metric ignores the store's size limit.
            let metrics = Metrics { disk: Some(inventory.fullness()), ..worker.metrics };
            let replicas = u32::try_from(inventory.replicas.len()).unwrap_or(u32::MAX);
            let share = shares.get(&worker.node).copied().unwrap_or_default();
            Some(Candidate {
                worker,
                metrics,
                free: inventory.free(),
                freed_bytes: 0,
                set_factor: set_factor(inventory, set),
                replicas,
                share,
                bytes_max: inventory.bytes_max,
            })
        };
        let preferences = Preferences::new(Ranking::LeastLoaded(policy.rank)).ranked(1);
        let preferences = match &policy.spread {
            // This cannot fail, because the only error is too many spreads and this is the first one.
            Some(label) => preferences.clone().spread_over(label.clone(), None).unwrap_or(preferences),
            None => preferences,
        };
        let candidates: Vec<_> =
            coordinator.workers.values().filter(may_store).filter_map(candidate).collect();
        let allowed = candidates.iter().filter(|it| policy.selector.matches(&it.worker.labels));
        Self {
            least_load: allowed.clone().map(|it| it.load(1)).fold(f64::INFINITY, f64::min),
            largest_bytes: allowed.map(|it| it.bytes_max).max().unwrap_or_default(),
            is_moving: shard_configs.iter().any(|shard_config| !shard_config.places.former.is_empty()),
            round_seed: random,
            candidates,
            spread: policy.spread.clone(),
            requirements: Requirements { selector: policy.selector.clone(), ..Requirements::default() },
            preferences,
            random,
        }
    }

    /// Returns the next pseudo-random number.
    pub(super) fn next_random(&mut self) -> u64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.random
    }

    /// Chooses the best worker with more than `bytes` free, excluding the workers in `present`, which already
    /// hold the shard.
    pub(super) fn next(&mut self, present: &BTreeSet<NodeId>, bytes: u64) -> Option<NodeId> {
        let chosen = self.best(present, bytes, |_| true)?;
        self.assign(&chosen, bytes);
        Some(chosen)
    }

    /// Chooses a better worker for the replica that is now on `worker`, if there is one. `others` lists the
    /// workers that hold the shard's other replicas. `before` is the replica set before this move.
    pub(super) fn better(
        &mut self,
        worker: &NodeId,
        others: &BTreeSet<NodeId>,
        before: &BTreeSet<NodeId>,
        bytes: u64,
    ) -> Option<NodeId> {
        let index = self.index(worker)?;
        let spread = self.spread.clone();
        let zone = |it: &Candidate<'k>| -> Option<&'k str> {
            let worker: &'k super::DataWorker = it.worker;
            spread.as_ref()?.values(&worker.labels).next()
        };
        let zones: Vec<_> =
            others.iter().filter_map(|it| Some(zone(&self.candidates[self.index(it)?]))).collect();
        let crowd = |it: &Candidate<'k>| match spread {
            Some(_) => zones.iter().filter(|other| **other == zone(it)).count(),
            None => 0,
        };

        let holder = &self.candidates[index];
        let is_excluded = !self.requirements.selector.matches(&holder.worker.labels);
        let crowded = crowd(holder);
        let load = holder.load(0);
        let fullness = holder.fullness(0) - holder.freed_bytes as f64 / holder.bytes_max.max(1) as f64;
        let needs_relief = fullness > NEARLY_FULL && bytes > 0 && !self.is_moving;
        if !is_excluded && crowded == 0 && !needs_relief && !is_far_below(self.least_load, load) {
            return None;
        }

        // The coordinators of the worker's other sets see the same reports, and move as large a part of theirs.
        let expected_bytes = (bytes as f64 * holder.set_factor) as u64;
        // If the sets have few objects, that part is too much for any worker. About one set per round then moves alone.
        let moves_alone =
            holder.freed_bytes == 0 && self.round_seed.is_multiple_of(holder.set_factor.ceil() as u64);
        let relieved_bytes = if moves_alone { bytes } else { expected_bytes };

        let fullness_max = fullness.clamp(SHARING_FULLNESS_MAX, NEARLY_FULL - FULLNESS_MARGIN);
        let is_better = |it: &Candidate<'k>| {
            let has_capacity =
                it.fullness(bytes) <= SHARING_FULLNESS_MAX || it.fullness(expected_bytes) <= fullness_max;
            let evens_out = (is_far_below(it.load(1), load) && has_capacity)
                || (needs_relief && it.fullness(relieved_bytes) + FULLNESS_MARGIN < fullness);
            // A worker without the label is not known to be in another zone.
            let spreads = crowd(it) < crowded && zone(it).is_some();
            let keeps_spread = crowd(it) <= crowded && (zone(it).is_some() || spread.is_none());
            !before.contains(&it.worker.node) && (is_excluded || spreads || (keeps_spread && evens_out))
        };
        let chosen = self.best(others, bytes, is_better)?;

        let holder = &mut self.candidates[index];
        holder.share = holder.share.saturating_sub(1);
        holder.freed_bytes += expected_bytes;
        self.assign(&chosen, expected_bytes);
        Some(chosen)
    }

    /// Returns the number of replicas that the largest worker would have if it were as loaded as this one.
    pub(super) fn weighted_share(&self, worker: &NodeId) -> u32 {
        self.index(worker)
            .map_or(0, |index| self.weigh(&self.candidates[index], self.candidates[index].share))
    }

    /// Scales a number of replicas on `candidate` to the capacity of the largest worker.
    fn weigh(&self, candidate: &Candidate<'k>, replicas: usize) -> u32 {
        (replicas as f64 * self.largest_bytes as f64 / candidate.bytes_max.max(1) as f64).round() as u32
    }

    /// Returns a worker's position among the candidates, which are sorted by name.
    fn index(&self, worker: &NodeId) -> Option<usize> {
        self.candidates.binary_search_by(|it| it.worker.node.cmp(worker)).ok()
    }

    fn assign(&mut self, worker: &NodeId, bytes: u64) {
        if let Some(index) = self.index(worker) {
            let candidate = &mut self.candidates[index];
            candidate.replicas += 1;
            candidate.share += 1;
            candidate.free = candidate.free.saturating_sub(bytes);
        }
    }

    fn best(
        &mut self,
        present: &BTreeSet<NodeId>,
        bytes: u64,
        is_eligible: impl Fn(&Candidate<'k>) -> bool,
    ) -> Option<NodeId> {
        let random = self.next_random();
        let excluded = present.iter().cloned().collect();
        let requirements = Requirements { excluded, ..self.requirements.clone() };
        let fits =
            |it: &&Candidate<'k>| (it.free > bytes && is_eligible(it)) || present.contains(&it.worker.node);
        let views = self.candidates.iter().filter(fits).map(|it| WorkerView {
            metrics: it.metrics,
            // The new replica counts too, because it weighs more on a small worker.
            tasks: self.weigh(it, it.replicas as usize + 1).saturating_sub(1),
            tasks_of_job: u32::from(present.contains(&it.worker.node)),
            ..WorkerView::new(&it.worker.node, &it.worker.labels, it.worker.status)
        });
        Some(choose(&requirements, &self.preferences, views, random).ok()?.best().clone())
    }
}
