//! Tests of partitions, suspension and isolation: the affected nodes rejoin, and the others are not
//! disturbed.

use std::time::Duration;

use phalanx_base::RosterState;
use phalanx_membership::{Config, LinkLoss, Liveness, MemberEvent};
use proptest::prelude::*;

use crate::common::{Cluster, Faults, NO_FAULTS, id};

const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn formed(count: usize, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(Config::lan(), seed);
    NAMES[..count].iter().for_each(|name| cluster.start(name, 1));
    NAMES[1..count].iter().for_each(|name| cluster.link("a", name));
    cluster.run_until(seconds(5), Cluster::agrees).expect("the nodes did not converge");
    cluster.run_for(seconds(5));
    cluster
}

/// Returns the total number of times that these nodes rejoined under a new gossip epoch.
fn renewals(cluster: &Cluster, names: &[&str]) -> u64 {
    names.iter().map(|name| cluster.core(name).counters().renewals).sum()
}

/// Counts the `Down` events that `observer` has emitted since `since`.
fn downs(cluster: &Cluster, observer: &str, since: Duration) -> usize {
    let events = cluster.log.iter().filter(|(at, node, _)| *at >= since && *node == id(observer));
    events.filter(|(.., event)| matches!(event, MemberEvent::Down(_))).count()
}

fn split_and_heal(cluster: &mut Cluster, left: &[&str], right: &[&str], apart: Duration) -> Duration {
    cluster.partition(left, right);
    cluster.run_for(apart);
    cluster.heal();
    let took = cluster.run_until(seconds(30), Cluster::agrees);
    took.unwrap_or_else(|| panic!("{}", cluster.describe()))
}

#[test]
fn only_the_smaller_side_renews_after_a_partition() {
    for apart in [20, 60, 300] {
        let mut cluster = formed(8, apart);
        let (left, right) = NAMES.split_at(5);
        let took = split_and_heal(&mut cluster, left, right, seconds(apart));
        // This usually takes a second. At worst, one record has to wait for anti-entropy.
        assert!(took <= seconds(12), "after {apart} s: {took:?}");
        assert_eq!(renewals(&cluster, left), 0, "after {apart} s");
        let resets: u64 = right.iter().map(|name| cluster.core(name).counters().resets).sum();
        assert!(resets > 0 && renewals(&cluster, right) <= 2 * right.len() as u64, "after {apart} s");
        let healed = cluster.elapsed();
        cluster.run_for(seconds(120));
        assert!(cluster.agrees());
        assert!(NAMES.iter().all(|name| downs(&cluster, name, healed) == 0));
    }
}

#[test]
fn side_without_the_lowest_id_renews_after_an_even_split() {
    let mut cluster = formed(6, 2);
    let took = split_and_heal(&mut cluster, &["a", "c", "e"], &["b", "d", "f"], seconds(60));
    assert!(took <= seconds(3), "{took:?}");
    assert_eq!(renewals(&cluster, &["a", "c", "e"]), 0);
    assert_eq!(renewals(&cluster, &["b", "d", "f"]), 3);
    assert!(cluster.views().iter().all(|view| view.roster.active().count() == 6), "no node may be evicted");
}

#[test]
fn three_sides_without_a_majority_heal_too() {
    let mut cluster = formed(6, 3);
    cluster.partition(&["a", "b"], &["c", "d", "e", "f"]);
    cluster.partition(&["c", "d"], &["e", "f"]);
    cluster.run_for(seconds(90));
    assert!(cluster.views().iter().all(|view| !view.majority));
    cluster.heal();
    let took = cluster.run_until(seconds(30), Cluster::agrees);
    assert!(took.is_some_and(|took| took <= seconds(5)), "{took:?} {}", cluster.describe());
}

#[test]
fn loss_and_recovery_of_the_majority_are_each_reported_once() {
    let mut cluster = formed(5, 4);
    let begun = cluster.elapsed();
    split_and_heal(&mut cluster, &["a", "b", "c"], &["d", "e"], seconds(60));
    cluster.run_for(seconds(10));
    for (name, expected) in [("a", 0), ("b", 0), ("d", 1), ("e", 1)] {
        let events = |event: &MemberEvent| {
            cluster.log.iter().filter(|(_, node, events)| *node == id(name) && events == event).count()
        };
        assert_eq!(events(&MemberEvent::PartitionOccurred), expected, "{name}");
        assert_eq!(events(&MemberEvent::PartitionHealed), expected, "{name}");
    }
    let lost = cluster.when("d", |event| *event == MemberEvent::PartitionOccurred).unwrap() - begun;
    assert!(lost <= seconds(10), "{lost:?}");
}

#[test]
fn isolated_node_loses_its_majority_before_it_declares_all_peers_down() {
    let mut cluster = Cluster::new(Config::lan(), 5);
    let names: Vec<String> = (0..32).map(|n| format!("n{n:02}")).collect();
    names.iter().for_each(|name| cluster.start(name, 1));
    names[1..].iter().for_each(|name| cluster.link("n00", name));
    cluster.run_until(seconds(5), Cluster::agrees).expect("the nodes did not converge");
    cluster.run_for(seconds(5));
    let others: Vec<&str> = names[1..].iter().map(String::as_str).collect();
    cluster.partition(&["n00"], &others);
    let noticed = cluster.run_until(seconds(60), |cluster| !cluster.core("n00").has_majority());
    assert!(noticed.is_some_and(|noticed| noticed <= seconds(8)), "{noticed:?}");
    cluster.run_for(seconds(5));
    let held_down = cluster.core("n00").members().iter().filter(|m| m.liveness == Liveness::Down).count();
    assert!(
        held_down < 16,
        "the node must detect isolation from its own probes, but declared {held_down} down"
    );
    cluster.heal();
    let took = cluster.run_until(seconds(30), Cluster::agrees);
    assert!(took.is_some_and(|took| took <= seconds(3)), "{took:?}");
    assert_eq!(renewals(&cluster, &others), 0);
}

/// Suspends a node so that the others declare it down, then resumes it and checks that it rejoins cleanly.
/// `linked` is whether its links survive. `kept` is how many of the messages sent to it in the meantime it
/// receives.
fn check_suspension(count: usize, suspended: Duration, linked: bool, kept: usize, seed: u64) {
    let mut cluster = formed(count, seed);
    let others = NAMES[..count].iter().copied().filter(|name| *name != "b").collect::<Vec<_>>();
    cluster.suspend("b");
    cluster.run_for(suspended);
    if suspended >= seconds(10) {
        assert_eq!(cluster.core("a").liveness(&id("b")), Liveness::Down);
    }
    if !linked {
        others.iter().for_each(|name| cluster.lose_link(name, "b", LinkLoss::Unknown));
    }
    let woken = cluster.elapsed();
    cluster.wake("b", kept);
    if !linked {
        others.iter().for_each(|name| cluster.lose_link("b", name, LinkLoss::Unknown));
        cluster.run_for(Duration::from_millis(500));
        others.iter().for_each(|name| cluster.link("b", name));
    }
    let took = cluster.run_until(seconds(30), Cluster::agrees);
    assert!(took.is_some_and(|took| took <= seconds(5)), "{took:?} {}", cluster.describe());
    cluster.run_for(seconds(60));
    assert!(cluster.agrees(), "{}", cluster.describe());
    let events = NAMES[..count].iter().map(|name| downs(&cluster, name, woken));
    assert_eq!(
        events.sum::<usize>(),
        0,
        "a resumed node must not declare members down for messages that it missed"
    );
    assert!(cluster.core("b").counters().pauses > 0);
    assert!(others.iter().all(|name| cluster.core(name).counters().renewals == 0));
    assert_eq!(
        cluster.core("a").local().generation,
        phalanx_base::Generation::from_u64(1),
        "the node must not have restarted"
    );
}

#[test]
fn node_suspended_for_twenty_seconds_declares_no_member_down() {
    for (seed, count) in [(6, 3), (7, 5), (8, 8)] {
        for kept in [0, 40, usize::MAX] {
            check_suspension(count, seconds(20), true, kept, seed);
            check_suspension(count, seconds(20), false, kept, seed);
        }
    }
}

#[test]
fn short_suspension_declares_no_member_down() {
    (2..10).for_each(|duration_s| check_suspension(5, seconds(duration_s), true, usize::MAX, duration_s));
}

#[test]
fn resumed_node_restarts_its_suspicion_timeouts() {
    let mut cluster = formed(5, 9);
    // `b` receives nothing for a while, so it suspects some members. It is then suspended beyond their
    // suspicion timeout.
    let loss_until = cluster.elapsed() + Duration::from_millis(4_500);
    cluster.script = Some(Box::new(move |at, _, to, _| at < loss_until && *to == id("b")));
    cluster.run_for(Duration::from_millis(4_500));
    assert!(cluster.core("b").members().iter().any(|member| member.liveness == Liveness::Suspect));
    cluster.suspend("b");
    cluster.run_for(seconds(20));
    cluster.wake("b", 0);
    cluster.run_until(seconds(10), Cluster::agrees).expect("the nodes did not converge after the resume");
    assert_eq!(downs(&cluster, "b", Duration::ZERO), 0);
}

#[test]
fn poor_local_health_extends_the_suspicion_timeout() {
    // Most datagrams to and from `b` are lost, so its probes of healthy members keep failing.
    let mut cluster = formed(8, 10);
    let mut dropped = 0_u64;
    cluster.script = Some(Box::new(move |_, from, to, channel| {
        dropped += 1;
        let concerned = *to == id("b") || *from == id("b");
        concerned && channel == phalanx_membership::Channel::Datagram && !dropped.is_multiple_of(3)
    }));
    let begun = cluster.elapsed();
    cluster.run_for(seconds(300));
    assert_eq!(downs(&cluster, "b", begun), 0);
}

/// The node receives all messages, including those that declare it down, but none of its own arrive. It must
/// lose its majority, and later rejoin cleanly.
#[test]
fn node_that_cannot_send_loses_its_majority_and_rejoins_cleanly() {
    for (seed, count) in (0..4).flat_map(|seed| [3, 4, 5, 8].map(|count| (seed, count))) {
        let mut cluster = formed(count, seed);
        let loss_until = cluster.elapsed() + seconds(60);
        let begun = cluster.elapsed();
        cluster.script = Some(Box::new(move |at, from, _, _| at < loss_until && *from == id("b")));
        let noticed = cluster.run_until(seconds(20), |cluster| !cluster.core("b").has_majority());
        assert!(noticed.is_some(), "{count}: the node still claims a majority");
        let mut held = Duration::ZERO;
        while cluster.elapsed() < loss_until {
            cluster.run_for(Duration::from_millis(100));
            held +=
                if cluster.core("b").has_majority() { Duration::from_millis(100) } else { Duration::ZERO };
        }
        assert!(held <= seconds(1), "{count}: the node claimed a majority again for {held:?}");
        let took = cluster.run_until(seconds(30), Cluster::agrees);
        assert!(took.is_some_and(|took| took <= seconds(12)), "{count}: {took:?} {}", cluster.describe());
        cluster.run_for(seconds(60));
        for name in NAMES[..count].iter().filter(|name| **name != "b") {
            assert_eq!(downs(&cluster, name, begun), 1, "{count}: {name} must see no other node go down");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn node_that_cannot_send_gets_no_other_node_declared_down(seed: u64, count in 3..8_usize, loss_ms in 1_000..40_000_u64) {
        let mut cluster = formed(count, seed);
        let begun = cluster.elapsed();
        let loss_until = begun + Duration::from_millis(loss_ms);
        cluster.script = Some(Box::new(move |at, from, _, _| at < loss_until && *from == id("b")));
        cluster.run_for(Duration::from_millis(loss_ms));
        let took = cluster.run_until(seconds(30), Cluster::agrees);
        prop_assert!(took.is_some(), "{}", cluster.describe());
        cluster.run_for(seconds(30));
        let others = NAMES[..count].iter().filter(|name| **name != "b");
        let events: Vec<usize> = others.map(|name| downs(&cluster, name, begun)).collect();
        prop_assert!(events.iter().all(|events| *events <= 1), "{events:?}");
    }

    #[test]
    fn any_partition_heals_without_losing_a_node(
        seed: u64,
        count in 2..8_usize,
        mask: u8,
        apart_s in 1..90_u64,
        loss_percent in 0..10_u64,
    ) {
        let mut cluster = formed(count, seed);
        cluster.faults = Faults { loss_percent, ..NO_FAULTS };
        let side = |bit| NAMES[..count].iter().enumerate().filter(move |(at, _)| mask >> at & 1 == bit);
        let names = |bit| side(bit).map(|(_, name)| *name).collect::<Vec<_>>();
        let (left, right) = (names(0), names(1));
        cluster.partition(&left, &right);
        cluster.run_for(seconds(apart_s));
        for (side, other) in [(&left, &right), (&right, &left)] {
            for name in side {
                let roster = cluster.core(name).roster();
                let gone = other.iter().filter(|other| {
                    roster.entry(&id(other)).is_some_and(|entry| entry.state == RosterState::Gone)
                });
                prop_assert!(gone.count() == 0 || 2 * side.len() > count || count == 2, "only a majority may evict nodes");
            }
        }
        cluster.heal();
        cluster.faults = NO_FAULTS;
        let is_healed = |cluster: &Cluster| cluster.agrees() && cluster.views().iter().all(|view| view.majority);
        let took = cluster.run_until(seconds(30), is_healed);
        prop_assert!(took.is_some(), "{}", cluster.describe());
        prop_assert!(cluster.views().iter().all(|view| view.roster.active().count() == count));
    }
}
