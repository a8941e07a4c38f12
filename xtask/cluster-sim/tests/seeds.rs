//! Runs the main scenario with fixed seeds.

use std::process::Command;

/// Runs the simulator in one process at a time. It fails if a property is violated or two traces differ.
fn simulate(arguments: &str) -> String {
    let mut simulator = Command::new(env!("CARGO_BIN_EXE_cluster-sim"));
    let output =
        simulator.args(["--jobs", "1"]).args(arguments.split(' ')).output().expect("the simulator starts");
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success(), "cargo xtask sim {arguments}\n{text}");
    text
}

#[test]
fn two_seeds_violate_no_property() {
    let output = simulate("--seeds 2 --minutes 3");
    assert!(output.contains("2 seeds") && output.contains("\n0 violations"), "{output}");
}

#[test]
#[ignore = "slow: simulates for minutes"]
fn twenty_seeds_violate_no_property() {
    let output = simulate("--seeds 20 --minutes 3");
    assert!(output.contains("20 seeds") && output.contains("\n0 violations"), "{output}");
}

#[test]
#[ignore = "slow: simulates for minutes"]
fn seed_gives_the_same_trace_in_a_second_process() {
    let output = simulate("--seed 4 --seeds 1 --minutes 10 --twice");
    assert!(output.contains("in two processes: 1, with different hashes: 0"), "{output}");
}
