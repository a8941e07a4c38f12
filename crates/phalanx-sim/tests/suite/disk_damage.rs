//! Damages the workers' data disks while objects are written, read and listed.

use std::time::Duration;

use phalanx_sim as sim;
use phalanx_sim::Faults;

/// How long faults are injected. This is long enough for each kind of disk damage to occur once.
const FAULT_TIME: Duration = Duration::from_secs(170);

#[test]
fn damage_is_never_served_and_is_repaired() {
    let sim =
        sim::cluster().controls(1).workers(3).damaged_disks().faults(Faults::none()).fault_time(FAULT_TIME);
    let report = sim.run_seed(1, async |cluster| cluster.sleep(FAULT_TIME).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}
