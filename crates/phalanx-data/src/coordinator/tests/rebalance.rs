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
