//! Membership and placement without the `phalanx` crate. Four control nodes gossip over plain UDP sockets,
//! and each computes the owner of every worker. When one node is killed, the ring moves little more than that
//! node's partitions.
//!
//! ```text
//! cargo run -p examples --bin custom_stack
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Address, Boot, Generation, NodeId};
use phalanx_membership::driver::{DatagramSocket, Incoming, MembershipHandle, drive};
use phalanx_membership::{Channel, Config, LocalMember, Membership};
use phalanx_placement::{Placement, Plan};
use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing_subscriber::filter::LevelFilter;

const CONTROLS: [&str; 4] = ["anna", "bela", "cleo", "dora"];
const WORKERS: [&str; 6] = ["camera-1", "camera-2", "camera-3", "lathe", "printer", "robot"];

/// The maximum payload of a UDP packet.
const PACKET_BYTES_MAX: usize = 65_507;

/// How long to wait for the nodes to agree on the membership.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The wire format of a UDP packet.
#[derive(Serialize, Deserialize)]
enum Packet {
    /// Identifies the sender. A node that did not know the sender replies with its own `Hello`.
    Hello(Boot),
    Datagram(Bytes),
    /// A message that must arrive intact and in order. UDP is good enough on loopback; use a stream on a real
    /// network.
    Sync(Bytes),
}

/// A UDP socket that identifies peers by address. A production transport would authenticate them.
///
/// UDP has no connections to lose, so this socket never reports `Incoming::Unreachable`. Only the membership
/// protocol's probes detect failures.
struct Loopback {
    socket: UdpSocket,
    local: Boot,
    /// The address of each peer that has sent a `Hello`.
    peers: Mutex<BTreeMap<NodeId, SocketAddr>>,
}

impl Loopback {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, SocketAddr>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a packet on a best-effort basis, dropping it if the socket is not ready.
    fn send_packet(&self, to: SocketAddr, packet: &Packet) {
        if let Ok(bytes) = postcard::to_vec(packet) {
            let _ = self.socket.try_send_to(&bytes, to);
        }
    }

    /// Decodes a packet. Returns `None` if it contains nothing for the membership protocol.
    fn handle_packet(&self, sender: SocketAddr, packet: &[u8]) -> Option<Incoming> {
        let known = self.peers().iter().find(|(_, at)| **at == sender).map(|(node, _)| node.clone());
        match (postcard::from_bytes(packet).ok()?, known) {
            (Packet::Hello(peer), None) => {
                self.peers().insert(peer.node.clone(), sender);
                self.send_packet(sender, &Packet::Hello(self.local.clone()));
                Some(Incoming::Reachable { peer, address: Some(sender.into()) })
            }
            (Packet::Datagram(bytes), Some(from)) => Some(Incoming::Datagram { from, bytes }),
            (Packet::Sync(bytes), Some(from)) => Some(Incoming::Sync { from, bytes }),
            _ => None,
        }
    }
}

impl DatagramSocket for Loopback {
    fn send(&self, to: &NodeId, channel: Channel, payload: Bytes) {
        let Some(at) = self.peers().get(to).copied() else { return };
        self.send_packet(
            at,
            &match channel {
                Channel::Datagram => Packet::Datagram(payload),
                Channel::Sync => Packet::Sync(payload),
            },
        );
    }

    async fn recv(&self) -> Option<Incoming> {
        let mut packet = vec![0; PACKET_BYTES_MAX];
        loop {
            let (length, sender) = self.socket.recv_from(&mut packet).await.ok()?;
            if let Some(incoming) = self.handle_packet(sender, &packet[..length]) {
                return Some(incoming);
            }
        }
    }
}

/// A running control node.
struct Node {
    name: NodeId,
    address: SocketAddr,
    membership: MembershipHandle,
    driver: JoinHandle<()>,
}

impl Node {
    /// Starts a control node and sends a `Hello` to each of `others`.
    async fn start(name: &str, seed: u64, others: &[Node]) -> Result<Self, Box<dyn Error>> {
        let boot = Boot { node: name.parse()?, generation: Generation::from_u64(1) };
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        let address = socket.local_addr()?;
        let local = LocalMember::new(boot.clone(), Address::from(address).into());
        let config = Config { gone_after: Duration::from_secs(2), ..Config::local() };
        let core = Membership::new(config, local, seed, Instant::now().into_std())?;
        let socket = Loopback { socket, local: boot.clone(), peers: Mutex::default() };
        socket.socket.writable().await?;
        for other in others {
            socket.send_packet(other.address, &Packet::Hello(boot.clone()));
        }
        let (membership, driver) = drive(core, socket);
        let driver = tokio::spawn(driver);
        membership.activate().await?;
        Ok(Self { name: boot.node, address, membership, driver })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let mut nodes = Vec::new();
    for (seed, name) in (1..).zip(CONTROLS) {
        nodes.push(Node::start(name, seed, &nodes).await?);
    }
    let before = wait_for_agreement(&nodes).await?;
    print(&before, &before)?;

    let killed = nodes.pop().ok_or("no control node is running")?;
    println!("\nkilling {}", killed.name);
    let start = Instant::now();
    killed.driver.abort();
    let after = wait_for_agreement(&nodes).await?;
    println!("the other nodes declared it dead after {:.1} s\n", start.elapsed().as_secs_f64());
    print(&after, &before)?;

    let plan = Plan::between(&before, &after);
    let (moves, ideal) = (plan.moves().len(), plan.ideal());
    println!("\n{moves} partitions moved; the minimum is the {ideal} that {} owned", killed.name);
    assert_eq!(ideal, before.share(&killed.name), "the minimum should be the killed node's share");
    assert_eq!(
        plan.moved_from(&killed.name).count(),
        ideal,
        "all of the killed node's partitions should move"
    );
    assert!(moves as f64 <= 1.15 * ideal as f64, "few other partitions should move");

    for node in nodes {
        node.membership.leave().await?;
        node.driver.await?;
    }
    Ok(())
}

/// Waits until every node's roster has exactly `nodes` active, prints each node's live members, and returns
/// the placement. Each node computes the placement locally, without coordination.
async fn wait_for_agreement(nodes: &[Node]) -> Result<Placement, Box<dyn Error>> {
    let mut placements = Vec::new();
    for node in nodes {
        let mut view = node.membership.view();
        let agrees = view.wait_for(|view| view.roster.active().count() == nodes.len());
        let view = timeout(TIMEOUT, agrees).await??;
        let alive = view.members.iter().filter(|member| member.liveness.is_alive());
        let alive: Vec<&str> = alive.map(|member| member.boot.node.as_str()).collect();
        println!("live members according to {}: {}", node.name, alive.join(", "));
        placements.push(Placement::compute(&view.roster));
    }
    let first = placements.pop().ok_or("no control node is running")?;
    let same = |other: &Placement| Plan::between(other, &first).is_empty();
    assert!(placements.iter().all(same), "equal rosters should produce equal placements");
    Ok(first)
}

/// Prints each node's partition count and each worker's owner, with the previous owner if it has changed.
fn print(placement: &Placement, before: &Placement) -> Result<(), Box<dyn Error>> {
    for node in placement.owner_nodes() {
        println!("  {node:<5} owns {:>5} partitions", placement.share(node));
    }
    for name in WORKERS {
        let worker: NodeId = name.parse()?;
        let (Some(was), Some(is)) = (before.owner_of(&worker), placement.owner_of(&worker)) else { continue };
        let moved = if was.node == is.node { String::new() } else { format!(" (previously {})", was.node) };
        println!("  {name:<9} is owned by {}{moved}", is.node);
    }
    Ok(())
}
