//! Tests of which records survive a restart of the whole cluster and which must not, and of rejected writes.

use std::time::Duration;

use bytes::Bytes;
use phalanx_metadata::{LISTEN, Metadata, RestoreError, WriteError};

use crate::common::{Cluster, config, id, key};

fn three_nodes() -> Cluster {
    let mut cluster = Cluster::new(config(), 1);
    cluster.start_all(&["a", "b", "c"]);
    cluster
}

fn set(cluster: &mut Cluster, node: &str, name: &str) {
    let key = key("jobs", name);
    cluster.with(node, |core, now, unix_ms| core.set(now, unix_ms, &key, Bytes::from_static(b"x")).unwrap());
}

#[test]
fn full_cluster_restart_loses_nothing_after_any_downtime() {
    let mut cluster = three_nodes();
    (0..20).for_each(|n| set(&mut cluster, ["a", "b"][n % 2], &format!("job-{n}")));
    cluster.run_for(Duration::from_secs(15));
    let before = cluster.seen_by("a");
    let stored = ["a", "b"].map(|name| cluster.with(name, |core, _, unix_ms| core.snapshot(unix_ms)));
    ["a", "b", "c"].iter().for_each(|name| cluster.kill(name));
    cluster.run_for(Duration::from_secs(86_400));
    cluster.start("c", 2, 0);
    cluster.notify();
    cluster.run_for(Duration::from_secs(60));
    for (name, stored) in ["a", "b"].into_iter().zip(&stored) {
        cluster.start(name, 2, 0);
        let count = cluster.with(name, |core, now, unix_ms| core.restore(now, unix_ms, stored)).unwrap();
        assert_eq!(count, 20);
    }
    cluster.notify();
    cluster.run_for(2 * LISTEN + Duration::from_secs(10));
    assert!(cluster.agrees());
    assert_eq!(cluster.seen_by("c"), before, "the records must keep their timestamps");
    assert!(cluster.core("c").status().records <= 30, "the nodes must not each rewrite every record");
}

#[test]
fn write_from_a_clock_far_ahead_is_rejected_and_reported() {
    let mut cluster = Cluster::new(config(), 1);
    cluster.start("a", 1, 0);
    cluster.start("b", 1, 2 * 3_600_000);
    // A pair would follow the later clock.
    cluster.start("c", 1, 0);
    cluster.kill("c");
    cluster.notify();
    set(&mut cluster, "b", "mine");
    set(&mut cluster, "a", "mine");
    cluster.run_for(Duration::from_secs(5));
    assert_eq!(cluster.seen_by("a")[0].timestamp.writer, id("a"));
    assert!(cluster.refused[0].contains("set the clocks"), "{:?}", cluster.refused);
    cluster.run_for(Duration::from_secs(3_700));
    assert!(cluster.agrees(), "a future record must be accepted once its time has come");
}

#[test]
fn invalid_writes_and_snapshots_give_typed_errors() {
    let mut cluster = three_nodes();
    cluster.with("a", |core, now, unix_ms| {
        let value = || Bytes::from_static(b"x");
        let mut set = |key| core.set(now, unix_ms, &key, value()).unwrap_err();
        assert!(matches!(set(key("own", "b/cpu")), WriteError::NotOwnKey { .. }));
        assert!(matches!(set(key("none", "b")), WriteError::UnknownTable { .. }));
        assert!(matches!(set(key("places", "b")), WriteError::WrongRule { needs_order: true, .. }));
        assert_eq!(core.restore(now, unix_ms, b""), Err(RestoreError::Version));
        assert_eq!(core.restore(now, unix_ms, b"\x01\x05"), Err(RestoreError::Malformed));
        let large = Bytes::from(vec![0; phalanx_metadata::VALUE_BYTES_MAX + 1]);
        let error = core.set(now, unix_ms, &key("jobs", "a"), large).unwrap_err();
        assert_eq!(error, WriteError::ValueTooLarge { bytes: 65_537 });
    });
}

fn names(cluster: &Cluster, node: &str) -> Vec<String> {
    cluster.seen_by(node).iter().map(|seen| seen.key.name().to_owned()).collect()
}

#[test]
fn key_removed_right_after_a_full_restart_stays_removed() {
    let mut cluster = three_nodes();
    ["removed", "kept"].iter().for_each(|name| set(&mut cluster, "a", name));
    cluster.run_for(Duration::from_secs(15));
    let stored = cluster.with("a", |core, _, unix_ms| core.snapshot(unix_ms));
    ["a", "b", "c"].iter().for_each(|name| cluster.kill(name));
    cluster.run_for(Duration::from_secs(60));
    ["a", "b"].iter().for_each(|name| cluster.start(name, 2, 0));
    cluster.with("a", |core, now, unix_ms| core.restore(now, unix_ms, &stored)).unwrap();
    cluster.notify();
    assert_eq!(names(&cluster, "a"), ["kept", "removed"], "restored records must be visible at once");
    // The key is removed by a node that has not seen it.
    assert!(cluster.seen_by("b").is_empty());
    let removed = cluster.with("b", |core, now, unix_ms| core.remove(now, unix_ms, &key("jobs", "removed")));
    assert!(removed.unwrap().is_some());
    let replicated = cluster.run_until(Duration::from_secs(1), |cluster| names(cluster, "a") == ["kept"]);
    assert!(replicated.is_some(), "{}", cluster.describe());
    cluster.run_for(3 * LISTEN);
    assert!(cluster.agrees());
    assert_eq!(names(&cluster, "b"), ["kept"]);
}

#[test]
fn restored_record_wins_over_an_earlier_write() {
    let (mut cluster, key) = (three_nodes(), key("jobs", "one"));
    set(&mut cluster, "a", "one");
    cluster.run_for(Duration::from_secs(15));
    let stored = cluster.with("a", |core, _, unix_ms| core.snapshot(unix_ms));
    ["a", "b", "c"].iter().for_each(|name| cluster.kill(name));
    cluster.start("a", 2, 0);
    cluster.start("b", 2, -100_000);
    cluster.with("a", |core, now, unix_ms| core.restore(now, unix_ms, &stored)).unwrap();
    cluster.notify();
    let earlier = Bytes::from_static(b"earlier");
    cluster.with("b", |core, now, unix_ms| core.set(now, unix_ms, &key, earlier.clone())).unwrap();
    cluster.run_for(Duration::from_millis(100));
    assert_eq!(cluster.core("a").value(&key).unwrap().value, &Bytes::from_static(b"x"));
    cluster.run_for(2 * LISTEN);
    assert!(cluster.agrees());
    assert_eq!(cluster.core("b").value(&key).unwrap().value, &Bytes::from_static(b"x"));
}

#[test]
fn restored_records_are_readable_and_writable_right_after_a_full_restart() {
    let mut cluster = three_nodes();
    (0..20).for_each(|n| set(&mut cluster, ["a", "b"][n % 2], &format!("job-{n:02}")));
    cluster.run_for(Duration::from_secs(5));
    let before = cluster.seen_by("a");
    cluster.restart_all(2, Duration::from_secs(3));
    // This node's clock is behind the timestamps of its restored records.
    cluster.set_clock("b", -60_000);
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.seen_by(name), before, "{name} must have restored its records");
        assert!(!cluster.core(name).is_whole(), "the node has not synced with any peer yet");
    }
    let first = before[0].key.clone();
    cluster.with("b", |core, now, unix_ms| core.set(now, unix_ms, &first, Bytes::from_static(b"y"))).unwrap();
    cluster.notify();
    let all_in_sync = |cluster: &Cluster| ["a", "b", "c"].iter().all(|name| cluster.core(name).is_whole());
    let took = cluster.run_until(LISTEN, all_in_sync).unwrap();
    assert!(took < Duration::from_millis(100), "no node may wait longer than the responses take: {took:?}");
    cluster.run_for(LISTEN);
    assert!(cluster.agrees(), "{}", cluster.describe());
    assert_eq!(cluster.seen_by("c")[0].value, Bytes::from_static(b"y"));
    assert_eq!(cluster.seen_by("c")[1..], before[1..], "the records must keep their timestamps");
    assert!(cluster.core("c").status().records <= 25, "the nodes must not each rewrite every record");
}

#[test]
fn long_absent_node_is_in_sync_only_after_it_learns_of_removed_keys() {
    let mut cluster = three_nodes();
    ["old", "kept"].iter().for_each(|name| set(&mut cluster, "a", name));
    cluster.run_for(Duration::from_secs(15));
    let stored = cluster.with("c", |core, _, unix_ms| core.snapshot(unix_ms));
    for hours in [0, 3] {
        cluster.kill("c");
        let key = key("jobs", "old");
        cluster.with("b", |core, now, unix_ms| core.remove(now, unix_ms, &key)).unwrap();
        cluster.run_for(Duration::from_secs(60 + hours * 3_600));
        cluster.start("c", 2 + hours, 0);
        cluster.with("c", |core, now, unix_ms| core.restore(now, unix_ms, &stored)).unwrap();
        cluster.notify();
        assert!(!cluster.core("c").is_whole());
        let took = cluster.run_until(LISTEN, |cluster| cluster.core("c").is_whole()).unwrap();
        assert!(took < Duration::from_secs(1), "{took:?}");
        assert_eq!(names(&cluster, "c"), ["kept"], "after {hours} h");
        cluster.run_for(2 * LISTEN);
        assert!(
            cluster.agrees() && names(&cluster, "a") == ["kept"],
            "an old snapshot must not resurrect a key"
        );
    }
}

#[test]
fn node_that_stops_last_and_starts_last_keeps_its_unreplicated_records() {
    let mut cluster = three_nodes();
    set(&mut cluster, "a", "first");
    cluster.run_for(Duration::from_secs(1));
    let mut stored = Vec::new();
    for name in ["a", "b", "c"] {
        stored.push((name, cluster.with(name, |core, _, unix_ms| core.snapshot(unix_ms))));
        cluster.kill(name);
        if name == "b" {
            set(&mut cluster, "c", "last");
        }
    }
    cluster.run_for(Duration::from_secs(2 * 3_600));
    for (name, stored) in &stored {
        cluster.start(name, 2, 0);
        cluster.with(name, |core, now, unix_ms| core.restore(now, unix_ms, stored)).unwrap();
        cluster.notify();
        cluster.run_for(Duration::from_secs(6));
    }
    cluster.run_for(2 * LISTEN);
    assert!(cluster.agrees(), "{}", cluster.describe());
    assert_eq!(names(&cluster, "a"), ["first", "last"]);
}

#[test]
fn unanswered_node_is_in_sync_after_the_timeout_and_a_single_node_at_once() {
    let mut cluster = three_nodes();
    cluster.restart_all(2, Duration::from_secs(3));
    ["b", "c"].iter().for_each(|name| cluster.kill(name));
    cluster.run_for(LISTEN / 2);
    assert!(!cluster.core("a").is_whole());
    cluster.run_for(LISTEN / 2 + Duration::from_secs(1));
    assert!(cluster.core("a").is_whole());
    let mut alone = Cluster::new(config(), 1);
    alone.start_all(&["a"]);
    assert!(alone.core("a").is_whole());
}

/// Two nodes restart one after the other, and the second has an older snapshot. The second must not count as
/// in sync until the first has shared the records that it restored. This must also hold if the second node
/// sees no peers at first.
#[test]
fn later_node_is_in_sync_only_after_it_has_the_restored_records_of_its_peers() {
    for is_alone_at_first in [false, true] {
        let mut cluster = Cluster::new(config(), 1);
        cluster.start_all(&["a", "b"]);
        set(&mut cluster, "a", "early");
        cluster.run_for(Duration::from_secs(1));
        let old = cluster.with("b", |core, _, unix_ms| core.snapshot(unix_ms));
        cluster.kill("b");
        (0..20).for_each(|n| set(&mut cluster, "a", &format!("late-{n}")));
        let stored = cluster.with("a", |core, _, unix_ms| core.snapshot(unix_ms));
        cluster.kill("a");
        cluster.run_for(Duration::from_secs(5));
        for (name, stored) in [("a", &stored), ("b", &old)] {
            cluster.run_for(Duration::from_secs(1));
            cluster.start(name, 2, 0);
            cluster.with(name, |core, now, unix_ms| core.restore(now, unix_ms, stored)).unwrap();
            if name == "a" {
                cluster.notify();
            }
        }
        if is_alone_at_first {
            cluster.with("b", |core, now, _| core.handle_roster(now, &[core.boot().clone()], &[id("b")]));
            assert!(cluster.core("b").is_whole());
            cluster.run_for(Duration::from_secs(1));
        }
        cluster.notify();
        assert!(!cluster.core("b").has_asked(), "the node must sync again after it meets a peer");
        let took = cluster.run_until(LISTEN, |cluster| cluster.core("b").is_whole()).unwrap();
        assert!(took < Duration::from_secs(3), "{took:?}");
        assert_eq!(names(&cluster, "b").len(), 21, "after {took:?}");
    }
}

#[test]
fn resumed_node_syncs_before_it_stops_waiting() {
    let mut cluster = three_nodes();
    cluster.run_for(Duration::from_secs(20));
    assert!(cluster.core("b").has_asked());
    // The node's links stay up, so only the time gap reveals the suspension.
    let suspended = cluster.nodes.remove(&id("b")).unwrap();
    set(&mut cluster, "a", "meanwhile");
    cluster.run_for(Duration::from_secs(28));
    cluster.nodes.insert(id("b"), suspended);
    cluster.with("b", Metadata::handle_timeout);
    assert!(!cluster.core("b").has_asked(), "the node must detect that it was suspended");
    let took = cluster.run_until(LISTEN, |cluster| cluster.core("b").has_asked()).unwrap();
    assert_eq!(cluster.seen_by("b").len(), 1, "after {took:?}");
    assert!(took < Duration::from_secs(4), "{took:?}");
}
