//! Control nodes that detect their own advertised address. The other nodes initially know only the first one.

use crate::cluster::{Cluster, PATIENCE};
use crate::turn::Turn;

/// Starts the cluster, kills the first control node, and waits until the others declare it dead but still
/// reach each other.
fn survives_the_first(mut cluster: Cluster) {
    for (number, known) in [(1, 2), (2, 1), (3, 1)] {
        cluster.know_only(known);
        cluster.start_control(number);
    }
    cluster.until("the control nodes form a cluster", PATIENCE, Cluster::agreed);
    cluster.until("every node has an owner", PATIENCE, Cluster::served);
    cluster.kill("control-1");
    let left = cluster.until("the remaining nodes reach each other", PATIENCE, |cluster| {
        for (who, other) in [("control-2", "control-3"), ("control-3", "control-2")] {
            cluster.sees(who, &["control-1"], "down")?;
            cluster.sees(who, &[other], "alive")?;
            cluster.hears(who, other)?;
        }
        Ok(())
    });
    println!("the remaining nodes detected the first node's failure after {:.1} s", left.as_secs_f64());
}

#[test]
fn without_a_default_route_a_cluster_survives_the_node_that_all_have_met_at() {
    let _turn = Turn::take();
    let mut cluster = Cluster::plan(&[3]);
    cluster.find_themselves();
    for number in 1..=3 {
        // The node must not advertise its address on this network.
        cluster.control_host(number).add_lonely_network();
    }
    survives_the_first(cluster);
}

#[test]
fn behind_routers_a_cluster_survives_the_node_that_all_have_met_at() {
    let _turn = Turn::take();
    let mut cluster = Cluster::plan(&[3]);
    cluster.find_themselves();
    cluster.hide_behind_routers();
    survives_the_first(cluster);
}
