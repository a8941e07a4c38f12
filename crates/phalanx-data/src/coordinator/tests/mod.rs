//! Tests of the repair coordinator against a model cluster whose workers join, leave, fill up and are
//! drained.

mod rebalance;
mod states;

use std::time::{Duration, Instant};

use phalanx_base::{Labels, NodeStatus};

use super::*;
use crate::timestamp::Stamp;

/// A model of a cluster, with its metadata and each worker's replicas. The replicas hold plain numbers
/// instead of real entries.
struct Cluster {
    now: Instant,
    coordinator: Keeper,
    policy: Policy,
    shard_configs: Vec<Orders>,
    workers: SortedMap<NodeId, (DataWorker, Disk)>,
    /// The number of further sets that always have the same entries and replicas.
    twins: u64,
    seed: u64,
}

/// A worker's model disk. Each replica's entries are a set of numbers.
#[derive(Default, Clone)]
struct Disk {
    replicas: SortedMap<PartOf, (Orders, BTreeSet<u64>)>,
    filled: BTreeSet<PartOf>,
    damaged: BTreeSet<PartOf>,
    is_full: bool,
    /// The capacity, if it is not 1 GiB.
    bytes_max: Option<u64>,
}

impl Disk {
    fn bytes(&self) -> u64 {
        self.replicas.values().map(|(_, entries)| size_of_entries(entries).disk_bytes()).sum()
    }
}

fn size_of_entries(entries: &BTreeSet<u64>) -> Size {
    let count = entries.len() as u64;
    let sum = entries.iter().map(|entry| u128::from(*entry) + 1).sum();
    Size { entries: count, objects: count, bytes: count * 1_000, sum, ..Size::default() }
}

fn set() -> SetName {
    "photos".parse().unwrap()
}

impl Cluster {
    fn new(workers: usize, policy: Policy) -> Self {
        let mut cluster = Self {
            now: tokio::time::Instant::now().into_std(),
            coordinator: Keeper::default(),
            policy,
            shard_configs: vec![Orders::default(); usize::from(crate::PARTS)],
            workers: SortedMap::new(),
            twins: 0,
            seed: 7,
        };
        (0..workers).for_each(|number| cluster.add(number));
        cluster
    }

    fn add(&mut self, number: usize) {
        let node: NodeId = format!("disk-{number}").parse().unwrap();
        let labels: Labels = format!("node;zone={}", number % 3).parse().unwrap();
        let metrics = phalanx_placement::Metrics::default();
        let worker = DataWorker { node: node.clone(), labels, status: NodeStatus::Ready, metrics };
        self.workers.insert(node, (worker, Disk::default()));
    }

    /// Runs one polling round and executes the resulting steps. Returns whether there were any.
    fn run_round(&mut self) -> bool {
        let steps = self.poll();
        steps.iter().for_each(|step| self.execute(step));
        !steps.is_empty()
    }

    fn poll(&mut self) -> Vec<Step> {
        self.now += Duration::from_secs(5);
        self.coordinator.handle_workers(self.workers.values().map(|(worker, _)| worker.clone()));
        for (node, (_, disk)) in &self.workers {
            let report =
                |(shard_id, (shard_config, entries)): (&PartOf, &(Orders, BTreeSet<u64>))| CopyReport {
                    of: shard_id.clone(),
                    orders: shard_config.clone(),
                    size: size_of_entries(entries),
                };
            let mut reports = Vec::from_iter(disk.replicas.iter().map(report));
            for twin in 0..self.twins {
                for mut report in disk.replicas.iter().map(report) {
                    report.of.set = format!("twin-{twin}").parse().unwrap();
                    reports.push(report);
                }
            }

            let bytes_max = disk.bytes_max.unwrap_or(1 << 30);
            let bytes = if disk.is_full { bytes_max } else { disk.bytes() * (1 + self.twins) };
            self.coordinator.handle_report(node, reports, bytes, bytes_max);
            let state = |shard_id: &PartOf| {
                (shard_id.clone(), (ReplicaState::InSync, u64::from(disk.damaged.contains(shard_id))))
            };
            let shards = disk.filled.iter().map(state).collect();
            self.coordinator.handle_states(node, ReplicaStates { shards, others: ReplicaState::Filling });
        }
        self.coordinator.steps(self.now, (&set(), &self.policy, &self.shard_configs), true, self.seed)
    }

    fn execute(&mut self, step: &Step) {
        match step {
            Step::Place(shard_id, replica_set) => {
                let shard_config = Orders { places: replica_set.clone(), floor: Stamp::ZERO, keep_ms: None };
                assert!(
                    self.shard_configs[usize::from(shard_id.part.number())].learn(&shard_config),
                    "replica set numbers should only increase"
                );
            }
            Step::Give { of: shard_id, from, to } => {
                let shard_config = self.shard_configs[usize::from(shard_id.part.number())].clone();
                let mut both = [from, to].map(|worker| {
                    let replica =
                        self.workers.get_mut(worker).unwrap().1.replicas.entry(shard_id.clone()).or_default();
                    replica.0.learn(&shard_config);
                    replica.1.clone()
                });
                if self.workers[to].1.is_full {
                    return;
                }
                let copied = both[0].difference(&both[1]).count() as u64;
                both[1].extend(both[0].clone());
                self.workers.get_mut(to).unwrap().1.replicas.get_mut(shard_id).unwrap().1 = both[1].clone();
                self.coordinator.handle_given(shard_id, from, to, shard_config.places.number, copied);
            }
            Step::Mark { of: shard_id, worker, filled: true } => {
                self.disk(worker).filled.insert(shard_id.clone());
            }
            Step::Mark { of: shard_id, worker, filled: false } => {
                self.disk(worker).filled.remove(shard_id);
            }
            Step::Fill { of: shard_id, from, to } => {
                for from in from {
                    self.execute(&Step::Give { of: shard_id.clone(), from: from.clone(), to: to.clone() });
                }
                self.disk(to).filled.insert(shard_id.clone());
            }
            Step::Heal { of: shard_id, to, .. } => drop(self.disk(to).damaged.remove(shard_id)),
            Step::Tell { of: shard_id, worker } => {
                let known = self.disk(worker).replicas.get(shard_id).map(|replica| replica.0.places.clone());
                self.coordinator.handle_told(shard_id, worker, known.unwrap_or_default());
            }
            Step::Release { of: shard_id, worker } => {
                let number = self.shard_configs[usize::from(shard_id.part.number())].places.number;
                self.workers.get_mut(worker).unwrap().1.replicas.remove(shard_id);
                self.disk(worker).filled.remove(shard_id);
                self.coordinator.handle_released(shard_id, worker, number);
            }
        }
    }

    fn disk(&mut self, worker: &NodeId) -> &mut Disk {
        &mut self.workers.get_mut(worker).unwrap().1
    }

    /// Creates a cluster that stores 200 entries and has no repair work left to do.
    fn with_entries(workers: usize, policy: Policy) -> Self {
        let mut cluster = Self::new(workers, policy);
        cluster.settle();
        (0..200).for_each(|entry| cluster.write(entry));
        cluster.settle();
        cluster
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            if !self.run_round() {
                return;
            }
        }
        panic!("the repair coordinator did not settle within 100 rounds");
    }

    /// Writes an entry to each current replica whose worker is reachable.
    fn write(&mut self, entry: u64) {
        let shard = Part::try_from((entry % u64::from(crate::PARTS)) as u8).unwrap();
        let (shard_id, shard_config) =
            (PartOf { set: set(), part: shard }, &self.shard_configs[usize::from(shard.number())]);
        for worker in &shard_config.places.present {
            if let Some((_, disk)) = self.workers.get_mut(worker).filter(|(_, disk)| !disk.is_full) {
                let replica = disk.replicas.entry(shard_id.clone()).or_default();
                replica.0.learn(shard_config);
                replica.1.insert(entry);
            }
        }
    }

    /// Asserts that each shard has all its replicas, in different zones, with every written entry.
    fn check(&self, written: u64) {
        let mut replicas: SortedMap<&NodeId, usize> = SortedMap::new();
        for (shard, shard_config) in Part::all().zip(&self.shard_configs) {
            let shard_id = PartOf { set: set(), part: shard };
            let Places { present, former, .. } = &shard_config.places;
            assert_eq!((present.len(), former.len()), (usize::from(self.policy.copies), 0), "{shard_id}");
            let zones: BTreeSet<String> =
                present.iter().map(|worker| self.workers[worker].0.labels.to_string()).collect();
            assert_eq!(zones.len(), present.len().min(3), "{shard_id}");
            let wanted =
                (0..written).filter(|entry| entry % u64::from(crate::PARTS) == u64::from(shard.number()));
            let wanted: BTreeSet<u64> = wanted.collect();
            for worker in present {
                *replicas.entry(worker).or_default() += 1;
                let has = self.workers[worker]
                    .1
                    .replicas
                    .get(&shard_id)
                    .map(|replica| replica.1.clone())
                    .unwrap_or_default();
                assert_eq!(has, wanted, "{shard_id} at {worker}");
            }
            for (worker, (_, disk)) in &self.workers {
                assert!(
                    present.contains(worker) || !disk.replicas.contains_key(&shard_id),
                    "{shard_id} was not released at {worker}"
                );
            }
        }
        // The workers of a zone share its replicas evenly.
        for zone in 0..3 {
            let is_in_zone =
                |worker: &&NodeId| self.workers[*worker].0.labels.to_string().ends_with(&zone.to_string());
            let counts: Vec<usize> =
                replicas.keys().filter(|it| is_in_zone(it)).map(|it| replicas[*it]).collect();
            let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most - least <= 40, "{replicas:?}");
        }
    }
}

/// Drains a worker, as an operator would.
fn drain(cluster: &mut Cluster, worker: &NodeId) {
    let worker = &mut cluster.workers.get_mut(worker).unwrap().0;
    worker.status = NodeStatus::Standby;
    worker.labels.update(phalanx_base::Item::new(Labels::DRAINING).unwrap()).unwrap();
}

fn spread() -> Policy {
    Policy { spread: Some("zone".parse().unwrap()), replace_after_ms: 30_000, ..Policy::default() }
}

#[test]
fn new_set_is_spread_over_zones_and_workers() {
    let mut cluster = Cluster::new(6, spread());
    cluster.settle();
    cluster.check(0);
    (0..200).for_each(|entry| cluster.write(entry));
    cluster.settle();
    cluster.check(200);
}

#[test]
fn lost_worker_is_replaced_and_contributes_its_writes_on_return() {
    let mut cluster = Cluster::new(7, spread());
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let name = cluster.shard_configs[0].places.present.first().unwrap().clone();
    let mut lost = cluster.workers.remove(&name).unwrap();
    // Add a write that only the lost worker has. It must reach the other replicas when the worker returns.
    let first = PartOf { set: set(), part: Part::try_from(0).unwrap() };
    lost.1.replicas.get_mut(&first).unwrap().1.insert(256);
    assert!(!cluster.run_round(), "the worker should get a grace period to return");
    cluster.now += Duration::from_secs(60);
    cluster.settle();
    cluster.check(200);
    cluster.workers.insert(name, lost);
    cluster.settle();
    assert!(
        cluster.shard_configs[0]
            .places
            .present
            .iter()
            .all(|worker| { cluster.workers[worker].1.replicas[&first].1.contains(&256) })
    );
}

#[test]
fn new_coordinator_replaces_workers_lost_before_it_took_over() {
    let mut cluster = Cluster::new(7, spread());
    cluster.settle();
    let name = cluster.shard_configs[0].places.present.first().unwrap().clone();
    cluster.workers.remove(&name);
    cluster.coordinator = Keeper::default();
    cluster.settle();
    cluster.now += Duration::from_secs(60);
    cluster.settle();
    cluster.check(0);
}

#[test]
fn an_emptied_disk_is_filled_again() {
    let mut cluster = Cluster::new(3, spread());
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    cluster.workers.values_mut().next().unwrap().1 = Disk::default();
    cluster.settle();
    cluster.check(200);
}

#[test]
fn drained_and_avoided_workers_lose_their_replicas() {
    let mut cluster = Cluster::new(9, spread());
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let [drained, avoided] = [0, 1].map(|number| format!("disk-{number}").parse::<NodeId>().unwrap());
    drain(&mut cluster, &drained);
    cluster.policy.avoided.insert(avoided.clone());
    cluster.settle();
    cluster.check(200);
    assert!(
        cluster.workers[&drained].1.replicas.is_empty() && cluster.workers[&avoided].1.replicas.is_empty()
    );
}

#[test]
fn replicas_move_off_a_full_worker() {
    let mut cluster = Cluster::new(6, spread());
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let full: NodeId = "disk-0".parse().unwrap();
    cluster.workers.get_mut(&full).unwrap().1.is_full = true;
    (200..232).for_each(|entry| cluster.write(entry));
    cluster.settle();
    cluster.check(232);
    assert!(cluster.workers[&full].1.replicas.is_empty());
}

#[test]
fn replicas_stay_when_no_other_worker_exists() {
    let mut cluster = Cluster::new(3, spread());
    cluster.settle();
    let before = cluster.shard_configs.clone();
    let name = before[0].places.present.first().unwrap().clone();
    drain(&mut cluster, &name);
    cluster.settle();
    assert_eq!(cluster.shard_configs, before);
}

#[test]
fn tally_counts_under_replicated_and_unplaceable_shards() {
    let mut cluster = Cluster::new(3, Policy::new(3));
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let tally = |cluster: &mut Cluster| {
        cluster.settle();
        let tally =
            cluster.coordinator.tally(cluster.now, (&set(), &cluster.policy, &cluster.shard_configs), true);
        assert_eq!(tally.entries, 200);
        (tally.parts_short, tally.parts_without_room)
    };
    assert_eq!(tally(&mut cluster), (0, 0));
    let lost: NodeId = "disk-0".parse().unwrap();
    cluster.workers.remove(&lost).unwrap();
    assert_eq!(tally(&mut cluster), (64, 0), "the worker is still in its grace period");
    cluster.now += Policy::REPLACE_AFTER;
    assert_eq!(tally(&mut cluster), (64, 64), "no replacement worker exists");
    cluster.add(3);
    assert_eq!(tally(&mut cluster), (0, 0));
}

#[test]
fn stale_replica_is_repaired_although_entry_counts_are_equal() {
    for missing in 0..3 {
        let mut cluster = Cluster::new(3, Policy::new(3));
        cluster.settle();
        let shard_id = PartOf { set: set(), part: Part::try_from(0).unwrap() };
        // All replicas have an entry for the same name, but only two have the newer write. The third must be
        // sent that write.
        for number in 0..3 {
            let worker: NodeId = format!("disk-{number}").parse().unwrap();
            let replica =
                cluster.workers.get_mut(&worker).unwrap().1.replicas.entry(shard_id.clone()).or_default();
            replica.0.learn(&cluster.shard_configs[0]);
            replica.1 = [if number == missing { 64 } else { 128 }].into();
        }
        let missing: NodeId = format!("disk-{missing}").parse().unwrap();
        let gets =
            |step: &Step| matches!(step, Step::Give { to, from, .. } if *to == missing && *from != missing);
        assert!(cluster.poll().iter().any(gets), "{missing}");
    }
}
