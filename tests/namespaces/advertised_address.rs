//! Control nodes that detect their own advertised address. The other nodes initially know only the first one.

use crate::namespaces::cluster::{Cluster, TIMEOUT};
use crate::namespaces::test_lock::TestLock;

/// Adds an interface on a network without other hosts. The kernel lists its route first.
const ADD_DEAD_END: &str = "ip link add lonely type veth peer name nobody; ip link set nobody up
    ip address add 10.1.0.5/24 dev lonely; ip link set lonely up";

/// Starts the cluster, kills the first control node, and waits until the others declare it dead but still
/// reach each other.
fn assert_survives_losing_the_seed(mut cluster: Cluster) {
    for (number, known) in [(1, 2), (2, 1), (3, 1)] {
        cluster.know_only(known);
        cluster.start_control(number);
    }
    cluster.until("the control nodes form a cluster", TIMEOUT, Cluster::agreed);
    cluster.until("every node has an owner", TIMEOUT, Cluster::served);
    cluster.kill("control-1");
    let left = cluster.until("the remaining nodes reach each other", TIMEOUT, |cluster| {
        for (who, other) in [("control-2", "control-3"), ("control-3", "control-2")] {
            cluster.sees(who, &["control-1"], "down")?;
            cluster.sees(who, &[other], "alive")?;
            cluster.reaches(who, other)?;
        }
        Ok(())
    });
    println!("the remaining nodes detected the first node's failure after {:.1} s", left.as_secs_f64());
}

#[test]
#[ignore = "needs: network namespaces"]
fn without_a_default_route_cluster_survives_losing_its_seed() {
    let _lock = TestLock::acquire();
    let mut cluster = Cluster::plan(&[3]);
    cluster.detect_addresses();
    for number in 1..=3 {
        // Add a network that reaches no other host. The node must not advertise the address that it has
        // there.
        cluster.control_host(number).namespace.run(ADD_DEAD_END).unwrap();
    }
    assert_survives_losing_the_seed(cluster);
}

#[test]
#[ignore = "needs: network namespaces, NAT"]
fn behind_routers_cluster_survives_losing_its_seed() {
    let _lock = TestLock::acquire();
    let mut cluster = Cluster::plan(&[3]);
    cluster.detect_addresses();
    cluster.hide_behind_routers();
    assert_survives_losing_the_seed(cluster);
}
