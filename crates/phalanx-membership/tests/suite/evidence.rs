//! A lost link alone does not affect a member. If the loss is evidence that the member's process has exited,
//! it raises a suspicion that the member can refute.

use std::time::Duration;

use phalanx_membership::{Config, LinkLoss, Liveness, MemberEvent};
use proptest::prelude::*;

use crate::common::{Cluster, id};

fn formed(count: usize, seed: u64) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::new(Config::lan(), seed);
    let names: Vec<String> = (0..count).map(|n| format!("n{n:02}")).collect();
    names.iter().for_each(|name| cluster.start(name, 1));
    names[1..].iter().for_each(|name| cluster.link("n00", name));
    cluster.run_until(Duration::from_secs(5), Cluster::agrees).expect("the nodes did not converge");
    cluster.run_for(Duration::from_secs(5));
    (cluster, names)
}

fn concerns(event: &MemberEvent, name: &str) -> bool {
    matches!(event, MemberEvent::Suspect(boot) | MemberEvent::Down(boot) if boot.node == id(name))
}

fn is_down_everywhere(cluster: &Cluster, name: &str) -> bool {
    cluster.cores().all(|core| core.liveness(&id(name)) == Liveness::Down)
}

#[test]
fn exited_process_is_down_everywhere_within_three_seconds() {
    for (count, observers) in [(5, 4), (16, 15), (16, 1), (32, 31)] {
        let (mut cluster, names) = formed(count, count as u64);
        cluster.kill("n03");
        cluster.run_for(Duration::from_millis(200));
        let linked = names.iter().filter(|name| *name != "n03").take(observers);
        linked.for_each(|name| cluster.lose_link(name, "n03", LinkLoss::ProcessGone));
        assert_eq!(
            cluster.core("n00").liveness(&id("n03")),
            Liveness::Suspect,
            "the node must be suspected at once"
        );
        let took = cluster.run_until(Duration::from_secs(3), |cluster| is_down_everywhere(cluster, "n03"));
        let took = took.unwrap_or_else(|| panic!("{observers} of {count}: {}", cluster.describe()));
        assert!(
            took >= Config::lan().suspicion_with_evidence,
            "the suspect must get time to refute: {took:?}"
        );
        assert!(cluster.core("n00").counters().links_gone == 1);
    }
}

#[test]
fn forged_evidence_is_refuted() {
    let (mut cluster, names) = formed(8, 3);
    let suspected_at = cluster.elapsed();
    for name in names.iter().filter(|name| *name != "n03") {
        cluster.lose_link(name, "n03", LinkLoss::ProcessGone);
    }
    cluster.run_until(Duration::from_secs(1), Cluster::agrees).expect("the refutation did not spread");
    cluster.run_for(Duration::from_secs(30));
    assert!(cluster.agrees());
    assert!(cluster.log.iter().any(|(at, _, event)| *at >= suspected_at && concerns(event, "n03")));
    assert!(!cluster.log.iter().any(|(.., event)| matches!(event, MemberEvent::Down(_))));
    assert_eq!(cluster.renewals(), 0);
}

#[test]
fn new_link_refutes_a_suspicion() {
    let (mut cluster, _) = formed(3, 4);
    // All datagrams are dropped, so only the sync channel can carry the refutation.
    cluster.script = Some(Box::new(|_, _, _, channel| channel == phalanx_membership::Channel::Datagram));
    cluster.lose_link("n00", "n01", LinkLoss::ProcessGone);
    cluster.run_for(Duration::from_millis(1_000));
    cluster.link("n00", "n01");
    cluster.run_for(Duration::from_millis(20));
    assert_eq!(cluster.core("n00").liveness(&id("n01")), Liveness::Alive);
    assert!(!cluster.log.iter().any(|(.., event)| matches!(event, MemberEvent::Down(_))));
}

#[test]
fn link_loss_without_evidence_or_for_an_old_boot_raises_no_suspicion() {
    let (mut cluster, _) = formed(4, 5);
    cluster.lose_link("n00", "n01", LinkLoss::Unknown);
    // The link is to a process that has already been replaced by a restart.
    cluster.kill("n02");
    cluster.start("n02", 2);
    cluster.link("n01", "n02");
    cluster.run_for(Duration::from_secs(1));
    cluster.with("n03", |core, now| {
        let old = phalanx_base::Boot { node: id("n02"), generation: phalanx_base::Generation::from_u64(1) };
        core.handle_peer_reachable(now, old, None);
        core.handle_peer_unreachable(now, &id("n02"), LinkLoss::ProcessGone);
    });
    cluster.with("n03", |core, now| core.handle_peer_unreachable(now, &id("nobody"), LinkLoss::ProcessGone));
    cluster.run_for(Duration::from_secs(5));
    assert!(cluster.agrees());
    assert!(
        !cluster
            .log
            .iter()
            .any(|(.., event)| matches!(event, MemberEvent::Suspect(_) | MemberEvent::Down(_)))
    );
}

#[test]
fn evidence_shortens_an_existing_suspicion() {
    let (mut cluster, _) = formed(3, 6);
    cluster.kill("n02");
    let suspected = |cluster: &Cluster| {
        cluster.core("n00").liveness(&id("n02")) == Liveness::Suspect
            && cluster.core("n01").liveness(&id("n02")) == Liveness::Suspect
    };
    cluster.run_until(Duration::from_secs(5), suspected).expect("the node was not suspected");
    cluster.lose_link("n00", "n02", LinkLoss::ProcessGone);
    let took = cluster.run_until(Duration::from_secs(3), |cluster| is_down_everywhere(cluster, "n02"));
    assert!(took.is_some_and(|took| took <= Duration::from_millis(2_300)), "{took:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn reachable_node_survives_any_false_evidence(
        seed: u64,
        false_evidence in proptest::collection::vec((0..6_usize, 0..6_usize, 0..3_000_u64), 0..24),
    ) {
        let (mut cluster, names) = formed(6, seed);
        for (at, about, wait_ms) in false_evidence {
            if at != about {
                cluster.lose_link(&names[at], &names[about], LinkLoss::ProcessGone);
            }
            cluster.run_for(Duration::from_millis(wait_ms));
            cluster.link(&names[at], &names[about.clamp(1, 5)]);
        }
        cluster.run_for(Duration::from_secs(5));
        prop_assert!(cluster.agrees(), "{}", cluster.describe());
        prop_assert!(!cluster.log.iter().any(|(.., event)| matches!(event, MemberEvent::Down(_))));
        prop_assert_eq!(cluster.renewals(), 0);
    }
}
