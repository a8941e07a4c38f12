//! Tests of failing runs: the panic message names the seed, a minimal fault schedule and how to replay it.
//! The failing runs execute in a child process of this test binary, as a user would replay them.

use std::process::Command;
use std::time::Duration;

use phalanx::Boot;
use phalanx_sim as sim;
use phalanx_sim::{Class, Cluster, Effect, Fault, Faults, Sim};

const SECOND: Duration = Duration::from_secs(1);

/// The environment variable that makes the `failing` test fail. Its value selects how.
const FAIL: &str = "PHALANX_TEST_FAIL";

/// The name of a custom property that the test scenario checks.
const SAME_BOOT: &str = "mine: the worker never restarts";

/// The position in the fault schedule of the only fault that causes the failure.
const CRASH: usize = 2;

/// Returns a simulation with five faults, one of which restarts the worker.
fn faulty() -> Sim {
    let node = || "control-2".to_owned();
    let from = vec!["control-1".to_owned(), "worker-1".to_owned()];
    let lost =
        Fault::Network { effect: Effect::Loss { percent: 5 }, to: from.clone(), from, both_ways: true };
    let crash = Fault::Crash { node: "worker-1".to_owned(), silent: false, wipe: false };
    let faults = Faults::none()
        .episode(4 * SECOND, 2 * SECOND, Fault::NameService { node: node() })
        .episode(5 * SECOND, 3 * SECOND, lost)
        .episode(6 * SECOND, SECOND, crash)
        .episode(7 * SECOND, SECOND, Fault::ClockJump { node: node(), ahead_ms: 1_000 })
        .episode(8 * SECOND, SECOND, Fault::DiskFull { node: node() });
    sim::cluster().controls(2).workers(1).faults(faults).fault_time(10 * SECOND)
}

/// Returns the worker's name and generation at the start of the run and at its end.
async fn boots(cluster: &Cluster) -> (Boot, Boot) {
    cluster.wait_for("the worker runs", 3 * SECOND, || cluster.worker(1).is_some()).await;
    let first = cluster.worker(1).expect("the worker should be running").boot().clone();
    cluster.sleep(10 * SECOND).await;
    cluster.wait_for("the worker runs again", 10 * SECOND, || cluster.worker(1).is_some()).await;
    (first, cluster.worker(1).expect("the worker should be running").boot().clone())
}

async fn panics(cluster: Cluster) {
    let (first, last) = boots(&cluster).await;
    assert_eq!(first, last, "the worker has restarted");
}

async fn violates_a_property(cluster: Cluster) {
    let (first, last) = boots(&cluster).await;
    if first != last {
        cluster.history().violated(SAME_BOOT, format!("{first}, and now {last}"));
    }
}

/// A helper test that fails as a user's simulation test would, in the way that the environment variable [`FAIL`] names.
#[test]
#[ignore = "subprocess: other tests run it in a process of its own"]
fn failing() {
    match std::env::var(FAIL).as_deref() {
        Ok("panic") => faulty().first_seed(40).seeds(3).run(panics),
        Ok("promise") => faulty().first_seed(40).seeds(1).run(violates_a_property),
        _ => {}
    }
}

/// Runs the `failing` test in a child process, asserts that it fails, and returns its standard error.
fn output(how: &str, replay: &[(&str, &str)]) -> String {
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["failures::failing", "--exact", "--ignored", "--nocapture"])
        .env(FAIL, how)
        .envs(replay.iter().copied())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&child.stderr).into_owned();
    assert!(!child.status.success(), "the child process should have failed: {printed}");
    printed
}

#[test]
fn scenario_panic_reports_the_seed_and_a_replay_that_also_panics() {
    let printed = output("panic", &[]);
    assert!(printed.contains("seed 40: "), "{printed}");
    assert!(printed.contains("the worker has restarted"), "{printed}");
    let replay = format!("{}=40 {}={CRASH}", sim::SEED, sim::ONLY);
    assert!(printed.lines().any(|line| line.ends_with(&replay)), "no {replay} in {printed}");
    // Replay with a different seed, to check that the environment variables are read.
    let again = output("panic", &[(sim::SEED, "7"), (sim::ONLY, "2")]);
    assert!(again.contains("seed 7: ") && again.contains("faults (1):"), "{again}");
}

#[test]
fn violated_custom_property_is_named() {
    let printed = output("promise", &[(sim::ONLY, "2")]);
    assert!(printed.contains("seed 40: ") && printed.contains(SAME_BOOT), "{printed}");
}

#[test]
fn shrinking_keeps_only_the_relevant_episode() {
    let report = faulty().run_seed(1, panics);
    assert_eq!(report.episodes.len(), 5);
    assert!(report.failed.is_some());
    let shorter = faulty().shrink(&report, &panics);
    let numbers: Vec<usize> = shorter.episodes.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, [CRASH]);
    assert_eq!(shorter.episodes[0].1.fault.class(), Class::Crash);
    assert!(sim::explain(&shorter).contains("crash worker-1"));
}

#[test]
fn unmet_liveness_property_is_a_violation() {
    // Call `settle` while a fault is still active.
    let report = sim::cluster().controls(2).workers(1).run_seed(1, async |cluster| {
        cluster.formed().await;
        let (from, to) = (vec!["control-1".to_owned()], vec!["control-2".to_owned(), "worker-1".to_owned()]);
        cluster.fault(Fault::Network { effect: Effect::Cut, from, to, both_ways: true }, 300 * SECOND);
        // Wait until the nodes have detected the partition.
        cluster.sleep(20 * SECOND).await;
        cluster.settle().await;
    });
    let broken: Vec<&str> = report.violations.iter().map(|violation| violation.property).collect();
    assert!(broken.contains(&sim::properties::name::VIEWS_AGREE), "{broken:?}");
    assert!(!report.is_good());
}
