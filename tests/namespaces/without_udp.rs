//! Clusters on networks that block UDP.

use tokio::time::Instant;

use crate::namespaces::cluster::{Cluster, TIMEOUT, seconds};
use crate::namespaces::test_lock::TestLock;

/// Drops all outgoing UDP packets, as many firewalls do.
const BLOCK_UDP: &str = "ip rule add ipproto udp blackhole";

/// Checks that a cluster whose hosts block UDP forms and recovers from a network partition. Nodes dial over
/// `transport`, or over any transport if it is `None`.
fn check_forms_and_heals(transport: Option<&str>) {
    let _turn = TestLock::acquire();
    let mut cluster = Cluster::plan(&[3]);
    if let Some(transport) = transport {
        cluster.require_transport(transport);
    }
    for number in 1..=3 {
        cluster.control_host(number).namespace.run(BLOCK_UDP).unwrap();
        cluster.start_control(number);
    }
    let host = cluster.net.add_host(0).unwrap();
    host.namespace.run(BLOCK_UDP).unwrap();
    cluster.start_worker("worker-1", host);
    let started = Instant::now();
    cluster.until("the control nodes form a cluster", TIMEOUT, Cluster::agreed);
    cluster.until("every worker responds to calls", TIMEOUT, Cluster::served);
    println!(
        "without UDP, transport {}: all workers responded after {}",
        transport.unwrap_or("any"),
        seconds(started)
    );
    let before = cluster.snapshot();
    // Gossip, worker sessions and operator requests all use TCP here. A disconnected node must still be
    // detected as down, and must rejoin afterwards.
    let isolated = cluster.control_host(2);
    cluster.net.unplug(&isolated).unwrap();
    cluster.until("the other control nodes mark control-2 as down", TIMEOUT, |cluster| {
        cluster.sees("control-1", &["control-2"], "down")?;
        cluster.sees("control-3", &["control-2"], "down")
    });
    cluster.net.plug(&isolated).unwrap();
    println!("without UDP: {}", cluster.healed(&before));
}

#[test]
#[ignore = "needs: network namespaces"]
fn cluster_without_udp_forms_and_heals() {
    check_forms_and_heals(None);
}

#[test]
#[ignore = "needs: network namespaces"]
fn cluster_configured_for_websocket_forms_and_heals() {
    check_forms_and_heals(Some("wss"));
}
