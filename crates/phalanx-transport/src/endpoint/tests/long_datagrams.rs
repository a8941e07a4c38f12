//! Tests of large QUIC datagrams on paths that support them, do not support them, or stop supporting them.

use tokio::time::{sleep, timeout};

use super::*;
use crate::FrameReceiver;
use crate::faulty_network::FaultyNetwork;
use crate::quic::long_datagrams::LONG_DATAGRAM_BYTES;

static CAPS: FrameCaps = FrameCaps::new().with(1, 1 << 20);

/// The size of a small test frame, in bytes.
const SMALL_BYTES: usize = 1 << 13;
const LARGE_BYTES: usize = 1 << 19;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Two nodes with a stream between them. The first node sends through a network that can be set to drop large
/// datagrams.
struct Fixture {
    a: Endpoint,
    network: FaultyNetwork,
    sender: FrameSender,
    receiver: FrameReceiver,
    _held: (Endpoint, Link, Link),
}

impl Fixture {
    async fn new(network: FaultyNetwork) -> Self {
        let secret = secret();
        let authenticator = authenticator(local("media", "a", Role::Control), &secret, Arc::new(AdmitAll));
        let seams = Seams { network: &network, ..Seams::real() };
        let a =
            Endpoint::bind_unchecked(EndpointConfig::default(), authenticator, loopback(), &seams).unwrap();
        let b = bind(local("media", "b", Role::Control), &secret);
        let dialled = a.dial_over(b.local_addr(), TransportKind::Quic);
        let (dialled, accepted) = tokio::join!(dialled, b.accept());
        let link = dialled.unwrap();
        let at_peer = accepted.unwrap();
        let (mut sender, _) = link.open(Lane::Control).await.unwrap();
        sender.send(1, "first").await.unwrap();
        let (_, _, mut receiver) = at_peer.accept().await.unwrap();
        receiver.next(&CAPS).await.unwrap().unwrap();
        Self { a, network, sender, receiver, _held: (b, link, at_peer) }
    }

    /// Sends a frame with a body of `bytes` bytes and waits until it is received.
    async fn transfer(&mut self, bytes: usize) {
        let (sent, received) = tokio::join!(self.sender.send(1, vec![3; bytes]), self.receiver.next(&CAPS));
        sent.unwrap();
        assert_eq!(received.unwrap().unwrap().body.len(), bytes);
    }

    /// Sends small frames, slowly enough not to overflow any buffer, until the path MTU reaches `bytes`.
    async fn grow_to(&mut self, bytes: u16) {
        let growing = async {
            while self.datagram_bytes() < bytes {
                self.transfer(SMALL_BYTES).await;
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(TIMEOUT, growing).await.expect("the path MTU grows");
    }

    fn datagram_bytes(&self) -> u16 {
        self.a.evidence().carriers()[0].connection().stats().path.current_mtu
    }
}

#[tokio::test]
async fn loopback_uses_large_datagrams_until_they_are_dropped() {
    let mut fixture = Fixture::new(FaultyNetwork::new()).await;
    fixture.grow_to(LONG_DATAGRAM_BYTES).await;
    fixture.network.drop_longer_than(1_472);
    timeout(TIMEOUT, fixture.transfer(LARGE_BYTES))
        .await
        .expect("the transfer continues with small datagrams");
    assert!(fixture.datagram_bytes() <= 1_472);
}

#[tokio::test]
async fn loopback_skips_mtu_probing() {
    let mut fixture = Fixture::new(FaultyNetwork::new()).await;
    assert_eq!(fixture.datagram_bytes(), LONG_DATAGRAM_BYTES);
    fixture.transfer(LARGE_BYTES).await;
    let path = fixture.a.evidence().carriers()[0].connection().stats().path;
    assert_eq!((path.sent_plpmtud_probes, path.black_holes_detected), (0, 0));
}

#[tokio::test]
async fn jumbo_first_hop_is_probed_and_a_smaller_path_mtu_is_found() {
    let mut fixture = Fixture::new(FaultyNetwork::new().with_first_hop(9_000)).await;
    fixture.grow_to(LONG_DATAGRAM_BYTES).await;
    let network = FaultyNetwork::new().with_first_hop(9_000);
    network.drop_longer_than(1_472);
    let mut fixture = Fixture::new(network).await;
    fixture.grow_to(1_300).await;
    assert!(fixture.datagram_bytes() <= 1_472);
}
