//! Regression tests for the timer gate, which filters stale suspicion timers: a suspect that has refuted must
//! not be notified that it is down. Each scenario runs with and without the gate, to show that it needs the
//! gate.

use std::time::Duration;

use crate::Config;
use crate::common::{Cluster, Faults, id};

/// Runs the nodes `a` and `b`, and drops all packets from `a` to `b` for a while, so that `a` suspects `b`.
/// `gate` enables the filter for stale suspicion timers. Returns how often a node had to rejoin under a new
/// gossip epoch.
fn one_way_loss_between_two(gate: bool) -> u64 {
    let mut cluster = started(&["a", "b"], gate);
    let loss_until = cluster.elapsed() + Duration::from_millis(2_500);
    cluster.script =
        Some(Box::new(move |at, from, to, _| at < loss_until && *from == id("a") && *to == id("b")));
    settle_and_count(&mut cluster)
}

/// Runs three nodes, and drops everything sent to node `b` for a while. `gate` enables the filter for stale
/// suspicion timers. Returns how often a node had to rejoin under a new gossip epoch.
fn one_way_loss_among_three(gate: bool) -> u64 {
    let mut cluster = started(&["a", "b", "c"], gate);
    let loss_until = cluster.elapsed() + Duration::from_millis(3_500);
    cluster.script = Some(Box::new(move |at, _, to, _| at < loss_until && *to == id("b")));
    settle_and_count(&mut cluster)
}

/// Runs three nodes for ten minutes with 20% datagram loss. Returns how often a node had to rejoin under a
/// new gossip epoch. `gate` enables the filter for stale suspicion timers.
fn lossy_among_three(gate: bool) -> u64 {
    let mut cluster = started(&["a", "b", "c"], gate);
    cluster.faults = Faults { loss_percent: 20, repeat_percent: 0, latency_ms_max: 5 };
    cluster.run_for(Duration::from_secs(600));
    cluster.faults = crate::common::NO_FAULTS;
    settle_and_count(&mut cluster)
}

fn started(names: &[&str], gate: bool) -> Cluster {
    let mut cluster = Cluster::new(Config::lan(), 7);
    names.iter().for_each(|name| cluster.start(name, 1));
    names.iter().skip(1).for_each(|name| cluster.link("a", name));
    if !gate {
        names.iter().for_each(|name| cluster.with(name, |core, _| core.open_timer_gate()));
    }
    cluster.run_until(Duration::from_secs(5), Cluster::agrees).expect("the nodes did not converge");
    cluster
}

fn settle_and_count(cluster: &mut Cluster) -> u64 {
    cluster.run_for(Duration::from_secs(30));
    assert!(cluster.agrees());
    assert!(
        cluster.log.iter().any(|(_, _, event)| matches!(event, crate::MemberEvent::Suspect(_))),
        "no node was suspected, so the scenario tests nothing"
    );
    assert!(
        !cluster.log.iter().any(|(_, _, event)| matches!(event, crate::MemberEvent::Down(_))),
        "a node was really declared down, so a renewal would be justified"
    );
    cluster.renewals()
}

#[test]
fn without_the_gate_healthy_nodes_renew_their_identity() {
    // If this fails because foca has been fixed, the gate is no longer needed and can be removed.
    assert!(one_way_loss_between_two(false) > 0);
    assert!(one_way_loss_among_three(false) > 0);
    assert!(lossy_among_three(false) > 10);
}

#[test]
fn with_the_gate_no_node_renews_its_identity() {
    assert_eq!(one_way_loss_between_two(true), 0);
    assert_eq!(one_way_loss_among_three(true), 0);
    assert_eq!(lossy_among_three(true), 0);
}
