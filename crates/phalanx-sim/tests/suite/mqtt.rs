//! Runs MQTT clients against the brokers of small clusters, under one kind of fault at a time.

use std::time::Duration;

use phalanx_sim as sim;
use phalanx_sim::{Effect, Fault, Faults};

const SECOND: Duration = Duration::from_secs(1);

fn node(number: usize) -> String {
    format!("control-{number}")
}

/// Runs the MQTT workload for `seconds`, asserts that all properties hold, and returns the hash of the run.
fn assert_mqtt_works(controls: usize, faults: Faults, seconds: u32) -> String {
    let report = sim::cluster().controls(controls).mqtt().faults(faults).run_seed(1, async |cluster| {
        cluster.sleep(seconds * SECOND).await;
        assert!(cluster.mqtt_acknowledged() > 30, "only {} messages", cluster.mqtt_acknowledged());
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
    report.hash
}

#[test]
fn sessions_survive_a_quick_restart_and_the_loss_of_a_node() {
    let faults = Faults::none()
        .episode(12 * SECOND, SECOND, Fault::Crash { node: node(1), silent: false, wipe: false })
        .episode(24 * SECOND, 15 * SECOND, Fault::Crash { node: node(2), silent: true, wipe: true });
    assert_mqtt_works(3, faults, 45);
}

#[test]
#[ignore = "slow: a long simulation"]
fn sessions_survive_a_graceful_restart_of_all_nodes() {
    let stop =
        |faults: Faults, number| faults.episode(12 * SECOND, 5 * SECOND, Fault::Leave { node: node(number) });
    assert_mqtt_works(3, (1..=3).fold(Faults::none(), stop), 35);
}

#[test]
#[ignore = "slow: a long simulation"]
fn partition_with_skewed_clocks_duplicates_nothing_and_leaves_devices_online() {
    let cut = Fault::Network {
        effect: Effect::Cut,
        from: vec![node(1)],
        to: vec![node(2), node(3)],
        both_ways: true,
    };
    let faults = Faults::none()
        .episode(Duration::ZERO, 45 * SECOND, Fault::ClockJump { node: node(2), ahead_ms: 60_000 })
        .episode(12 * SECOND, 25 * SECOND, cut);
    assert_mqtt_works(3, faults, 45);
}

#[test]
fn single_node_keeps_its_sessions_and_the_run_is_reproducible() {
    let faults = Faults::none().episode(10 * SECOND, SECOND, Fault::Leave { node: node(1) });
    assert_eq!(assert_mqtt_works(1, faults.clone(), 20), assert_mqtt_works(1, faults, 20));
}

#[test]
#[ignore = "slow: a long simulation"]
fn node_that_is_cut_off_before_the_first_session_acknowledges_no_unstored_message() {
    let cut = Fault::Network {
        effect: Effect::Cut,
        from: vec![node(1)],
        to: vec![node(2), node(3)],
        both_ways: true,
    };
    assert_mqtt_works(3, Faults::none().episode(Duration::ZERO, 25 * SECOND, cut), 45);
}

#[test]
#[ignore = "slow: a long simulation"]
fn frozen_node_replaces_no_newer_retained_message() {
    let pause = |faults: Faults, number: u32| {
        faults.episode((number * 25 - 15) * SECOND, 17 * SECOND, Fault::Pause { node: node(number as usize) })
    };
    assert_mqtt_works(3, (1..=2).fold(Faults::none(), pause), 60);
}
