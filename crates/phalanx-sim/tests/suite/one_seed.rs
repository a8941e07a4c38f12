//! Tests that a seed always gives the same run within one process. `cluster-sim` compares two processes.

use std::time::Duration;

use phalanx_sim as sim;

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

#[test]
fn seed_gives_the_same_run_twice_in_one_process() {
    let first = hash_of(1);
    assert_ne!(first, hash_of(2), "different seeds should give different runs");
    // State that earlier runs leave in the process must not affect this one.
    assert_eq!(first, hash_of(1));
}
