//! Stress tests in virtual time, with pass/fail limits for a cluster of 64 control nodes. A short version
//! runs with the other tests. The full set takes minutes and prints its measurements: `cargo test --release
//! -p phalanx-membership --test suite endurance:: -- --include-ignored --nocapture --test-threads 1`.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_membership::{Config, LinkLoss, MemberEvent};

use crate::common::{Cluster, Faults, NO_FAULTS, id};

/// The cluster size that the limits apply to.
const NODES: usize = 64;
/// The cluster size of the short version, which runs in unoptimized builds.
const NODES_SHORT: usize = 12;
/// The datagram loss at which running nodes must not be declared down.
const LOSS_PERCENT: u64 = 5;

/// The maximum number of times per day that a running node may be wrongly declared down. Each incident counts
/// once, however many nodes report it.
const FALSE_DOWNS_MAX: usize = 1;
/// The time within which all survivors must detect a crash by probes alone.
const DETECTION_MAX: Duration = Duration::from_secs(11);
/// The time within which all survivors must detect a crash if their lost links show that the process has
/// exited.
const DETECTION_WITH_EVIDENCE_MAX: Duration = Duration::from_secs(3);
/// The time within which all views must converge after a partition into halves heals.
const HALVES_HEALED_MAX: Duration = Duration::from_secs(20);
/// The time within which all views must converge after a single isolated node reconnects.
const SINGLE_HEALED_MAX: Duration = Duration::from_secs(15);

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn name(at: usize) -> String {
    format!("node-{at:03}")
}

/// Returns a converged cluster whose initial gossip has died down.
fn formed(nodes: usize, loss_percent: u64, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(Config::lan(), seed);
    (0..nodes).for_each(|at| cluster.start(&name(at), 1));
    (1..nodes).for_each(|at| cluster.link(&name(0), &name(at)));
    cluster.run_until(seconds(20), Cluster::agrees).expect("the nodes did not converge");
    cluster.faults = Faults { loss_percent, repeat_percent: 0, latency_ms_max: 20 };
    cluster.run_for(seconds(10));
    cluster
}

/// Returns the nodes that were declared down since the log index `since`, each paired with the minute in
/// which that happened. A node that is declared down in two different minutes appears twice.
fn declared_down(cluster: &Cluster, since: usize) -> BTreeSet<(NodeId, u64)> {
    let downs = cluster.log[since..].iter().filter_map(|(at, _, event)| match event {
        MemberEvent::Down(boot) => Some((boot.node.clone(), at.as_secs() / 60)),
        _ => None,
    });
    downs.collect()
}

/// Checks that datagram loss alone causes almost no false down declarations.
fn check_false_downs(nodes: usize, span: Duration, seed: u64) {
    let mut cluster = formed(nodes, LOSS_PERCENT, seed);
    let (begin, sent) = (cluster.log.len(), cluster.bytes_sent);
    cluster.run_for(span);
    let false_downs = declared_down(&cluster, begin);
    let suspicions = cluster.log[begin..].iter().filter_map(|(at, _, event)| match event {
        MemberEvent::Suspect(boot) => Some((boot.node.clone(), at.as_secs() / 10)),
        _ => None,
    });
    let suspicions = suspicions.collect::<BTreeSet<_>>().len();
    let rate = (cluster.bytes_sent - sent) / span.as_secs() / nodes as u64;
    println!(
        "{nodes} nodes, {LOSS_PERCENT} % loss, {span:?}, seed {seed}: {} false downs, {suspicions} \
         false suspicions, {} renewals, {rate} B/s per node",
        false_downs.len(),
        cluster.renewals()
    );
    assert!(
        false_downs.len() <= FALSE_DOWNS_MAX,
        "seed {seed}: {false_downs:?} were running but were declared down"
    );
}

/// Crashes nodes one after another. Checks that all survivors detect each crash in time, and that no other
/// node is declared down.
fn check_kills(nodes: usize, kills: usize, loss_percent: u64, loss: LinkLoss, seed: u64) {
    let limit = if loss == LinkLoss::ProcessGone { DETECTION_WITH_EVIDENCE_MAX } else { DETECTION_MAX };
    let mut cluster = formed(nodes, loss_percent, seed);
    let begin = cluster.log.len();
    let mut times: Vec<Duration> = Vec::new();
    for kill in 0..kills {
        let victim = name((kill * 7 + seed as usize) % nodes);
        cluster.kill(&victim);
        let killed = cluster.elapsed();
        if loss == LinkLoss::ProcessGone {
            let survivors: Vec<String> =
                (0..nodes).map(name).filter(|name| cluster.is_running(name)).collect();
            survivors.iter().for_each(|survivor| cluster.lose_link(survivor, &victim, loss));
        }
        let seen = |cluster: &Cluster| cluster.cores().all(|core| !core.liveness(&id(&victim)).is_alive());
        let took = cluster.run_until(seconds(60), seen).unwrap_or(Duration::MAX);
        assert!(
            took <= limit,
            "seed {seed}, {loss_percent} % loss, {loss:?}: the last survivor saw {victim}, killed at {killed:?}, \
             after {took:?}"
        );
        times.push(took);
        // Vary the point in the probe period at which the next node crashes.
        cluster.run_for(Duration::from_millis(2_000 + 170 * kill as u64));
    }
    times.sort_unstable();
    println!(
        "{nodes} nodes, {loss_percent} % loss, {loss:?}, seed {seed}: {kills} kills, seen by all after {:?} to {:?}",
        times.first().unwrap(),
        times.last().unwrap()
    );
    assert_eq!(
        declared_down(&cluster, begin).into_iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len(),
        kills
    );
}

/// Partitions and heals the network, and checks that the views converge in time and stay converged. Returns
/// how often the nodes of each side rejoined under a new gossip epoch.
fn check_healing(
    sides: [&[String]; 2],
    apart: Duration,
    limit: Duration,
    loss_percent: u64,
    seed: u64,
) -> [u64; 2] {
    let [left, right] = sides.map(|side| side.iter().map(String::as_str).collect::<Vec<_>>());
    let nodes = left.len() + right.len();
    let mut cluster = formed(nodes, loss_percent, seed);
    cluster.partition(&left, &right);
    cluster.run_for(apart);
    cluster.heal();
    let healed = |cluster: &Cluster| {
        cluster.agrees() && cluster.cores().all(|core| core.roster().active().count() == nodes)
    };
    let what =
        format!("{}/{} apart for {apart:?}, {loss_percent} % loss, seed {seed}", left.len(), right.len());
    let took = cluster.run_until(seconds(60), healed);
    let took = took.unwrap_or_else(|| panic!("{what}: never healed: {}", cluster.describe()));
    let begin = cluster.log.len();
    cluster.faults = NO_FAULTS;
    cluster.run_for(seconds(60));
    let renewals = |side: &[&str]| side.iter().map(|node| cluster.core(node).counters().renewals).sum();
    let renewals = [renewals(&left), renewals(&right)];
    println!("{what}: healed after {took:?}, renewals {renewals:?}");
    assert!(took <= limit, "{what}: healed after {took:?}");
    assert!(healed(&cluster), "{what}: the views diverged again: {}", cluster.describe());
    assert_eq!(
        declared_down(&cluster, begin),
        BTreeSet::new(),
        "{what}: a node was declared down after the heal"
    );
    renewals
}

/// Partitions the cluster into halves, either by blocks of IDs or by alternating IDs.
fn check_halves(nodes: usize, apart: Duration, loss_percent: u64, seed: u64) {
    let in_left = |at: &usize| if seed.is_multiple_of(2) { *at < nodes / 2 } else { at.is_multiple_of(2) };
    let (left, right): (Vec<usize>, Vec<usize>) = (0..nodes).partition(in_left);
    let [left, right] = [left, right].map(|side| side.into_iter().map(name).collect::<Vec<_>>());
    let [kept, renewed] = check_healing([&left, &right], apart, HALVES_HEALED_MAX, loss_percent, seed);
    assert_eq!(
        (kept, renewed),
        (0, right.len() as u64),
        "{apart:?}, seed {seed}: only one side must renew, and each of its nodes only once"
    );
}

/// Cuts one node off from the rest, and checks that the cluster heals and that only this node has to rejoin.
/// The seed selects the first node, the last, or one in between.
fn check_single(nodes: usize, apart: Duration, loss_percent: u64, seed: u64) {
    let alone = [0, nodes - 1, nodes / 2, 5][seed as usize % 4];
    let (left, right): (Vec<usize>, Vec<usize>) = (0..nodes).partition(|at| *at == alone);
    let [left, right] = [left, right].map(|side| side.into_iter().map(name).collect::<Vec<_>>());
    let renewals = check_healing([&left, &right], apart, SINGLE_HEALED_MAX, loss_percent, seed);
    assert_eq!(
        renewals,
        [1, 0],
        "{apart:?}, seed {seed}: only the isolated node must rejoin under a new epoch"
    );
}

#[test]
fn short_endurance_run_meets_the_limits() {
    check_false_downs(NODES_SHORT, seconds(600), 1);
    for loss_percent in [0, LOSS_PERCENT] {
        check_kills(NODES_SHORT, 3, loss_percent, LinkLoss::Unknown, 2);
        check_kills(NODES_SHORT, 3, loss_percent, LinkLoss::ProcessGone, 3);
    }
    for (apart_s, seed) in [(20, 0), (60, 1)] {
        check_halves(NODES_SHORT, seconds(apart_s), 0, seed);
        check_single(NODES_SHORT, seconds(apart_s), 0, seed);
    }
}

#[test]
#[ignore = "very slow: simulates a day, and takes minutes"]
fn false_downs_are_rare_in_a_day_at_five_percent_loss() {
    check_false_downs(NODES, seconds(24 * 3_600), 1);
}

#[test]
#[ignore = "very slow: simulates hours, and takes minutes"]
fn false_downs_are_rare_with_other_seeds() {
    (2..5).for_each(|seed| check_false_downs(NODES, seconds(3_600), seed));
}

#[test]
#[ignore = "very slow: kills hundreds of nodes, and takes minutes"]
fn every_survivor_sees_a_crash_in_time() {
    for seed in 0..10 {
        for loss_percent in [0, LOSS_PERCENT] {
            check_kills(NODES, 20, loss_percent, LinkLoss::Unknown, seed);
            check_kills(NODES, 5, loss_percent, LinkLoss::ProcessGone, seed);
        }
    }
}

#[test]
#[ignore = "very slow: partitions clusters of 64 nodes, and takes minutes"]
fn two_halves_heal() {
    for (apart_s, seeds) in [(20, 4), (60, 4), (600, 2)] {
        for seed in 0..seeds {
            check_halves(NODES, seconds(apart_s), if seed < 2 { 0 } else { LOSS_PERCENT }, seed);
        }
    }
}

#[test]
#[ignore = "very slow: partitions clusters of 64 nodes, and takes minutes"]
fn only_the_isolated_node_renews_its_identity() {
    for (apart_s, seeds) in [(20, 8), (60, 8), (600, 4)] {
        for seed in 0..seeds {
            check_single(NODES, seconds(apart_s), if seed < 4 { 0 } else { LOSS_PERCENT }, seed);
        }
    }
}
