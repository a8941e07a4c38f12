//! Tests that closing a link or an endpoint loses no data and releases all resources.

use super::*;
use crate::faulty_network::FaultyNetwork;

/// A node on a network that can drop all packets, with a link to another node and an open stream.
struct Fixture {
    network: FaultyNetwork,
    link: Link,
    sender: FrameSender,
    _held: (Endpoint, Endpoint, Link),
}

async fn fixture() -> Fixture {
    let network = FaultyNetwork::new();
    let secret = secret();
    let authenticator = authenticator(local("media", "a", Role::Control), &secret, Arc::new(AdmitAll));
    let seams = Seams { network: &network, ..Seams::real() };
    let a = Endpoint::bind_unchecked(EndpointConfig::default(), authenticator, loopback(), &seams).unwrap();
    let b = bind(local("media", "b", Role::Control), &secret);
    let (dialled, accepted) = tokio::join!(a.dial(b.local_addr()), b.accept());
    let link = dialled.unwrap();
    let (sender, _receiver) = link.open(Lane::Bulk).await.unwrap();
    Fixture { network, link, sender, _held: (a, b, accepted.unwrap()) }
}

/// The peer acknowledges nothing, so the flush ends at its time limit.
#[tokio::test]
async fn flush_times_out() {
    let Fixture { network, link, mut sender, _held } = fixture().await;
    network.block();
    sender.send(1, "unheard").await.unwrap();
    let start = tokio::time::Instant::now();
    assert!(!link.close_flushed(CloseReason::Shutdown, Duration::from_millis(200)).await);
    assert!((Duration::from_millis(200)..Duration::from_secs(8)).contains(&start.elapsed()));
    assert_eq!(link.close_reason(), Some(LinkLost::ClosedHere(CloseReason::Shutdown)));
}

#[tokio::test]
async fn cancelled_flush_closes_the_link_immediately() {
    let Fixture { network, link, mut sender, _held } = fixture().await;
    network.block();
    sender.send(1, "unheard").await.unwrap();
    tokio::select! {
        biased;
        _ = link.close_flushed(CloseReason::Duplicate, Duration::from_secs(60)) => panic!("the flush must not complete while packets are dropped"),
        () = tokio::task::yield_now() => {}
    }
    assert_eq!(link.close_reason(), Some(LinkLost::ClosedHere(CloseReason::Duplicate)));
}

/// Closing an endpoint must deliver the data that is still unsent on its streams. It must also free the port,
/// even while handles to its links still exist.
#[tokio::test]
async fn closing_endpoint_flushes_all_links_and_releases_port() {
    static CAPS: FrameCaps = FrameCaps::new().with(1, 1_000_000);
    let secret = secret();
    let a = bind(local("media", "a", Role::Control), &secret);
    let mut held = Vec::new();
    for name in ["b", "c", "d"] {
        let peer = bind(local("media", name, Role::Control), &secret);
        let (dialled, accepted) = tokio::join!(a.dial(peer.local_addr()), peer.accept());
        let link = dialled.unwrap();
        let at_peer = accepted.unwrap();
        let (mut sender, receiver) = link.open(Lane::Event).await.unwrap();
        sender.send(1, vec![3; 500_000]).await.unwrap();
        let (_, _reply, incoming) = at_peer.accept().await.unwrap();
        held.push((link, sender, receiver, peer, at_peer, incoming));
    }
    assert!(a.close_flushed(CloseReason::Shutdown, Duration::from_secs(20)).await);
    assert_eq!(a.dial(loopback()).await.unwrap_err(), DialError::Closed);
    for (link, .., incoming) in &mut held {
        assert_eq!(link.close_reason(), Some(LinkLost::ClosedHere(CloseReason::Shutdown)));
        let frame = incoming.next(&CAPS).await.unwrap().unwrap();
        assert_eq!(frame.body.len(), 500_000);
    }
    a.wait_idle().await;
    let again = std::net::UdpSocket::bind(a.local_addr());
    assert!(again.is_ok(), "{again:?}");
}

/// A flush must not wait for a stream that was reset, because quinn does not report when the peer
/// acknowledges the reset.
#[tokio::test]
async fn reset_stream_does_not_delay_flush() {
    let Fixture { network: _network, link, mut sender, _held } = fixture().await;
    sender.send(1, "half").await.unwrap();
    sender.reset();
    assert!(link.close_flushed(CloseReason::Shutdown, Duration::from_secs(5)).await);
}

/// An [`Admit`] implementation that closes the dialler's endpoint while admitting it.
#[derive(Default)]
struct CloseDialler(OnceLock<Endpoint>);

impl Admit for CloseDialler {
    fn admit(&self, _peer: &Boot, _role: Role) -> Result<(), Refusal> {
        self.0.get().unwrap().close(CloseReason::Shutdown);
        Ok(())
    }
}

#[tokio::test]
async fn dial_completing_after_close_leaves_no_link() {
    for transport in [TransportKind::Quic, TransportKind::Tls, TransportKind::WebSocket] {
        let secret = secret();
        let admit = Arc::new(CloseDialler::default());
        let a = bind(local("media", "a", Role::Control), &secret);
        let b = local("media", "b", Role::Control);
        let b = bind_with(EndpointConfig::default(), b, &secret, admit.clone());
        admit.0.set(a.clone()).unwrap();
        let dialled = tokio::select! {
            biased;
            dialled = a.dial_over(b.local_addr(), transport) => dialled,
            () = async { while b.accept().await.is_some() {} } => panic!("the acceptor closed unexpectedly"),
        };
        assert_eq!(dialled.unwrap_err(), DialError::Closed, "{transport}");
        a.wait_idle().await;
    }
}
