//! One-way partitions, in which a node receives packets but cannot send any.

use std::thread::sleep;
use std::time::Duration;

use crate::namespaces::cluster::{Cluster, TIMEOUT};
use crate::namespaces::test_lock::TestLock;

/// How long the one-way partition between two nodes lasts. It exceeds the failure detection time.
const HOLD: Duration = Duration::from_secs(20);

/// Drops all packets from control node 3 until the others declare it dead and `also` succeeds, then heals the
/// network. Returns the `down` events of control nodes 1 and 2.
fn mute_and_heal(also: impl Fn(&Cluster) -> Result<(), String>) -> Vec<Vec<String>> {
    let mut cluster = Cluster::start(&[(3, 2)]);
    let before = cluster.snapshot();
    let mute = cluster.control_host(3);
    let others = cluster.others(&mute);
    mute.mute(&others).unwrap();
    let known = cluster.until("the muted node is declared dead", TIMEOUT, |cluster| {
        cluster.sees("control-1", &["control-3"], "down")?;
        cluster.sees("control-2", &["control-3"], "down")?;
        also(cluster)
    });
    mute.unmute(&others).unwrap();
    let healed = cluster.healed(&before);
    println!("one-way partition from all nodes: detected after {:.1} s, {healed}", known.as_secs_f64());
    ["control-1", "control-2"].map(|who| cluster.events_since(&before, who, &["down"])).to_vec()
}

#[test]
#[ignore = "slow: an outage in real time; needs: network namespaces"]
fn muted_node_loses_its_majority_and_rejoins_without_false_failures() {
    let _lock = TestLock::acquire();
    let events = mute_and_heal(|cluster| {
        let status = cluster.agent("control-3").status().ok_or("control-3 does not respond")?;
        if status.majority { Err(format!("control-3 still sees {:?}", status.members)) } else { Ok(()) }
    });
    for events in events {
        assert_eq!(events, ["down control-3"], "only the muted node should be declared dead");
    }
}

#[test]
#[ignore = "slow: takes a minute; needs: network namespaces"]
fn node_muted_towards_one_peer_stays_alive() {
    let _lock = TestLock::acquire();
    let mut cluster = Cluster::start(&[(3, 2)]);
    let before = cluster.snapshot();
    let mute = cluster.control_host(3);
    let other = [cluster.control_host(1).ip];
    mute.mute(&other).unwrap();
    // The only way to check that nothing happens is to wait.
    sleep(HOLD);
    for who in ["control-1", "control-2", "control-3"] {
        assert_eq!(
            cluster.events_since(&before, who, &["down"]),
            [""; 0],
            "indirect probes through the third node should succeed"
        );
    }
    mute.unmute(&other).unwrap();
    println!("one-way partition from one node: no node was declared dead, {}", cluster.healed(&before));
}
