//! Tests of filling replicas, unavailable shards and quarantined objects.

use super::*;

fn first_shard() -> PartOf {
    PartOf { set: set(), part: Part::try_from(0).unwrap() }
}

impl Cluster {
    fn holders(&self) -> Vec<NodeId> {
        self.shard_configs[0].places.readers().cloned().collect()
    }

    fn is_unavailable(&self) -> bool {
        self.coordinator
            .shard_health(&first_shard(), &self.shard_configs[0].places)
            .is_unavailable(&self.policy)
    }

    /// Runs until the unreachable workers count as lost and the coordinator has settled.
    fn wait_until_lost(&mut self) {
        self.run_round();
        self.now += Policy::REPLACE_AFTER;
        self.settle();
    }
}

#[test]
fn replicas_are_not_replaced_while_all_are_unreachable() {
    for replicas in 1..=3 {
        let mut cluster = Cluster::with_entries(7, Policy::new(replicas));
        let before = cluster.shard_configs[0].clone();
        let away: Vec<_> =
            cluster.holders().iter().map(|it| cluster.workers.remove_entry(it).unwrap()).collect();
        cluster.wait_until_lost();
        assert_eq!(cluster.shard_configs[0], before);
        assert!(cluster.is_unavailable());
        cluster.workers.extend(away);
        cluster.settle();
        assert!(!cluster.is_unavailable());
    }
}

#[test]
fn a_shard_stays_unavailable_while_a_write_may_be_only_on_missing_replicas() {
    for is_emptied in [false, true] {
        let mut cluster = Cluster::with_entries(7, Policy::new(3));
        let holders = cluster.holders();
        let mut away = cluster.workers.remove_entry(&holders[0]).unwrap();
        away.1.1.replicas.get_mut(&first_shard()).unwrap().1.insert(256);
        match is_emptied {
            true => *cluster.disk(&holders[1]) = Disk::default(),
            false => drop(cluster.workers.remove(&holders[1])),
        }
        cluster.wait_until_lost();
        assert!(cluster.is_unavailable());
        cluster.workers.extend([away]);
        cluster.settle();
        assert!(!cluster.is_unavailable());
        for worker in cluster.holders() {
            assert!(cluster.disk(&worker).replicas[&first_shard()].1.contains(&256));
        }
    }
}

#[test]
fn emptied_replicas_do_not_fill_each_other() {
    let mut cluster = Cluster::with_entries(3, Policy::new(3));
    cluster.workers.values_mut().for_each(|(_, disk)| *disk = Disk::default());
    cluster.settle();
    let tally =
        cluster.coordinator.tally(cluster.now, (&set(), &cluster.policy, &cluster.shard_configs), true);
    assert_eq!((tally.shards_unavailable, tally.replicas_filling, tally.parts_short), (64, 192, 64));
}

#[test]
fn a_shard_stays_available_while_its_replica_count_changes() {
    let mut cluster = Cluster::with_entries(7, Policy::new(1));
    for replicas in [5, 2] {
        cluster.policy.copies = replicas;
        while cluster.run_round() {
            cluster.poll();
            assert!(!cluster.is_unavailable());
        }
        assert_eq!(cluster.holders().len(), usize::from(replicas));
    }
}

#[test]
fn a_former_replica_stays_until_the_others_are_healed() {
    let mut cluster = Cluster::with_entries(3, Policy::new(3));
    cluster.policy.copies = 2;
    cluster.run_round();
    let damaged = cluster.holders()[0].clone();
    for _ in 0..5 {
        cluster.disk(&damaged).damaged.insert(first_shard());
        cluster.run_round();
        assert_eq!(cluster.holders().len(), 3);
    }
    cluster.settle();
    assert_eq!(cluster.holders().len(), 2);
    assert!(cluster.disk(&damaged).damaged.is_empty());
}

#[test]
fn an_orphaned_set_names_the_shards_that_no_worker_has() {
    let mut cluster = Cluster::with_entries(3, Policy::new(1));
    // An empty shard has only its *filled* mark on the workers, and must not be reported as missing.
    cluster.workers.values_mut().for_each(|(_, disk)| drop(disk.replicas.remove(&first_shard())));
    cluster.poll();
    assert_eq!(cluster.coordinator.orphan(&set()).missing_shards, []);
    let (_, (_, lost)) = cluster.workers.pop_first().unwrap();
    cluster.poll();
    let expected: Vec<Part> = lost.filled.iter().map(|shard_id| shard_id.part).collect();
    assert!(!expected.is_empty());
    assert_eq!(cluster.coordinator.orphan(&set()).missing_shards, expected);
}

#[test]
fn an_orphaned_set_names_the_workers_that_missed_a_removal() {
    let mut cluster = Cluster::with_entries(2, Policy::new(2));
    assert!(cluster.coordinator.orphan(&set()).outdated.is_empty());
    let holders = cluster.holders();
    cluster
        .disk(&holders[0])
        .replicas
        .values_mut()
        .for_each(|replica| replica.0.floor = Stamp { ms: 1, lot: 0 });
    cluster.poll();
    assert_eq!(cluster.coordinator.orphan(&set()).outdated, [holders[1].clone()].into());
}
