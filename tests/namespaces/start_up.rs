//! Starting a node before its network is available.

use tokio::time::Instant;

use crate::namespaces::cluster::{Cluster, TIMEOUT, seconds};
use crate::namespaces::test_lock::TestLock;

#[test]
#[ignore = "needs: network namespaces"]
fn node_started_without_a_network_joins_once_it_is_connected() {
    let _lock = TestLock::acquire();
    let mut cluster = Cluster::plan(&[3]);
    let host = cluster.control_host(1);
    cluster.net.unplug(&host).unwrap();
    cluster.start_control(1);
    cluster.until("control-1 reports that dialing both peers failed", TIMEOUT, |cluster| {
        let status = cluster.agent("control-1").status().ok_or("control-1 does not respond")?;
        assert!(!status.ready, "control-1 should not be ready without its peers: {}", status.explanation);
        let failed = status.sockets.iter().filter(|socket| socket.error.is_some()).count();
        if failed >= 2 { Ok(()) } else { Err(format!("{:?}", status.sockets)) }
    });
    cluster.start_control(2);
    cluster.start_control(3);
    cluster.net.plug(&host).unwrap();
    let plugged = Instant::now();
    cluster.until("the control nodes form a cluster", TIMEOUT, Cluster::agreed);
    println!("start without a network: the cluster formed {} after connecting", seconds(plugged));
    cluster.until("every node has an owner", TIMEOUT, Cluster::served);
}
