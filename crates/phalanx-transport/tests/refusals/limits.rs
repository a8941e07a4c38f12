//! Tests of the limits on an unauthenticated peer's time, bytes and handshake slots.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::TransportKind;
use phalanx_transport::{
    DialError, End, EndpointConfig, HandshakeError, MESSAGE_BYTES_MAX, Secret, Step, SystemEntropy,
};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::raw::Raw;
use crate::victim::{SOON, Victim, local};

/// A shortened handshake timeout. The default is 3 s.
const SHORT: Duration = Duration::from_millis(300);

fn short() -> EndpointConfig {
    EndpointConfig { handshake_timeout: SHORT, ..EndpointConfig::default() }
}

#[test]
fn the_limits_are_what_the_front_page_says() {
    let config = EndpointConfig::default();
    assert_eq!(config.handshake_timeout, Duration::from_secs(3));
    assert_eq!((config.half_open_max, config.half_open_unchecked_max), (64, 32));
    assert_eq!(MESSAGE_BYTES_MAX, 4096);
}

/// The steps: no stream, an empty stream, half a length prefix, half a hello, and a hello without a proof.
#[tokio::test]
async fn a_dialler_that_stalls_at_any_step_is_cut_in_time() {
    for step in 0..5 {
        let (victim, raw) = (Victim::with(short()), Raw::new());
        let began = Instant::now();
        let mut speaker = victim.while_listening(raw.dial(victim.address())).await;
        let hello = speaker.honest(End::Dialler, &local("staller"), &victim.secret).poll_transmit().unwrap();
        match step {
            0 => {}
            1 => speaker.send.write_all(&[]).await.unwrap(),
            2 => speaker.send.write_all(&[9]).await.unwrap(),
            3 => speaker.send.write_all(&[hello.len() as u8, 0, hello[0], hello[1]]).await.unwrap(),
            _ => speaker.say(&hello).await,
        }
        assert_eq!(victim.refuses(&speaker).await, HandshakeError::TimedOut, "step {step}");
        let took = began.elapsed();
        assert!(took >= SHORT && took < 10 * SHORT, "step {step}: {took:?}");
    }
}

/// The steps: no message, a hello without a proof, and a proof without a verdict.
#[tokio::test]
async fn a_listener_that_stalls_at_any_step_is_given_up_in_time() {
    for honest_messages in 0..3 {
        let (victim, raw) = (Victim::with(short()), Raw::new());
        let listen = async {
            let mut speaker = raw.accept().await;
            let mut honest = speaker.honest(End::Acceptor, &local("staller"), &victim.secret);
            for _ in 0..honest_messages {
                honest.handle_message(&speaker.hear().await.unwrap());
                let _ = honest.poll_event();
                honest.handle_admission(Ok(()));
                speaker.say(&honest.poll_transmit().unwrap()).await;
            }
            speaker.connection.closed().await
        };
        let began = Instant::now();
        let (error, _) = tokio::join!(victim.dial_fails(raw.address()), listen);
        assert_eq!(error, DialError::TimedOut, "after {honest_messages} messages");
        assert!(began.elapsed() < EndpointConfig::default().dial_timeout);
    }
}

/// An oversized message is refused from its length prefix, before any of its body is sent. A message of the
/// maximum length is accepted.
#[tokio::test]
async fn a_message_above_its_cap_is_refused_unread() {
    let malformed = HandshakeError::Malformed { expected: Step::Hello };
    for length in [MESSAGE_BYTES_MAX + 1, u16::MAX.into()] {
        let (victim, raw) = (Victim::new(), Raw::new());
        let mut speaker = victim.while_listening(raw.dial(victim.address())).await;
        speaker.send.write_all(&(length as u16).to_le_bytes()).await.unwrap();
        assert_eq!(victim.refuses(&speaker).await, malformed, "{length}");
    }
    // A newer version may send a longer hello, up to the limit.
    let (victim, raw) = (Victim::new(), Raw::new());
    let mut speaker = victim.while_listening(raw.dial(victim.address())).await;
    let mut hello = speaker.honest(End::Dialler, &local("later"), &victim.secret).poll_transmit().unwrap();
    hello.resize(MESSAGE_BYTES_MAX, 0);
    let answer = victim.while_listening(async {
        speaker.say(&hello).await;
        speaker.hear().await
    });
    assert!(answer.await.is_some(), "the victim answers with its hello");
}

/// Starts a relay that forwards one packet to `to` and nothing back, so a dial through it occupies a
/// handshake slot but never completes TLS. Returns the relay's address and a receiver that fires once the
/// packet is forwarded. The port stays bound, so that nothing else answers on it.
async fn one_packet(to: SocketAddr) -> (SocketAddr, oneshot::Receiver<()>) {
    let here = "127.0.0.1:0";
    let (entry, exit) = (UdpSocket::bind(here).await.unwrap(), UdpSocket::bind(here).await.unwrap());
    let address = entry.local_addr().unwrap();
    let (first, carried) = oneshot::channel();
    tokio::spawn(async move {
        let mut packet = [0; 2048];
        let bytes = entry.recv(&mut packet).await.unwrap();
        exit.send_to(&packet[..bytes], to).await.unwrap();
        first.send(()).unwrap();
        while entry.recv(&mut packet).await.is_ok() {}
    });
    (address, carried)
}

/// Accepts authenticated peers until the endpoint is closed.
async fn let_in(victim: &Victim) {
    let mut held = Vec::new();
    while let Some(link) = victim.endpoint.accept().await {
        held.push(link);
    }
}

/// A dialler that never completes TLS holds its handshake slot only until the usual timeout.
#[tokio::test]
async fn a_dialler_that_never_gets_to_tls_gives_its_place_back() {
    let secret = Secret::generate(&SystemEntropy::new());
    // Long enough that two packets that arrive together are handled within one timeout, even on a busy
    // machine.
    let timeout = Duration::from_secs(2);
    let config = EndpointConfig { half_open_max: 1, handshake_timeout: timeout, ..EndpointConfig::default() };
    let victim = Victim::named("victim", &secret, config);
    let friend = Victim::named("friend", &secret, EndpointConfig::default());
    let (address, carried) = one_packet(victim.address()).await;
    let raw = Raw::new();
    let began = Instant::now();
    let friend_dials = async {
        carried.await.unwrap();
        friend.endpoint.dial(victim.address()).await.unwrap();
    };
    tokio::select! {
        biased;
        outcome = raw.try_dial(address) => panic!("the dial ended although it gets no answer: {outcome:?}"),
        () = let_in(&victim) => panic!("the endpoint was closed"),
        () = friend_dials => {}
        () = tokio::time::sleep(SOON) => panic!("the handshake slot was never released"),
    }
    assert!(began.elapsed() >= timeout);
    assert_eq!(victim.heard(), 0, "a peer without TLS is not reported to the admission hook");
}

/// Unauthenticated peers occupy all handshake slots. The next dialler waits, and is admitted once they time
/// out.
#[tokio::test]
async fn places_of_the_half_open_are_bounded_and_come_back() {
    let secret = Secret::generate(&SystemEntropy::new());
    let places = 5;
    let config = EndpointConfig {
        half_open_max: places,
        half_open_unchecked_max: 2,
        handshake_timeout: Duration::from_secs(1),
        ..EndpointConfig::default()
    };
    let (victim, raw) = (Victim::named("victim", &secret, config), Raw::new());
    let friend = Victim::named("friend", &secret, EndpointConfig::default());
    let mut strangers = Vec::new();
    for _ in 0..places {
        // From the third on, each must first pass address validation.
        strangers.push(victim.while_listening(raw.try_dial(victim.address())).await.unwrap());
    }
    let (dialled, accepted) = tokio::join!(friend.endpoint.dial(victim.address()), victim.endpoint.accept());
    assert!(dialled.is_ok() && accepted.is_some());
    assert!(
        strangers.iter().any(|stranger| stranger.close_reason().is_some()),
        "the friend was admitted although no slot was released"
    );
    let all_cut = async {
        for stranger in &strangers {
            stranger.closed().await;
        }
    };
    victim.while_listening(all_cut).await;
    while victim.heard() < places {
        victim.while_listening(tokio::task::yield_now()).await;
    }
}

/// There are many more diallers than handshake slots, and none is refused.
#[tokio::test]
async fn who_comes_with_many_others_waits_for_its_turn() {
    let secret = Secret::generate(&SystemEntropy::new());
    let config = EndpointConfig { half_open_max: 2, half_open_unchecked_max: 1, ..EndpointConfig::default() };
    let victim = Victim::named("victim", &secret, config);
    let friends: Vec<Victim> = (0..12)
        .map(|number| Victim::named(&format!("friend-{number}"), &secret, EndpointConfig::default()))
        .collect();
    let dials = join_all(friends.iter().map(|friend| friend.endpoint.dial(victim.address())));
    tokio::select! {
        biased;
        links = dials => assert!(links.iter().all(Result::is_ok), "{links:?}"),
        () = let_in(&victim) => panic!("the endpoint was closed"),
    }
}

/// Attackers at one address occupy all handshake slots and queue more connections. A peer from another
/// address is still admitted long before they time out.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn one_address_keeps_no_other_one_out() {
    let config = EndpointConfig {
        half_open_max: 4,
        handshake_timeout: SOON,
        turn_timeout: SOON,
        ..EndpointConfig::default()
    };
    for transport in [TransportKind::Quic, TransportKind::Tls] {
        let secret = Secret::generate(&SystemEntropy::new());
        let victim = Victim::named("victim", &secret, config);
        let friend = Victim::at("127.0.0.2:0", "friend", &secret, EndpointConfig::default());
        let raw = Raw::new();
        let mut held = Vec::new();
        for _ in 0..config.half_open_max {
            held.push(victim.while_listening(raw.try_dial(victim.address())).await.unwrap());
        }
        let crowd = join_all((0..20).map(|_| TcpStream::connect(victim.address())));
        let _crowd = victim.while_listening(crowd).await;
        let began = Instant::now();
        tokio::select! {
            biased;
            link = friend.endpoint.dial_over(victim.address(), transport) => drop(link.unwrap()),
            () = let_in(&victim) => panic!("the endpoint was closed"),
        }
        assert!(began.elapsed() < SOON / 2, "{transport}: {:?}", began.elapsed());
        assert!(
            held.iter().filter(|stranger| stranger.close_reason().is_none()).count() >= 2,
            "the attackers keep half of the slots"
        );
    }
}
