//! A control node that is disconnected from the network for a while.

use std::thread::sleep;
use std::time::Duration;

use crate::namespaces::cluster::{Cluster, Snapshot, TIMEOUT};
use crate::namespaces::test_lock::TestLock;

fn unplugged_for(hold: Duration) -> (Cluster, Snapshot) {
    let mut cluster = Cluster::start(&[(3, 2)]);
    let before = cluster.snapshot();
    let host = cluster.control_host(2);
    cluster.net.unplug(&host).unwrap();
    // The duration of the outage is what this test varies, so sleep instead of polling.
    sleep(hold);
    cluster.until("both sides declare each other dead", TIMEOUT, |cluster| {
        cluster.sees("control-1", &["control-2"], "down")?;
        cluster.sees("control-3", &["control-2"], "down")?;
        cluster.sees("control-2", &["control-1", "control-3"], "down")
    });
    cluster.net.plug(&host).unwrap();
    println!("isolated for {} s: {}", hold.as_secs(), cluster.healed(&before));
    let events = cluster.events_since(&before, "control-2", &["partition-occurred", "partition-healed"]);
    assert_eq!(events, ["partition-occurred", "partition-healed"]);
    (cluster, before)
}

#[test]
#[ignore = "slow: an outage in real time; needs: network namespaces"]
fn node_rejoins_after_20_seconds_of_isolation() {
    let _lock = TestLock::acquire();
    unplugged_for(Duration::from_secs(20));
}

#[test]
#[ignore = "slow: takes six minutes; needs: network namespaces"]
fn node_rejoins_after_5_minutes_of_isolation() {
    let _lock = TestLock::acquire();
    // During the outage, the other nodes take over the isolated node's partitions.
    let (mut cluster, before) = unplugged_for(Duration::from_secs(300));
    println!("every worker is {}", cluster.settled(&before));
}
