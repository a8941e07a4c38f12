//! Property tests: for any network faults and restarts, the running nodes converge once the faults stop, and
//! match a simple model.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, Generation};
use phalanx_metadata::{Key, Order, Stamp, WriteError};
use proptest::prelude::*;

use crate::common::{Cluster, Faults, config, id, key};

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

#[derive(Debug, Clone)]
enum Step {
    /// Writes a key, or removes it if `value` is `None`.
    Write {
        node: usize,
        table: usize,
        key: u8,
        order: u64,
        value: Option<u8>,
    },
    Wait(u64),
    Split(u8),
    Heal,
    Faults {
        loss_percent: u64,
        repeat_percent: u64,
        latency_ms_max: u64,
    },
    /// Restarts a node with a new generation and no snapshot.
    Restart(usize),
    /// Stops a node and removes it from the roster.
    Remove(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let node = 0..NAMES.len();
    prop_oneof![
        10 => (node.clone(), 0..3_usize, 0..5_u8, 0..6_u64, prop::option::weighted(0.7, any::<u8>()))
            .prop_map(|(node, table, key, order, value)| Step::Write { node, table, key, order, value }),
        5 => (1..2_500_u64).prop_map(Step::Wait),
        1 => (10_000..100_000_u64).prop_map(Step::Wait),
        1 => (600_000..1_200_000_u64).prop_map(Step::Wait),
        1 => any::<u8>().prop_map(Step::Split),
        1 => Just(Step::Heal),
        1 => (0..50_u64, 0..50_u64, 1..400_u64).prop_map(|(loss_percent, repeat_percent, latency_ms_max)| {
            Step::Faults { loss_percent, repeat_percent, latency_ms_max }
        }),
        1 => node.clone().prop_map(Step::Restart),
        1 => node.prop_map(Step::Remove),
    ]
}

/// The write that wins for a key in the reference model. It consists of the order and timestamp by which
/// writes are compared, and the value (`None` for a tombstone).
type ModelWrite = ((Order, Stamp), Option<Bytes>);

struct World {
    cluster: Cluster,
    generation: u64,
    /// Whether the test lets the cluster converge before it stops a node or partitions one for an hour. If
    /// so, no write may be lost.
    is_lossless: bool,
    model: BTreeMap<Key, ModelWrite>,
    /// Whether any node was stopped. A stopped node loses its records, except those in last-writer-wins
    /// tables.
    lost: bool,
    split_ms: u64,
}

impl World {
    fn new(nodes: usize, seed: u64, is_lossless: bool) -> Self {
        let mut cluster = Cluster::new(config(), seed);
        cluster.start_all(&NAMES[..nodes]);
        Self { cluster, generation: 1, is_lossless, model: BTreeMap::new(), lost: false, split_ms: 0 }
    }

    fn runs(&self, node: usize) -> bool {
        self.cluster.nodes.contains_key(&id(NAMES[node]))
    }

    fn run_step(&mut self, action: &Step) {
        match *action {
            Step::Write { node, table, key, order, value } if self.runs(node) => {
                self.write(node, table, key, order, value);
            }
            Step::Wait(ms) if self.is_lossless && self.split_ms + ms > 3_000_000 => self.settle(),
            Step::Wait(ms) => {
                self.split_ms += ms;
                self.cluster.run_for(Duration::from_millis(ms));
            }
            Step::Split(mask) => {
                self.cluster.split(|node| mask >> (node.as_str().as_bytes()[0] - b'a') & 1);
            }
            Step::Heal => self.cluster.split(|_| 0),
            Step::Faults { loss_percent, repeat_percent, latency_ms_max } => {
                self.cluster.faults = Faults { loss_percent, repeat_percent, latency_ms_max };
            }
            Step::Restart(node) if self.runs(node) => {
                self.lose();
                self.generation += 1;
                self.cluster.kill(NAMES[node]);
                self.cluster.start(NAMES[node], self.generation, 0);
                self.cluster.notify();
            }
            Step::Remove(node) if self.runs(node) && self.cluster.nodes.len() > 2 => {
                self.lose();
                self.cluster.roster.remove(&id(NAMES[node]));
                self.cluster.kill(NAMES[node]);
            }
            _ => {}
        }
    }

    fn lose(&mut self) {
        self.lost = true;
        if self.is_lossless {
            self.settle();
        }
    }

    fn write(&mut self, node: usize, table: usize, number: u8, order: u64, value: Option<u8>) {
        let name = NAMES[node];
        let key = match table {
            0 => key("own", &format!("{name}/{number}")),
            1 => key("jobs", &format!("job-{number}")),
            _ => key("places", &format!("worker-{number}")),
        };
        let value = value.map(|value| Bytes::from(vec![value]));
        let order = Order(if table == 2 { order } else { 0 }, 0);
        let written = self.cluster.with(name, |core, now, unix_ms| match (table, value.clone()) {
            (2, Some(value)) => core.set_ordered(now, unix_ms, &key, order, value).map(Some),
            (2, None) => core.remove_ordered(now, unix_ms, &key, order),
            (_, Some(value)) => core.set(now, unix_ms, &key, value).map(Some),
            (_, None) => core.remove(now, unix_ms, &key),
        });
        match written {
            Ok(Some(timestamp)) => {
                let write = ((order, timestamp), value);
                let before = self.model.entry(key).or_insert_with(|| write.clone());
                *before = before.clone().max(write);
            }
            Ok(None) => {}
            Err(error) => assert!(matches!(error, WriteError::Outranked { .. }), "{error}"),
        }
    }

    fn settle(&mut self) {
        self.cluster.faults = Faults::default();
        self.cluster.split(|_| 0);
        self.split_ms = 0;
        // A node that joined after another was removed never gets its log. The others drop that log after ten
        // minutes.
        let limit = Duration::from_secs(if self.lost { 720 } else { 30 });
        let settled = self.cluster.run_until(limit, Cluster::agrees);
        assert!(settled.is_some(), "the nodes did not converge: {}", self.cluster.describe());
    }

    fn check_model(&self) {
        let name = self.cluster.nodes.keys().next().unwrap();
        let is_checked = |table: &str| !self.lost || table == "jobs";
        let expected =
            self.model.iter().filter(|(key, (_, value))| value.is_some() && is_checked(key.table().as_str()));
        let expected: Vec<_> =
            expected.map(|(key, (by, value))| (key, &by.1, value.as_ref().unwrap())).collect();
        let seen = self.cluster.seen_by(name.as_str());
        let seen: Vec<_> = seen.iter().filter(|seen| is_checked(seen.key.table().as_str())).collect();
        let seen: Vec<_> = seen.iter().map(|seen| (&seen.key, &seen.timestamp, &seen.value)).collect();
        assert_eq!(seen, expected, "{}", self.cluster.describe());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, max_shrink_time: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn running_nodes_converge_once_the_faults_stop(
        nodes in 2..=NAMES.len(),
        seed: u64,
        steps in prop::collection::vec(step(), 0..60),
    ) {
        let mut world = World::new(nodes, seed, false);
        for step in &steps {
            world.run_step(step);
            world.cluster.check_caps();
        }
        world.settle();
    }

    #[test]
    fn replicated_writes_are_not_lost_and_removed_keys_do_not_return(
        nodes in 2..=NAMES.len(),
        seed: u64,
        steps in prop::collection::vec(step(), 0..60),
    ) {
        let mut world = World::new(nodes, seed, true);
        for step in &steps {
            world.run_step(step);
        }
        world.settle();
        world.check_model();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, max_shrink_time: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn tombstones_are_eventually_discarded_and_values_are_kept(
        nodes in 2..=NAMES.len(),
        seed: u64,
        steps in prop::collection::vec(step(), 0..60),
    ) {
        let mut world = World::new(nodes, seed, true);
        for step in &steps {
            world.run_step(step);
        }
        world.settle();
        world.cluster.run_for(Duration::from_secs(2 * 3_600));
        prop_assert!(world.cluster.agrees());
        world.check_model();
        let name = world.cluster.nodes.keys().next().unwrap().as_str();
        let (visible, status) = (world.cluster.seen_by(name).len(), world.cluster.core(name).status());
        prop_assert!(status.logs <= world.cluster.nodes.len());
        prop_assert_eq!(status.records, visible, "{}", world.cluster.describe());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    /// The first write to the cluster state waits for this sync, so it must not depend on a retry.
    #[test]
    fn new_nodes_sync_at_once_if_their_links_come_up_before_their_rosters(
        learned in Just(vec![(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)]).prop_shuffle(),
    ) {
        let mut cluster = Cluster::new(config(), 1);
        let boot = |node: usize| Boot { node: id(NAMES[node]), generation: Generation::from_u64(1) };
        let mut rosters = [0, 1, 2].map(|node| vec![boot(node)]);
        for (name, roster) in NAMES.iter().zip(&rosters) {
            cluster.start(name, 1, 0);
            cluster.with(name, |core, now, unix_ms| {
                core.handle_roster(now, roster, &[id(name)]);
                core.set(now, unix_ms, &key("own", name), Bytes::new()).unwrap();
            });
        }
        for (node, peer) in &learned {
            cluster.with(NAMES[*node], |core, now, _| core.handle_peer_up(now, &boot(*peer)));
        }
        for (node, peer) in learned {
            cluster.run_for(Duration::from_millis(10));
            rosters[node].push(boot(peer));
            let live: Vec<_> = rosters[node].iter().map(|boot| boot.node.clone()).collect();
            cluster.with(NAMES[node], |core, now, _| core.handle_roster(now, &rosters[node], &live));
        }
        cluster.run_for(Duration::from_millis(10));
        for name in &NAMES[..3] {
            prop_assert!(cluster.core(name).has_asked(), "{} is still syncing", name);
        }
    }
}
