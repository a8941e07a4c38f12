//! Tests that replicas follow new workers and a changed policy, a few shards at a time.

use super::*;
use crate::coordinator::MOVING_MAX;

impl Cluster {
    fn share(&self, number: usize) -> usize {
        let worker: NodeId = format!("disk-{number}").parse().unwrap();
        self.shard_configs.iter().filter(|shard_config| shard_config.places.present.contains(&worker)).count()
    }

    fn rebalance(&mut self) {
        for _ in 0..100 {
            self.run_round();
            assert!(
                self.shard_configs
                    .iter()
                    .filter(|shard_config| !shard_config.places.former.is_empty())
                    .count()
                    <= MOVING_MAX
            );
        }
        assert!(!self.run_round(), "the replicas keep moving");
    }
}

#[test]
fn new_workers_get_a_share_without_breaking_the_spread() {
    let mut cluster = Cluster::with_entries(3, spread());
    (3..6).for_each(|number| cluster.add(number));
    cluster.rebalance();
    cluster.check(200);
    assert!((0..6).all(|number| (24..=40).contains(&cluster.share(number))));
}

#[test]
fn replicas_spread_when_other_zones_appear() {
    let mut cluster = Cluster::new(0, spread());
    [0, 3, 6].into_iter().for_each(|number| cluster.add(number));
    cluster.settle();
    (0..200).for_each(|entry| cluster.write(entry));
    let before = cluster.shard_configs.clone();
    [1, 2, 5].into_iter().for_each(|number| cluster.add(number));
    cluster.rebalance();
    cluster.check(200);
    // One move changes the replica set when it starts, and when each of the two former replicas is gone.
    let moved_once =
        |(after, before): (&Orders, &Orders)| after.places.number.count <= before.places.number.count + 3;
    assert!(cluster.shard_configs.iter().zip(&before).all(moved_once));
}

#[test]
fn replicas_leave_workers_that_the_selector_excludes() {
    let mut cluster = Cluster::with_entries(6, Policy::new(3));
    cluster.policy.selector = "zone!=0".parse().unwrap();
    cluster.rebalance();
    assert_eq!((cluster.share(0), cluster.share(3)), (0, 0));
}

/// Creates workers whose capacities are given as numbers of entries.
fn uneven_cluster(replicas: u8, capacities: &[u64]) -> Cluster {
    let entry_bytes = size_of_entries(&[0].into()).disk_bytes();
    let mut cluster = Cluster::new(capacities.len(), Policy::new(replicas));
    for ((_, disk), entries) in cluster.workers.values_mut().zip(capacities) {
        disk.bytes_max = Some(entries * entry_bytes);
    }
    cluster.settle();
    cluster
}

/// Writes entries, with a round after each hundredth of them, and checks that no worker runs out of capacity.
fn fill(cluster: &mut Cluster, entries: impl ExactSizeIterator<Item = u64>) {
    let per_round = entries.len().div_ceil(100);
    for (count, entry) in entries.enumerate() {
        cluster.write(entry);
        if count % per_round == 0 {
            cluster.run_round();
            for (node, (_, disk)) in &cluster.workers {
                assert!(Some(disk.bytes()) <= disk.bytes_max, "{node} is full after {count} entries");
            }
        }
    }
    cluster.rebalance();
}

#[test]
fn workers_whose_sizes_differ_a_hundredfold_take_four_fifths_of_what_they_can() {
    // Each case has the number of entries that its workers can hold with that many replicas.
    let cases: [(u8, &[u64], u32); 4] = [
        (2, &[40, 40, 4_000, 4_000], 4_040),
        (2, &[400, 400, 400, 400, 400, 40_000], 2_000),
        (3, &[30, 300, 1_000, 3_000, 3_000, 3_000], 3_443),
        (1, &[30, 300, 3_000], 3_330),
    ];
    for (replicas, capacities, entries) in cases {
        fill(&mut uneven_cluster(replicas, capacities), (0..entries * 4 / 5).map(u64::from));
    }
}

#[test]
fn shards_leave_a_worker_that_their_growth_has_nearly_filled() {
    let mut cluster = uneven_cluster(1, &[1_000, 1_000]);
    let first: NodeId = "disk-0".parse().unwrap();
    let is_on_first = |entry: &u64| {
        cluster.shard_configs[(entry % u64::from(crate::PARTS)) as usize].places.present.contains(&first)
    };

    let entries = Vec::from_iter((0..).filter(is_on_first).take(1_400));
    fill(&mut cluster, entries.into_iter());
}

#[test]
fn sets_that_relieve_the_same_worker_come_to_rest() {
    let mut cluster = uneven_cluster(2, &[2_000, 3_000, 4_000, 3_000]);
    cluster.twins = 5;
    (0..770).for_each(|entry| cluster.write(entry));

    let first = &mut cluster.workers.values_mut().next().unwrap().1;
    first.bytes_max = Some(first.bytes() * 6);
    cluster.rebalance();

    for (node, (_, disk)) in &cluster.workers {
        assert!(disk.bytes() * 6 * 10 < disk.bytes_max.unwrap() * 9, "{node} is nearly full");
    }
}

#[test]
fn one_of_many_sets_with_a_single_object_relieves_their_worker() {
    let mut cluster = uneven_cluster(1, &[11, 11]);
    cluster.twins = 9;
    cluster.write(0);

    // Each set has its own seed.
    let moves = (0..10).filter(|seed| {
        cluster.seed = *seed;
        cluster.poll().iter().any(|step| matches!(step, Step::Place(shard, _) if shard.part.number() == 0))
    });
    assert_eq!(moves.count(), 1);
}
