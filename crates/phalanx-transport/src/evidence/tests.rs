//! Tests of real and forged ICMP hints, using real sockets on a network that can inject hints and drop
//! packets.

use phalanx_base::{Boot, Generation, Lane, NodeId, Role};
use test_kit::{free_port, poll_async};
use tokio::time::timeout;

use super::table::COOLDOWN;
use super::*;
use crate::faulty_network::FaultyNetwork;
use crate::network::Network;
use crate::{
    AdmitAll, DialError, Endpoint, EndpointConfig, FrameCaps, Link, LinkLost, LocalNode, Seams, Secret,
    StreamError, SystemEntropy, TokioNetwork,
};

const TIMEOUT: Duration = Duration::from_secs(8);

fn bind(name: &str, secret: &Secret, network: &dyn Network) -> Endpoint {
    bind_as(Role::Control, name, secret, network)
}

fn bind_as(role: Role, name: &str, secret: &Secret, network: &dyn Network) -> Endpoint {
    test_kit::start_watchdog();
    let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
    let local = LocalNode { cluster: "media".into(), boot, role };
    let seams = Seams { network, ..Seams::real() };
    let config = EndpointConfig::default();
    let listen = "127.0.0.1:0".parse().unwrap();
    Endpoint::bind(config, local, secret.into(), listen, &seams, Arc::new(AdmitAll)).unwrap()
}

/// A node on a faulty network, its peer, and the link between them.
struct Fixture {
    network: FaultyNetwork,
    link: Link,
    peer: Endpoint,
    _node: Endpoint,
    accepted: Link,
}

impl Fixture {
    async fn new() -> Self {
        let network = FaultyNetwork::new();
        let secret = Secret::generate(&SystemEntropy::new());
        let node = bind("a", &secret, &network);
        let peer = bind("b", &secret, &TokioNetwork);
        let (link, accepted) = tokio::join!(node.dial(peer.local_addr()), peer.accept());
        Self { network, link: link.unwrap(), peer, _node: node, accepted: accepted.unwrap() }
    }

    fn pings(&self) -> u64 {
        self.link.connection().stats().frame_tx.datagram
    }
}

/// Polls `condition` until it holds. Panics after [`TIMEOUT`].
async fn wait_until(condition: impl Fn() -> bool) {
    poll_async(TIMEOUT, "the link has reacted to the hint", async || condition()).await.unwrap();
}

#[tokio::test]
async fn forged_hint_only_causes_a_ping() {
    let fixture = Fixture::new().await;
    let acknowledged = fixture.link.connection().stats().frame_rx.acks;
    for _ in 0..500 {
        fixture.network.inject_unreachable(fixture.peer.local_addr());
    }
    wait_until(|| fixture.link.connection().stats().frame_rx.acks > acknowledged).await;
    // Wait longer than a probe takes. The link must stay open.
    assert!(timeout(Duration::from_millis(900), fixture.link.closed()).await.is_err());
    assert!((1..=2).contains(&fixture.pings()), "{} pings", fixture.pings());
    // The pings are invisible to the peer's application.
    fixture.link.send_datagram("gossip".into()).unwrap();
    assert_eq!(timeout(TIMEOUT, fixture.accepted.recv_datagram()).await.unwrap().unwrap(), "gossip");
}

#[tokio::test]
async fn hints_are_handled_again_after_cooldown() {
    let fixture = Fixture::new().await;
    fixture.network.inject_unreachable(fixture.peer.local_addr());
    wait_until(|| fixture.pings() == 1).await;
    // The cooldown is what this test is about, and the transport does not expose its end.
    tokio::time::sleep(PING_TIME + COOLDOWN).await;
    fixture.network.inject_unreachable(fixture.peer.local_addr());
    wait_until(|| fixture.pings() == 2).await;
    assert!(!fixture.link.is_closed());
}

#[tokio::test]
async fn only_workers_act_on_ping_requests() {
    let secret = Secret::generate(&SystemEntropy::new());
    for role in [Role::Worker, Role::Control] {
        let node = bind_as(role, "a", &secret, &TokioNetwork);
        let peer = bind("b", &secret, &TokioNetwork);
        // A new socket drops datagrams until the runtime has seen it writable, so let the peer send first.
        let other = bind("c", &secret, &TokioNetwork);
        let (link, accepted) = tokio::join!(peer.dial(other.local_addr()), other.accept());
        assert!(link.is_ok() && accepted.is_some());
        peer.request_ping(node.local_addr());
        // The handshake's packets arrive after the request.
        let (link, accepted) = tokio::join!(node.dial(peer.local_addr()), peer.accept());
        assert!(link.is_ok() && accepted.is_some());
        assert_eq!(node.evidence().table().has_admitted_ping_request(), role == Role::Worker);
    }
}

/// The duration of a probe of a live peer.
const PING_TIME: Duration = probe::PING_INTERVAL_MIN;

#[tokio::test]
async fn hint_and_unanswered_pings_fail_all_link_operations() {
    static CAPS: FrameCaps = FrameCaps::new().with(1, 9);
    let fixture = Fixture::new().await;
    let (mut sender, mut receiver) = fixture.link.open(Lane::Request).await.unwrap();
    fixture.network.block();
    fixture.network.inject_unreachable(fixture.peer.local_addr());
    let link = &fixture.link;
    let all =
        async { tokio::join!(link.closed(), link.accept(), link.recv_datagram(), receiver.next(&CAPS)) };
    let (closed, accepted, datagram, frame) = timeout(TIMEOUT, all).await.expect("the link is lost in time");
    let gone = LinkLost::ProcessGone;
    assert_eq!((closed, accepted.unwrap_err()), (gone.clone(), gone.clone()));
    assert_eq!((datagram, frame), (Err(gone.clone()), Err(StreamError::Link(gone.clone()))));
    assert_eq!(sender.send(1, "x").await, Err(StreamError::Link(gone.clone())));
    assert_eq!(fixture.link.open(Lane::Bulk).await.unwrap_err(), gone);
    assert_eq!(fixture.link.close_reason(), Some(gone));
}

#[tokio::test]
async fn hint_shortens_a_pending_liveness_check() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let fixture = Fixture::new().await;
    let hinted = async |is_alive: bool| {
        let address = fixture.peer.local_addr();
        let hint = async {
            tokio::task::yield_now().await;
            fixture.network.inject_unreachable(address);
        };
        let (answers, ()) = tokio::join!(timeout(TIMEOUT, fixture.link.answers(HOUR)), hint);
        assert_eq!(answers.expect("the liveness check ends quickly"), is_alive);
    };
    hinted(true).await;
    fixture.network.block();
    hinted(false).await;
}

#[tokio::test]
async fn packet_loss_and_unrelated_hints_do_not_close_the_link() {
    let fixture = Fixture::new().await;
    fixture.network.block();
    fixture.network.inject_unreachable("127.0.0.1:9".parse().unwrap());
    assert!(timeout(Duration::from_millis(1200), fixture.link.closed()).await.is_err());
    assert_eq!(fixture.pings(), 0);
}

#[tokio::test]
async fn dial_fails_fast_on_closed_port_but_survives_forged_hints() {
    let secret = Secret::generate(&SystemEntropy::new());
    let node = bind("a", &secret, &TokioNetwork);
    let dead = std::net::SocketAddr::from(([127, 0, 0, 1], free_port()));
    let error = node.dial(dead).await.unwrap_err();
    assert!(matches!(error, DialError::Unreachable { address, .. } if address == dead), "{error}");
    assert_eq!(node.evidence().table().lengths(), (0, 0), "the failed dial leaves no table entry");

    let network = FaultyNetwork::new();
    let peer = bind("b", &secret, &TokioNetwork);
    let forged = bind("c", &secret, &network);
    let burst = async {
        for _ in 0..100 {
            network.inject_unreachable(peer.local_addr());
            tokio::task::yield_now().await;
        }
    };
    let (dialled, accepted, ()) = tokio::join!(forged.dial(peer.local_addr()), peer.accept(), burst);
    assert!(dialled.is_ok() && accepted.is_some());
}
