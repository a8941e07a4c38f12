//! Runs the built-in clients of the cluster state on three control nodes.

use std::time::Duration;

use phalanx::Transaction;
use phalanx_sim::properties::name;
use phalanx_sim::{self as sim, Cluster, Fault, Faults};

const SECOND: Duration = Duration::from_secs(1);

/// The prefix of the keys that the workload swaps.
const REGISTERS: &str = "phalanx-sim/register/";

fn three_controls() -> sim::Sim {
    sim::cluster().controls(3).cluster_state()
}

/// Returns the greatest revision at which the workload has written a key.
async fn last_swap(cluster: &Cluster) -> u64 {
    let entries = cluster.any_control().state().list(REGISTERS).await.unwrap();
    entries.iter().map(|entry| entry.revision).max().expect("the workload should have written a key")
}

#[test]
fn properties_hold_under_every_fault_class() {
    let sim = three_controls().fault_time(60 * SECOND).faults(Faults::all().episodes_per_minute(17.0));
    let report = sim.run_seed(1, async |cluster| cluster.sleep(60 * SECOND).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}

#[test]
#[ignore = "slow: a long simulation"]
fn workload_resumes_after_the_disks_of_two_or_all_voters_are_lost() {
    for lost in [2, 3] {
        three_controls().run(async |cluster| {
            cluster.sleep(30 * SECOND).await;
            let before = last_swap(&cluster).await;
            for number in 1..=lost {
                let node = format!("control-{number}");
                cluster.fault(Fault::Crash { node, silent: false, wipe: true }, 2 * SECOND);
            }
            cluster.sleep(60 * SECOND).await;
            assert!(last_swap(&cluster).await > before);
        });
    }
}

#[test]
fn lost_write_is_a_violation() {
    let report = three_controls().run_seed(1, async |cluster| {
        cluster.sleep(30 * SECOND).await;
        cluster.any_control().state().commit(Transaction::new().delete_prefix(REGISTERS)).await.unwrap();
    });
    let violated = report.violations.first().map(|violation| violation.property);
    assert_eq!(violated, Some(name::STATE_LINEARIZABLE), "{}", sim::explain(&report));
}
