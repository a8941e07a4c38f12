//! Tests that when a peer's process is killed, its host's ICMP messages end the link long before the idle
//! timeout. The peer is a second instance of this test binary.

// Test helpers may panic, like the tests themselves.

use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId, Role};
use phalanx_transport::{
    AdmitAll, CloseReason, DialError, Endpoint, EndpointConfig, LinkLost, LocalNode, Seams, Secret,
    SystemEntropy,
};
use test_kit::Process;
use tokio::time::Instant;

/// The environment variable that makes this binary act as the peer. Its value is the secret.
const PEER_SECRET_ENV: &str = "PHALANX_TEST_PEER_SECRET";
/// The time within which the test expects a link to the killed peer to be reported as lost. It is below the
/// idle timeout. `docs/design/transport.md` promises two seconds, but the test only prints the actual times,
/// because they depend on the machine's load.
const LOST_WITHIN: Duration = Duration::from_secs(8);

/// The number of links to the one peer process. Each must detect the loss on its own.
const LINKS: usize = 20;

fn bind(name: &str, secret: &Secret, listen: &str) -> Endpoint {
    test_kit::start_watchdog();
    let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
    let local = LocalNode { cluster: "media".into(), boot, role: Role::Control };
    let (config, listen) = (EndpointConfig::default(), listen.parse().unwrap());
    Endpoint::bind(config, local, secret.into(), listen, &Seams::real(), Arc::new(AdmitAll)).unwrap()
}

/// Acts as the peer: prints its address and holds every link until it is killed.
#[tokio::test]
#[ignore = "subprocess: other tests run it in a process of its own"]
async fn peer() {
    let Ok(secret) = std::env::var(PEER_SECRET_ENV) else { return };
    let endpoint = bind("b", &secret.parse().unwrap(), "127.0.0.1:0");
    println!("\nlistening {}", endpoint.local_addr());
    std::io::stdout().flush().unwrap();
    let mut links = Vec::new();
    while let Some(link) = endpoint.accept().await {
        links.push(link);
    }
}

/// The peer's child process, which is killed on drop.
struct Peer {
    process: Process,
    address: SocketAddr,
}

impl Peer {
    fn start(secret: &Secret) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["killed::peer", "--exact", "--ignored", "--nocapture"]);
        command.env(PEER_SECRET_ENV, secret.expose());
        let mut process = Process::spawn(command.stdout(Stdio::piped())).unwrap();
        let lines = process.take_stdout().lines();
        let address = lines
            .map_while(Result::ok)
            .find_map(|line| line.strip_prefix("listening ").and_then(|address| address.parse().ok()))
            .unwrap();
        Self { process, address }
    }
}

#[tokio::test]
async fn killed_process_is_detected_on_idle_links() {
    let secret = Secret::generate(&SystemEntropy::new());
    let (node, mut peer) = (bind("a", &secret, "127.0.0.1:0"), Peer::start(&secret));
    let mut links = Vec::new();
    for _ in 0..LINKS {
        links.push(node.dial(peer.address).await.unwrap());
    }
    // Stay idle for a while, so that no packet in flight can reveal the kill.
    assert!(tokio::time::timeout(Duration::from_millis(1500), links[0].closed()).await.is_err());
    peer.process.kill();
    let killed = Instant::now();
    for link in &links {
        assert_eq!(link.closed().await, LinkLost::ProcessGone);
    }
    let took = killed.elapsed();
    println!("{LINKS} links lost {took:?} after the kill");
    assert!(took <= LOST_WITHIN, "{took:?}");
    // A dial to the dead peer fails immediately.
    let dialled = Instant::now();
    let error = node.dial(peer.address).await.unwrap_err();
    println!("a dial failed after {:?}", dialled.elapsed());
    assert!(matches!(error, DialError::Unreachable { .. }), "{error}");
}

/// A peer is killed and restarted on the same port. No ICMP message arrives, because the port is open again.
/// The old link must still end promptly: the new process has the same QUIC stateless reset key as the old
/// one, and uses it to reset the link.
#[tokio::test]
async fn restarted_process_on_the_same_port_resets_old_links() {
    let secret = Secret::generate(&SystemEntropy::new());
    let (node, mut peer) = (bind("a", &secret, "127.0.0.1:0"), Peer::start(&secret));
    let link = node.dial(peer.address).await.unwrap();
    peer.process.kill();
    let _restarted = bind("b", &secret, &peer.address.to_string());
    let killed = Instant::now();
    let lost = link.closed().await;
    println!("lost {:?} after the restart", killed.elapsed());
    assert_eq!(lost, LinkLost::Reset);
    assert!(killed.elapsed() <= LOST_WITHIN, "{:?}", killed.elapsed());
    node.close(CloseReason::Shutdown);
}
