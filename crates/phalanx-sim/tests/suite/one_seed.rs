//! Tests that a seed always gives the same run, within one process and across processes. The other process is
//! a child process of this test binary.

use std::process::Command;
use std::time::Duration;

use phalanx_sim as sim;

/// The environment variable that makes the `other_process` test run the given seed and print its hash.
const RUN_THIS: &str = "PHALANX_TEST_RUN_SEED";

/// The period in which faults are injected.
const FAULT_TIME: Duration = Duration::from_secs(15);

/// Runs the simulation for `seed` with every kind of call and a very high rate of faults of every class.
/// Returns the hash of the run.
fn hash_of(seed: u64) -> String {
    let faults = sim::Faults::all().episodes_per_minute(40.0);
    let cluster = sim::cluster().controls(2).workers(1).probed().faults(faults).fault_time(FAULT_TIME);
    // Violations are ignored, because a failing run must be reproducible too.
    cluster.run_seed(seed, async |cluster| cluster.sleep(FAULT_TIME).await).hash
}

/// The child process of the determinism test. If [`RUN_THIS`] is set, simulates that seed and prints the hash
/// of the run. Does nothing otherwise.
#[test]
fn other_process() {
    let Ok(seed) = std::env::var(RUN_THIS) else { return };
    println!("\nhash {}", hash_of(seed.parse().unwrap()));
}

fn hash_in_child_process(seed: u64) -> String {
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["one_seed::other_process", "--exact", "--nocapture"])
        .env(RUN_THIS, seed.to_string())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&child.stdout).into_owned();
    let hash = printed.lines().find_map(|line| line.strip_prefix("hash "));
    hash.unwrap_or_else(|| panic!("no hash in {printed:?}")).to_owned()
}

#[test]
fn seed_gives_the_same_run_in_two_processes() {
    let first = [1, 2].map(hash_in_child_process);
    assert_ne!(first[0], first[1], "different seeds should give different runs");
    assert_eq!(first, [1, 2].map(hash_in_child_process));
}

#[test]
fn seed_gives_the_same_run_twice_in_one_process() {
    // State that the first run leaves in the process must not affect the second.
    assert_eq!(hash_of(1), hash_of(1));
}
