//! Tests of large QUIC datagrams on paths that support them, do not support them, or stop supporting them.

use tokio::time::{sleep, timeout};

use super::*;
use crate::FrameReceiver;
use crate::liar::Liar;
use crate::quic::long_datagrams::LONG_DATAGRAM_BYTES;

static CAPS: FrameCaps = FrameCaps::new().with(1, 1 << 20);

/// The size of a small test frame, in bytes.
const LITTLE: usize = 1 << 13;
const MUCH: usize = 1 << 19;

const PATIENCE: Duration = Duration::from_secs(30);

/// Two nodes with a stream between them. The first uses a network that can drop large datagrams.
struct Scene {
    a: Endpoint,
    liar: Liar,
    sender: FrameSender,
    receiver: FrameReceiver,
    _held: (Endpoint, Link, Link),
}

impl Scene {
    async fn new(liar: Liar) -> Self {
        let secret = secret();
        let prover = prover(local("media", "a", Role::Control), &secret, Arc::new(AdmitAll));
        let seams = Seams { network: &liar, ..Seams::real() };
        let a = Endpoint::bind_unchecked(EndpointConfig::default(), prover, here(), &seams).unwrap();
        let b = bind(local("media", "b", Role::Control), &secret);
        let dialled = a.dial_over(b.local_addr(), TransportKind::Quic);
        let (dialled, accepted) = tokio::join!(dialled, b.accept());
        let (link, at_peer) = (dialled.unwrap(), accepted.unwrap());
        let (mut sender, _) = link.open(Lane::Control).await.unwrap();
        sender.send(1, "first").await.unwrap();
        let (_, _, mut receiver) = at_peer.accept().await.unwrap();
        receiver.next(&CAPS).await.unwrap().unwrap();
        Self { a, liar, sender, receiver, _held: (b, link, at_peer) }
    }

    /// Sends a frame with a body of `bytes` bytes and waits until it is received.
    async fn carry(&mut self, bytes: usize) {
        let (sent, received) = tokio::join!(self.sender.send(1, vec![3; bytes]), self.receiver.next(&CAPS));
        sent.unwrap();
        assert_eq!(received.unwrap().unwrap().body.len(), bytes);
    }

    /// Sends small frames, slowly enough not to overflow any buffer, until the path MTU reaches `bytes`.
    async fn grow_to(&mut self, bytes: u16) {
        let growing = async {
            while self.datagram_bytes() < bytes {
                self.carry(LITTLE).await;
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(PATIENCE, growing).await.expect("the path MTU grows");
    }

    fn datagram_bytes(&self) -> u16 {
        self.a.evidence().carriers()[0].connection().stats().path.current_mtu
    }
}

#[tokio::test]
async fn within_a_machine_datagrams_are_long_until_the_way_swallows_them() {
    let mut scene = Scene::new(Liar::new()).await;
    scene.grow_to(LONG_DATAGRAM_BYTES).await;
    scene.liar.swallow_longer_than(1_472);
    timeout(PATIENCE, scene.carry(MUCH)).await.expect("the transfer continues with small datagrams");
    assert!(scene.datagram_bytes() <= 1_472);
}

#[tokio::test]
async fn within_a_machine_no_packet_looks_for_the_length() {
    let mut scene = Scene::new(Liar::new()).await;
    assert_eq!(scene.datagram_bytes(), LONG_DATAGRAM_BYTES);
    scene.carry(MUCH).await;
    let path = scene.a.evidence().carriers()[0].connection().stats().path;
    assert_eq!((path.sent_plpmtud_probes, path.black_holes_detected), (0, 0));
}

#[tokio::test]
async fn a_network_with_long_frames_is_tried_and_what_lies_behind_it_may_be_short() {
    let mut scene = Scene::new(Liar::new().with_first_hop(9_000)).await;
    scene.grow_to(LONG_DATAGRAM_BYTES).await;
    let liar = Liar::new().with_first_hop(9_000);
    liar.swallow_longer_than(1_472);
    let mut scene = Scene::new(liar).await;
    scene.grow_to(1_300).await;
    assert!(scene.datagram_bytes() <= 1_472);
}
