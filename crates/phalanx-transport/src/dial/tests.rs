//! Tests of dialling when UDP is blocked.

use super::*;
use crate::config::EndpointConfig;
use crate::endpoint::Endpoint;
use crate::faulty_network::FaultyNetwork;
use crate::{AdmitAll, CloseReason, LinkLost, LocalNode, Seams, Secret, SystemEntropy};
use phalanx_base::{Boot, Generation, NodeId, Role};

/// Two endpoints whose UDP sockets drop all packets.
struct Fixture {
    a: Endpoint,
    b: Endpoint,
    network: FaultyNetwork,
}

fn fixture(config: EndpointConfig) -> Fixture {
    test_kit::start_watchdog();
    let secret = Secret::generate(&SystemEntropy::new());
    let network = FaultyNetwork::new();
    network.block();
    let bind = |name| {
        let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
        let local = LocalNode { cluster: "media".into(), boot, role: Role::Control };
        let listen = "127.0.0.1:0".parse().unwrap();
        let seams = Seams { network: &network, ..Seams::real() };
        Endpoint::bind(config, local, (&secret).into(), listen, &seams, Arc::new(AdmitAll)).unwrap()
    };
    Fixture { a: bind("a"), b: bind("b"), network }
}

impl Fixture {
    /// Dials `b` from `a`, and returns the result and the time it took.
    async fn dial(&self) -> (Result<Link, DialError>, Duration) {
        let begin = Instant::now();
        let dial = self.a.dial(self.b.local_addr());
        // Keep accepted links. A link dropped at once may close before the dialler has read that it was
        // admitted.
        let mut accepted = Vec::new();
        let accept = async {
            while let Some(link) = self.b.accept().await {
                accepted.push(link);
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = dial => outcome,
            () = accept => unreachable!("the endpoint is still open"),
        };
        (outcome, begin.elapsed())
    }
}

#[tokio::test]
async fn falls_back_to_tls_and_prefers_it_next_time() {
    let fixture = fixture(EndpointConfig::default());
    let (link, first) = fixture.dial().await;
    assert_eq!(link.unwrap().transport(), Some(TransportKind::Tls));
    assert!(first >= HEAD_START, "QUIC's head start was only {first:?}");
    let (link, second) = fixture.dial().await;
    assert_eq!(link.unwrap().transport(), Some(TransportKind::Tls));
    assert!(second < HEAD_START, "the dial took {second:?} although TLS is known to work");
    fixture.network.unblock();
    fixture.a.dialler().record_success(fixture.b.local_addr(), TransportKind::Quic);
    let (link, _) = fixture.dial().await;
    assert_eq!(link.unwrap().transport(), Some(TransportKind::Quic));
}

#[tokio::test]
async fn falls_back_to_websocket_when_tls_is_disabled() {
    let fixture = fixture(EndpointConfig { listen_tls: false, ..EndpointConfig::default() });
    let (link, _) = fixture.dial().await;
    assert_eq!(link.unwrap().transport(), Some(TransportKind::WebSocket));
}

#[tokio::test]
async fn dial_fails_when_peer_has_no_tcp_listener() {
    let config = EndpointConfig {
        listen_tls: false,
        listen_websocket: false,
        dial_timeout: Duration::from_secs(2),
        ..EndpointConfig::default()
    };
    let (error, _) = fixture(config).dial().await;
    assert!(matches!(error, Err(DialError::Unreachable { .. } | DialError::TimedOut)), "{error:?}");
}

#[tokio::test]
async fn peer_refusal_and_shutdown_are_reported_over_tcp() {
    let fixture = fixture(EndpointConfig::default());
    let address = fixture.b.local_addr();
    let other = Fixture { b: fixture.b.clone(), ..self::fixture(EndpointConfig::default()) };
    assert_eq!(other.dial().await.0.unwrap_err(), DialError::WrongSecret);
    let mut links = Vec::new();
    for transport in [TransportKind::Tls, TransportKind::WebSocket] {
        let dial = fixture.a.dial_over(address, transport);
        let (link, accepted) = tokio::join!(dial, fixture.b.accept());
        let link = link.unwrap();
        let accepted = accepted.unwrap();
        assert_eq!((link.transport(), accepted.transport()), (Some(transport), Some(transport)));
        links.push((link, accepted));
    }
    assert!(fixture.b.close_flushed(CloseReason::Shutdown, Duration::from_secs(5)).await);
    for (link, _) in links {
        assert_eq!(link.closed().await, LinkLost::ClosedByPeer(CloseReason::Shutdown));
    }
    fixture.b.wait_idle().await;
    assert!(std::net::TcpListener::bind(address).is_ok(), "the port is free");
}

#[tokio::test]
async fn bind_error_names_tcp_when_tcp_port_is_in_use() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let boot = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(1) };
    let local = LocalNode { cluster: "media".into(), boot, role: Role::Control };
    let secret = Secret::generate(&SystemEntropy::new());
    let listen = taken.local_addr().unwrap();
    let bind = |config| {
        Endpoint::bind(config, local.clone(), (&secret).into(), listen, &Seams::real(), Arc::new(AdmitAll))
    };
    let error = bind(EndpointConfig::default()).unwrap_err();
    assert!(error.to_string().contains("for TCP"), "{error}");
    let off = EndpointConfig { listen_tls: false, listen_websocket: false, ..EndpointConfig::default() };
    assert!(bind(off).is_ok());
}
