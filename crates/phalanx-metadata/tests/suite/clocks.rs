//! Wall clocks that jump by hours and come back must do no lasting damage.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use phalanx_metadata::{Key, LISTEN};
use proptest::prelude::*;

use crate::common::{Cluster, config, id, key};

const HOUR_MS: i64 = 3_600_000;
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn cluster(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(config(), 1);
    cluster.start_all(&NAMES[..nodes]);
    // By then each node has seen that the other clocks are running.
    cluster.run_for(Duration::from_secs(30));
    cluster
}

fn set(cluster: &mut Cluster, node: &str, key: &Key, value: &str) {
    let value = Bytes::from(value.to_owned());
    cluster.with(node, |core, now, unix_ms| core.set(now, unix_ms, key, value)).unwrap();
}

fn value(cluster: &Cluster, node: &str, key: &Key) -> Option<String> {
    let entry = cluster.core(node).value(key)?;
    Some(String::from_utf8(entry.value.to_vec()).unwrap())
}

fn all_see(cluster: &Cluster, key: &Key, expected: &str) -> bool {
    cluster.agrees() && value(cluster, "a", key).as_deref() == Some(expected)
}

#[test]
fn clock_that_is_briefly_hours_ahead_loses_no_write() {
    for nodes in [2, 3] {
        let (mut cluster, [before, meanwhile, both]) =
            (cluster(nodes), ["1", "2", "3"].map(|name| key("jobs", name)));
        set(&mut cluster, "b", &before, "before");
        cluster.set_clock("b", 5 * HOUR_MS);
        set(&mut cluster, "b", &meanwhile, "b's");
        set(&mut cluster, "b", &both, "b's");
        cluster.run_for(Duration::from_secs(3));
        assert_eq!(
            cluster.core("b").clock_ahead_ms().unwrap() / 1_000,
            5 * HOUR_MS / 1_000,
            "the node must report its skew"
        );
        if nodes == 2 {
            assert_eq!(cluster.core("b").time_ahead_ms(), 0, "two clocks cannot decide which is right");
        } else {
            let is_corrected = |cluster: &Cluster| cluster.core("b").time_ahead_ms() < -4 * HOUR_MS;
            assert!(cluster.run_until(LISTEN, is_corrected).is_some());
        }
        assert_eq!(cluster.core("a").time_ahead_ms(), 0);
        set(&mut cluster, "a", &both, "a's, later");
        cluster.run_for(Duration::from_secs(3));
        cluster.set_clock("b", 0);
        cluster.run_for(Duration::from_secs(15));
        assert!(cluster.agrees(), "{}", cluster.describe());
        assert_eq!(cluster.core("b").clock_ahead_ms(), None);
        for (key, expected) in [(&before, "before"), (&meanwhile, "b's"), (&both, "a's, later")] {
            assert!(all_see(&cluster, key, expected), "{nodes} nodes: {expected}");
        }
        for node in ["b", "a"] {
            set(&mut cluster, node, &meanwhile, node);
            cluster.run_for(Duration::from_secs(1));
            assert!(all_see(&cluster, &meanwhile, node));
        }
    }
}

#[test]
fn later_write_wins_a_partition_although_the_clocks_differ_by_minutes() {
    for (first, second) in [("a", "b"), ("a", "c"), ("b", "a"), ("b", "c"), ("c", "a"), ("c", "b")] {
        let (mut cluster, key) = (cluster(3), key("jobs", "1"));
        cluster.set_clock("a", 240_000);
        cluster.set_clock("b", -240_000);
        cluster.run_for(Duration::from_secs(30));
        // The majority evicts a node that is cut off.
        let evicted = cluster.roster.remove_entry(&id(first));
        cluster.split(|node| u8::from(*node == id(first)));
        for node in [first, second] {
            cluster.run_for(Duration::from_secs(1));
            set(&mut cluster, node, &key, node);
        }
        cluster.roster.extend(evicted);
        cluster.split(|_| 0);
        cluster.run_for(Duration::from_secs(15));
        assert!(all_see(&cluster, &key, second), "{first} wrote before {second}");
    }
}

#[test]
fn timestamps_follow_a_fast_clock_only_until_it_is_corrected() {
    let (mut cluster, key) = (cluster(3), key("jobs", "1"));
    for ahead_ms in [20_000, 0] {
        cluster.set_clock("a", ahead_ms);
        cluster.run_for(Duration::from_secs(60));
        let timestamp = cluster.with("b", |core, now, unix_ms| core.set(now, unix_ms, &key, Bytes::new()));
        assert!(timestamp.unwrap().unix_ms.abs_diff(cluster.unix_ms(&id("a"))) < 500, "{ahead_ms}");
    }
}

#[test]
fn clock_that_is_briefly_hours_behind_loses_no_write() {
    let (mut cluster, key) = (cluster(2), key("jobs", "1"));
    set(&mut cluster, "b", &key, "before");
    cluster.run_for(Duration::from_secs(1));
    cluster.set_clock("b", -5 * HOUR_MS);
    set(&mut cluster, "b", &key, "meanwhile");
    cluster.run_for(Duration::from_secs(1));
    assert!(all_see(&cluster, &key, "meanwhile"));
    cluster.set_clock("b", 0);
    set(&mut cluster, "a", &key, "after");
    cluster.run_for(Duration::from_secs(15));
    assert!(all_see(&cluster, &key, "after"));
}

/// One node's clock jumps back 15 hours while its links come up. A write that the node made earlier, with a
/// correct clock, must keep its timestamp and must not be reverted to an older value.
#[test]
fn clock_that_jumps_back_while_links_come_up_reverts_no_write() {
    let (mut cluster, key) = (cluster(3), key("jobs", "1"));
    set(&mut cluster, "a", &key, "before");
    cluster.run_for(Duration::from_secs(1));
    set(&mut cluster, "b", &key, "after");
    cluster.run_for(Duration::from_secs(1));
    cluster.set_clock("b", -15 * HOUR_MS);
    cluster.notify();
    for _ in 0..20 {
        cluster.run_for(Duration::from_secs(1));
        assert!(all_see(&cluster, &key, "after"), "{}", cluster.describe());
    }
    cluster.set_clock("b", 0);
    cluster.run_for(Duration::from_secs(15));
    assert!(all_see(&cluster, &key, "after"), "{}", cluster.describe());
}

/// All clocks jump together, as when they follow a faulty time server, and are then set back one by one. The
/// cluster must recover.
#[test]
fn cluster_recovers_after_all_clocks_were_hours_ahead() {
    let (mut cluster, key) = (cluster(3), key("jobs", "1"));
    NAMES[..3].iter().for_each(|name| cluster.set_clock(name, 5 * HOUR_MS));
    set(&mut cluster, "c", &key, "ahead");
    cluster.run_for(Duration::from_secs(5));
    assert!(all_see(&cluster, &key, "ahead"));
    for name in &NAMES[..3] {
        cluster.set_clock(name, 0);
        cluster.run_for(Duration::from_secs(2));
    }
    cluster.run_for(Duration::from_secs(30));
    assert!(all_see(&cluster, &key, "ahead"), "{}", cluster.describe());
    let unix_ms = cluster.unix_ms(&id("a"));
    assert!(cluster.core("a").value(&key).unwrap().stamp.unix_ms <= unix_ms);
    set(&mut cluster, "a", &key, "after");
    cluster.run_for(Duration::from_secs(2));
    assert!(all_see(&cluster, &key, "after"));
}

/// A node starts with a wrong clock, and then restarts with a correct one, from the snapshot that it wrote
/// meanwhile. No write is lost, and other nodes can still overwrite its records.
#[test]
fn wrong_clock_at_startup_does_not_affect_the_next_boot() {
    for ahead_ms in [5 * HOUR_MS, -5 * HOUR_MS, -400_000 * HOUR_MS] {
        let (mut cluster, [one, two]) = (cluster(3), ["1", "2"].map(|name| key("jobs", name)));
        set(&mut cluster, "c", &one, "before");
        cluster.run_for(Duration::from_secs(1));
        let stored = cluster.with("c", |core, _, unix_ms| core.snapshot(unix_ms));
        cluster.kill("c");
        cluster.start("c", 2, 0);
        cluster.set_clock("c", ahead_ms);
        cluster.with("c", |core, now, unix_ms| core.restore(now, unix_ms, &stored)).unwrap();
        set(&mut cluster, "c", &two, "at the start");
        cluster.notify();
        cluster.run_for(Duration::from_secs(5));
        let stored = cluster.with("c", |core, _, unix_ms| core.snapshot(unix_ms));
        cluster.kill("c");
        cluster.start("c", 3, 0);
        cluster.with("c", |core, now, unix_ms| core.restore(now, unix_ms, &stored)).unwrap();
        cluster.notify();
        cluster.run_for(Duration::from_secs(40));
        assert!(all_see(&cluster, &one, "before"), "{ahead_ms}: {}", cluster.describe());
        assert!(all_see(&cluster, &two, "at the start"), "{ahead_ms}: {}", cluster.describe());
        set(&mut cluster, "a", &two, "after");
        cluster.run_for(Duration::from_secs(1));
        assert!(all_see(&cluster, &two, "after"));
    }
}

/// The clocks of all three nodes differ, and the correct clock is the median. A node with a wrong clock must
/// still sync its metadata with its peers.
#[test]
fn node_with_a_wrong_clock_gets_in_sync_with_its_peers() {
    for restores in [false, true] {
        let (mut cluster, [one, two]) = (cluster(3), ["1", "2"].map(|name| key("jobs", name)));
        set(&mut cluster, "a", &one, "before");
        cluster.run_for(Duration::from_secs(1));
        let stored = cluster.with("a", |core, _, unix_ms| core.snapshot(unix_ms));
        cluster.kill("a");
        set(&mut cluster, "c", &two, "meanwhile");
        cluster.run_for(Duration::from_secs(30));
        cluster.set_clock("b", 24 * HOUR_MS);
        cluster.start("a", 2, -16 * HOUR_MS);
        if restores {
            cluster.with("a", |core, now, unix_ms| core.restore(now, unix_ms, &stored)).unwrap();
        }
        cluster.notify();
        let took = cluster.run_until(LISTEN, |cluster| cluster.core("a").is_whole());
        assert!(took.is_some(), "{}", cluster.describe());
        assert_eq!(value(&cluster, "a", &one).as_deref(), Some("before"), "after {took:?}");
        assert_eq!(value(&cluster, "a", &two).as_deref(), Some("meanwhile"), "after {took:?}");
        set(&mut cluster, "a", &two, "after");
        cluster.run_for(Duration::from_secs(5));
        assert!(all_see(&cluster, &two, "after"), "{}", cluster.describe());
    }
}

/// Two nodes cannot decide which clock is right, but must replicate before and after its correction.
#[test]
fn pair_replicates_although_its_clocks_differ() {
    for (hours, restarts) in [(-16, false), (-16, true), (16, false), (16, true)] {
        let (mut cluster, keys) = (cluster(2), ["0", "1", "2"].map(|name| key("jobs", name)));
        set(&mut cluster, "b", &keys[0], "before");
        cluster.kill("a");
        cluster.start("a", 2, hours * HOUR_MS);
        cluster.notify();
        cluster.run_for(LISTEN * 6);
        assert!(cluster.core("a").is_whole() && cluster.core("b").is_whole());
        assert!(cluster.core("a").clock_ahead_ms().is_some());
        let write_in_turns = |cluster: &mut Cluster| {
            for (node, key) in [("a", &keys[1]), ("b", &keys[1]), ("b", &keys[2]), ("a", &keys[2])] {
                set(cluster, node, key, node);
                cluster.run_for(Duration::from_secs(1));
                assert!(all_see(cluster, key, node), "{hours} h, {restarts}: {}", cluster.describe());
            }
        };
        write_in_turns(&mut cluster);
        if restarts {
            let stored = cluster.with("a", |core, _, unix_ms| core.snapshot(unix_ms));
            cluster.kill("a");
            cluster.start("a", 3, 0);
            cluster.with("a", |core, now, unix_ms| core.restore(now, unix_ms, &stored)).unwrap();
            cluster.notify();
        }
        cluster.set_clock("a", 0);
        cluster.run_for(Duration::from_secs(90));
        for (key, expected) in keys.iter().zip(["before", "b", "a"]) {
            assert!(all_see(&cluster, key, expected), "{hours} h, {restarts}: {}", cluster.describe());
            assert!(cluster.core("b").value(key).unwrap().stamp.unix_ms <= cluster.unix_ms(&id("b")));
        }
        write_in_turns(&mut cluster);
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write { node: usize, key: u8 },
    Jump { node: usize, ahead_minutes: i64 },
    ResetClocks,
    Wait(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..NAMES.len(), 0..4_u8).prop_map(|(node, key)| Step::Write { node, key }),
        2 => (0..NAMES.len(), -900..900_i64).prop_map(|(node, ahead_minutes)| Step::Jump { node, ahead_minutes }),
        1 => Just(Step::ResetClocks),
        3 => (0..8_000_u64).prop_map(Step::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, max_shrink_time: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// As long as most clocks are correct, the write that really happened last must win, regardless of which
    /// nodes have wrong clocks.
    #[test]
    fn last_writer_wins_while_a_minority_of_clocks_is_wrong(
        nodes in 3..=NAMES.len(),
        steps in prop::collection::vec(step(), 0..60),
    ) {
        let (mut cluster, mut last) = (cluster(nodes), BTreeMap::new());
        let mut skewed = BTreeMap::new();
        for (number, step) in steps.iter().enumerate() {
            match *step {
                Step::Write { node, key: name } if node < nodes => {
                    let (key, value) = (key("jobs", &name.to_string()), format!("{number}"));
                    set(&mut cluster, NAMES[node], &key, &value);
                    last.insert(key, value);
                    cluster.run_for(Duration::from_millis(50));
                }
                Step::Jump { node, ahead_minutes } if node < nodes => {
                    let is_first = skewed.insert(node, ()).is_none();
                    if is_first && skewed.len() * 2 + 1 > nodes {
                        skewed.remove(&node);
                        continue;
                    }
                    cluster.set_clock(NAMES[node], ahead_minutes * 60_000);
                }
                Step::ResetClocks => {
                    skewed.keys().for_each(|node| cluster.set_clock(NAMES[*node], 0));
                    skewed.clear();
                    cluster.run_for(Duration::from_secs(20));
                }
                Step::Wait(ms) => cluster.run_for(Duration::from_millis(ms)),
                _ => {}
            }
        }
        NAMES[..nodes].iter().for_each(|name| cluster.set_clock(name, 0));
        cluster.run_for(Duration::from_secs(30));
        prop_assert!(cluster.agrees(), "{}", cluster.describe());
        for (key, value) in &last {
            prop_assert!(all_see(&cluster, key, value), "{key} is not {value}: {}", cluster.describe());
        }
    }
}
