//! A flood of invalid connection attempts from one address neither disturbs members nor blocks joins from
//! other addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{Boot, Credential, Generation, NodeId, Role, Secret, SystemEntropy};
use phalanx_transport::{AdmitAll, Endpoint, EndpointConfig, LocalNode, Seams};
use tests::{CLUSTER_NAME, Cluster, OWN_ADDRESS, soon};
use tokio::net::UdpSocket;
use tokio::time::{MissedTickBehavior, interval};

/// The number of distinct connection attempts. Each is replayed many times.
const DIALS: usize = 1_000;

/// The number of packets per `BURST_INTERVAL`, for a rate of 10,000 per second.
const BURST: usize = 100;
const BURST_INTERVAL: Duration = Duration::from_millis(10);

/// The total number of packets in the flood.
const JOINS: usize = 20_000;

/// Captures the first packet of each of `DIALS` connection attempts by a node with the wrong secret. The
/// capturing socket never replies, so no handshake continues.
async fn first_packets() -> Vec<Vec<u8>> {
    let here: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let nowhere = UdpSocket::bind(here).await.unwrap();
    let boot = Boot { node: NodeId::new("flood-stranger").unwrap(), generation: Generation::from_u64(7) };
    let local = LocalNode { cluster: CLUSTER_NAME.into(), boot, role: Role::Worker };
    let credential = Credential::from(Secret::generate(&SystemEntropy::new()).worker_credential());
    let config = EndpointConfig { listen_tls: false, listen_websocket: false, ..EndpointConfig::default() };
    let endpoint =
        Endpoint::bind(config, local, credential, here, &Seams::real(), Arc::new(AdmitAll)).unwrap();
    let (address, mut packets, mut buffer) = (nowhere.local_addr().unwrap(), BTreeMap::new(), [0; 2_048]);
    while packets.len() < DIALS {
        tokio::select! {
            dialled = endpoint.dial(address) => panic!("the dial should not complete: {dialled:?}"),
            received = nowhere.recv(&mut buffer) => {
                let packet = buffer[..received.unwrap()].to_vec();
                // Key the packets by connection ID, which follows its length byte (RFC 9000, section 17.2).
                packets.insert(packet[6..6 + usize::from(packet[5])].to_vec(), packet);
            }
        }
    }
    packets.into_values().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn join_flood_from_one_address_does_not_affect_other_nodes() {
    let mut cluster = Cluster::start(&["flood-c1"], &["flood-w1"]).await;
    let packets = first_packets().await;
    let target = cluster.addresses()[0];
    let flood = tokio::spawn(async move {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut bursts = interval(BURST_INTERVAL);
        bursts.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for (sent, packet) in packets.iter().cycle().take(JOINS).enumerate() {
            if sent % BURST == 0 {
                bursts.tick().await;
            }
            socket.send_to(packet, target).await.unwrap();
        }
    });
    let member = cluster.through("flood-c1", "flood-w1");
    let newcomer = cluster.worker_builder("flood-w2").listen(OWN_ADDRESS).start().await.unwrap();
    cluster.adopt_worker(newcomer);
    let mut calls = 0;
    while !flood.is_finished() {
        soon("the existing worker responds", member.info()).await.unwrap();
        calls += 1;
    }
    flood.await.unwrap();
    assert!(calls > 0);
    cluster.settled().await;
    cluster.shutdown().await;
}
