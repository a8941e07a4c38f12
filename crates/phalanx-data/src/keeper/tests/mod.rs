//! Tests of the repair coordinator against a model cluster whose workers join, leave, fill up and are
//! drained.

mod rebalancing;
mod states;

use std::time::{Duration, Instant};

use phalanx_base::{Labels, NodeStatus};

use super::*;
use crate::stamp::Stamp;

/// A model cluster: the metadata, and each worker's replicas with numbers in place of entries.
struct Cluster {
    now: Instant,
    keeper: Keeper,
    policy: Policy,
    parts: Vec<Orders>,
    workers: BTreeMap<NodeId, (DataWorker, Disk)>,
}

/// A worker's model disk. Each replica's entries are a set of numbers.
#[derive(Default, Clone)]
struct Disk {
    copies: BTreeMap<PartOf, (Orders, BTreeSet<u64>)>,
    filled: BTreeSet<PartOf>,
    damaged: BTreeSet<PartOf>,
    is_full: bool,
}

fn set() -> SetName {
    "photos".parse().unwrap()
}

impl Cluster {
    fn new(workers: usize, policy: Policy) -> Self {
        let mut cluster = Self {
            now: tokio::time::Instant::now().into_std(),
            keeper: Keeper::default(),
            policy,
            parts: vec![Orders::default(); usize::from(crate::PARTS)],
            workers: BTreeMap::new(),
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
    fn turn(&mut self) -> bool {
        let steps = self.look();
        steps.iter().for_each(|step| self.take(step));
        !steps.is_empty()
    }

    fn look(&mut self) -> Vec<Step> {
        self.now += Duration::from_secs(5);
        self.keeper.handle_workers(self.workers.values().map(|(worker, _)| worker.clone()));
        for (node, (_, disk)) in &self.workers {
            let report = |(of, (orders, entries)): (&PartOf, &(Orders, BTreeSet<u64>))| {
                let sum = entries.iter().map(|entry| u128::from(*entry) + 1).sum();
                let size = Size {
                    entries: entries.len() as u64,
                    objects: entries.len() as u64,
                    bytes: entries.len() as u64 * 1_000,
                    sum,
                    ..Size::default()
                };
                CopyReport { of: of.clone(), orders: orders.clone(), size }
            };
            let bytes = if disk.is_full { 1 << 30 } else { disk.copies.len() as u64 };
            self.keeper.handle_report(node, disk.copies.iter().map(report).collect(), bytes, 1 << 30);
            let state =
                |of: &PartOf| (of.clone(), (ReplicaState::InSync, u64::from(disk.damaged.contains(of))));
            let shards = disk.filled.iter().map(state).collect();
            self.keeper.handle_states(node, ReplicaStates { shards, others: ReplicaState::Filling });
        }
        self.keeper.steps(self.now, (&set(), &self.policy, &self.parts), true, 7)
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Place(of, places) => {
                let orders = Orders { places: places.clone(), floor: Stamp::ZERO, keep_ms: None };
                assert!(
                    self.parts[usize::from(of.part.number())].learn(&orders),
                    "replica set numbers should only increase"
                );
            }
            Step::Give { of, from, to } => {
                let orders = self.parts[usize::from(of.part.number())].clone();
                let mut of_both = [from, to].map(|worker| {
                    let copy = self.workers.get_mut(worker).unwrap().1.copies.entry(of.clone()).or_default();
                    copy.0.learn(&orders);
                    copy.1.clone()
                });
                if self.workers[to].1.is_full {
                    return;
                }
                let given = of_both[0].difference(&of_both[1]).count() as u64;
                of_both[1].extend(of_both[0].clone());
                self.workers.get_mut(to).unwrap().1.copies.get_mut(of).unwrap().1 = of_both[1].clone();
                self.keeper.handle_given(of, from, to, orders.places.number, given);
            }
            Step::Mark { of, worker, filled: true } => drop(self.disk(worker).filled.insert(of.clone())),
            Step::Mark { of, worker, filled: false } => drop(self.disk(worker).filled.remove(of)),
            Step::Fill { of, from, to } => {
                for from in from {
                    self.take(&Step::Give { of: of.clone(), from: from.clone(), to: to.clone() });
                }
                self.disk(to).filled.insert(of.clone());
            }
            Step::Heal { of, to, .. } => drop(self.disk(to).damaged.remove(of)),
            Step::Tell { of, worker } => {
                let known = self.disk(worker).copies.get(of).map(|copy| copy.0.places.clone());
                self.keeper.handle_told(of, worker, known.unwrap_or_default());
            }
            Step::Release { of, worker } => {
                let number = self.parts[usize::from(of.part.number())].places.number;
                self.workers.get_mut(worker).unwrap().1.copies.remove(of);
                self.disk(worker).filled.remove(of);
                self.keeper.handle_released(of, worker, number);
            }
        }
    }

    fn disk(&mut self, worker: &NodeId) -> &mut Disk {
        &mut self.workers.get_mut(worker).unwrap().1
    }

    /// Creates a settled cluster with 200 entries.
    fn with_entries(workers: usize, policy: Policy) -> Self {
        let mut cluster = Self::new(workers, policy);
        cluster.settle();
        (0..200).for_each(|entry| cluster.write(entry));
        cluster.settle();
        cluster
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            if !self.turn() {
                return;
            }
        }
        panic!("the repair coordinator did not settle within 100 rounds");
    }

    /// Writes an entry to each current replica whose worker is reachable.
    fn write(&mut self, entry: u64) {
        let part = Part::try_from((entry % u64::from(crate::PARTS)) as u8).unwrap();
        let (of, orders) = (PartOf { set: set(), part }, &self.parts[usize::from(part.number())]);
        for worker in &orders.places.present {
            if let Some((_, disk)) = self.workers.get_mut(worker).filter(|(_, disk)| !disk.is_full) {
                let copy = disk.copies.entry(of.clone()).or_default();
                copy.0.learn(orders);
                copy.1.insert(entry);
            }
        }
    }

    /// Asserts that each shard has all its replicas, in different zones, with every written entry.
    fn check(&self, written: u64) {
        let mut copies: BTreeMap<&NodeId, usize> = BTreeMap::new();
        for (part, orders) in Part::all().zip(&self.parts) {
            let of = PartOf { set: set(), part };
            let Places { present, former, .. } = &orders.places;
            assert_eq!((present.len(), former.len()), (usize::from(self.policy.copies), 0), "{of}");
            let zones: BTreeSet<String> =
                present.iter().map(|worker| self.workers[worker].0.labels.to_string()).collect();
            assert_eq!(zones.len(), present.len().min(3), "{of}");
            let wanted =
                (0..written).filter(|entry| entry % u64::from(crate::PARTS) == u64::from(part.number()));
            let wanted: BTreeSet<u64> = wanted.collect();
            for worker in present {
                *copies.entry(worker).or_default() += 1;
                let has =
                    self.workers[worker].1.copies.get(&of).map(|copy| copy.1.clone()).unwrap_or_default();
                assert_eq!(has, wanted, "{of} at {worker}");
            }
            for (worker, (_, disk)) in &self.workers {
                assert!(
                    present.contains(worker) || !disk.copies.contains_key(&of),
                    "{of} was not released at {worker}"
                );
            }
        }
        // The workers of a zone share its replicas evenly.
        for zone in 0..3 {
            let of_zone =
                |worker: &&NodeId| self.workers[*worker].0.labels.to_string().ends_with(&zone.to_string());
            let counts: Vec<usize> = copies.keys().filter(|it| of_zone(it)).map(|it| copies[*it]).collect();
            let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most - least <= 40, "{copies:?}");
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
fn a_new_set_gets_its_copies_spread_and_shared() {
    let mut cluster = Cluster::new(6, spread());
    cluster.settle();
    cluster.check(0);
    (0..200).for_each(|entry| cluster.write(entry));
    cluster.settle();
    cluster.check(200);
}

#[test]
fn a_lost_worker_is_replaced_and_gives_what_only_it_has() {
    let mut cluster = Cluster::new(7, spread());
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let name = cluster.parts[0].places.present.first().unwrap().clone();
    let mut lost = cluster.workers.remove(&name).unwrap();
    // A write that only the lost worker has.
    let first = PartOf { set: set(), part: Part::try_from(0).unwrap() };
    lost.1.copies.get_mut(&first).unwrap().1.insert(256);
    assert!(!cluster.turn(), "the worker should get a grace period to return");
    cluster.now += Duration::from_secs(60);
    cluster.settle();
    cluster.check(200);
    cluster.workers.insert(name, lost);
    cluster.settle();
    assert!(
        cluster.parts[0]
            .places
            .present
            .iter()
            .all(|worker| { cluster.workers[worker].1.copies[&first].1.contains(&256) })
    );
}

#[test]
fn a_keeper_that_takes_over_replaces_whom_the_former_one_has_missed() {
    let mut cluster = Cluster::new(7, spread());
    cluster.settle();
    let name = cluster.parts[0].places.present.first().unwrap().clone();
    cluster.workers.remove(&name);
    cluster.keeper = Keeper::default();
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
fn workers_that_are_drained_or_avoided_keep_nothing() {
    let mut cluster = Cluster::new(9, spread());
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let [drained, avoided] = [0, 1].map(|number| format!("disk-{number}").parse::<NodeId>().unwrap());
    drain(&mut cluster, &drained);
    cluster.policy.avoided.insert(avoided.clone());
    cluster.settle();
    cluster.check(200);
    assert!(cluster.workers[&drained].1.copies.is_empty() && cluster.workers[&avoided].1.copies.is_empty());
}

#[test]
fn what_does_not_fit_on_a_full_worker_goes_to_another_one() {
    let mut cluster = Cluster::new(6, spread());
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let full: NodeId = "disk-0".parse().unwrap();
    cluster.workers.get_mut(&full).unwrap().1.is_full = true;
    (200..232).for_each(|entry| cluster.write(entry));
    cluster.settle();
    cluster.check(232);
    let keeps = |orders: &&Orders| orders.places.present.contains(&full);
    assert!(
        cluster.parts.iter().any(|orders| keeps(&orders)),
        "complete replicas should stay on the full worker"
    );
}

#[test]
fn without_other_workers_the_copies_stay_where_they_are() {
    let mut cluster = Cluster::new(3, spread());
    cluster.settle();
    let before = cluster.parts.clone();
    let name = before[0].places.present.first().unwrap().clone();
    drain(&mut cluster, &name);
    cluster.settle();
    assert_eq!(cluster.parts, before);
}

#[test]
fn a_tally_tells_which_parts_lack_copies_and_which_have_no_room() {
    let mut cluster = Cluster::new(3, Policy::new(3));
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let tally = |cluster: &mut Cluster| {
        cluster.settle();
        let tally = cluster.keeper.tally(cluster.now, (&set(), &cluster.policy, &cluster.parts), true);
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
fn each_copy_gets_what_it_has_missed_although_no_other_one_is_fuller() {
    for missing in 0..3 {
        let mut cluster = Cluster::new(3, Policy::new(3));
        cluster.settle();
        let of = PartOf { set: set(), part: Part::try_from(0).unwrap() };
        // All replicas have the same name, but two have a newer write of it.
        for number in 0..3 {
            let worker: NodeId = format!("disk-{number}").parse().unwrap();
            let copy = cluster.workers.get_mut(&worker).unwrap().1.copies.entry(of.clone()).or_default();
            copy.0.learn(&cluster.parts[0]);
            copy.1 = [if number == missing { 64 } else { 128 }].into();
        }
        let missing: NodeId = format!("disk-{missing}").parse().unwrap();
        let gets =
            |step: &Step| matches!(step, Step::Give { to, from, .. } if *to == missing && *from != missing);
        assert!(cluster.look().iter().any(gets), "{missing}");
    }
}
