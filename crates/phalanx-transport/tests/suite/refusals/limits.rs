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

use crate::refusals::raw::RawEndpoint;
use crate::refusals::victim::{TIMEOUT, Victim, local};

/// A shortened handshake timeout. The default is 3 s.
const SHORT: Duration = Duration::from_millis(300);

fn short() -> EndpointConfig {
    EndpointConfig { handshake_timeout: SHORT, ..EndpointConfig::default() }
}

#[test]
fn default_limits_match_the_documentation() {
    let config = EndpointConfig::default();
    assert_eq!(config.handshake_timeout, Duration::from_secs(3));
    assert_eq!((config.half_open_max, config.half_open_unchecked_max), (64, 32));
    assert_eq!(MESSAGE_BYTES_MAX, 4096);
}

/// A dialler must time out wherever it stalls: with no stream, an empty stream, half a length prefix, half a
/// hello, or a hello without a proof.
#[tokio::test]
async fn dialler_that_stalls_at_any_step_times_out() {
    for step in 0..5 {
        let (victim, raw) = (Victim::with(short()), RawEndpoint::new());
        let start = Instant::now();
        let mut stream = victim.while_listening(raw.dial(victim.address())).await;
        let hello = stream.honest(End::Dialler, &local("staller"), &victim.secret).poll_transmit().unwrap();
        match step {
            0 => {}
            1 => stream.send.write_all(&[]).await.unwrap(),
            2 => stream.send.write_all(&[9]).await.unwrap(),
            3 => stream.send.write_all(&[hello.len() as u8, 0, hello[0], hello[1]]).await.unwrap(),
            _ => stream.send_message(&hello).await,
        }
        assert_eq!(victim.refuses(&stream).await, HandshakeError::TimedOut, "step {step}");
        let took = start.elapsed();
        assert!(took >= SHORT && took < 10 * SHORT, "step {step}: {took:?}");
    }
}

/// A dial must time out at whichever handshake step the listener stalls: before its hello, before its
/// authentication message, or before it accepts or refuses the dialler.
#[tokio::test]
async fn listener_that_stalls_at_any_step_times_out() {
    for honest_messages in 0..3 {
        let (victim, raw) = (Victim::with(short()), RawEndpoint::new());
        let listen = async {
            let mut stream = raw.accept().await;
            let mut honest = stream.honest(End::Acceptor, &local("staller"), &victim.secret);
            for _ in 0..honest_messages {
                honest.handle_message(&stream.recv_message().await.unwrap());
                let _ = honest.poll_event();
                honest.handle_admission(Ok(()));
                stream.send_message(&honest.poll_transmit().unwrap()).await;
            }
            stream.connection.closed().await
        };
        let start = Instant::now();
        let (error, _) = tokio::join!(victim.dial_fails(raw.address()), listen);
        assert_eq!(error, DialError::TimedOut, "after {honest_messages} messages");
        assert!(start.elapsed() < EndpointConfig::default().dial_timeout);
    }
}

#[tokio::test]
async fn handshake_that_the_listener_times_out_is_not_repeated_over_tcp() {
    const TIMED_OUT: u32 = 0x17;
    let victim = Victim::new();
    let (raw, tcp) = loop {
        let raw = RawEndpoint::new();
        if let Ok(tcp) = std::net::TcpListener::bind(raw.address()) {
            break (raw, tcp);
        }
    };
    let listen = async { raw.accept().await.connection.close(TIMED_OUT.into(), &[]) };
    assert_eq!(tokio::join!(victim.dial_fails(raw.address()), listen).0, DialError::TimedOut);
    tcp.set_nonblocking(true).unwrap();
    assert!(tcp.accept().is_err(), "the dialler also connected over TCP");
}

/// An oversized message is refused from its length prefix, before any of its body is sent. A message of the
/// maximum length is accepted.
#[tokio::test]
async fn oversized_message_is_refused_unread() {
    let malformed = HandshakeError::Malformed { expected: Step::Hello };
    for length in [MESSAGE_BYTES_MAX + 1, u16::MAX.into()] {
        let (victim, raw) = (Victim::new(), RawEndpoint::new());
        let mut stream = victim.while_listening(raw.dial(victim.address())).await;
        stream.send.write_all(&(length as u16).to_le_bytes()).await.unwrap();
        assert_eq!(victim.refuses(&stream).await, malformed, "{length}");
    }
    // A newer version may send a longer hello, up to the limit.
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let mut stream = victim.while_listening(raw.dial(victim.address())).await;
    let mut hello = stream.honest(End::Dialler, &local("later"), &victim.secret).poll_transmit().unwrap();
    hello.resize(MESSAGE_BYTES_MAX, 0);
    let answer = victim.while_listening(async {
        stream.send_message(&hello).await;
        stream.recv_message().await
    });
    assert!(answer.await.is_some(), "the victim answers with its hello");
}

/// Starts a relay that forwards one packet to `to` and nothing back, so a dial through it occupies a
/// handshake slot but never completes TLS. Returns the relay's address and a receiver that fires once the
/// packet is forwarded. The port stays bound, so that nothing else answers on it.
async fn one_packet(to: SocketAddr) -> (SocketAddr, oneshot::Receiver<()>) {
    let loopback = "127.0.0.1:0";
    let (entry, exit) = (UdpSocket::bind(loopback).await.unwrap(), UdpSocket::bind(loopback).await.unwrap());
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
async fn accept_all(victim: &Victim) {
    let mut held = Vec::new();
    while let Some(link) = victim.endpoint.accept().await {
        held.push(link);
    }
}

/// A dialler that never completes TLS holds its handshake slot only until the usual timeout.
#[tokio::test]
async fn dialler_that_never_completes_tls_releases_its_slot() {
    let secret = Secret::generate(&SystemEntropy::new());
    // Long enough that two packets that arrive together are handled within one timeout, even on a busy
    // machine.
    let timeout = Duration::from_secs(2);
    let config = EndpointConfig { half_open_max: 1, handshake_timeout: timeout, ..EndpointConfig::default() };
    let victim = Victim::named("victim", &secret, config);
    let friend = Victim::named("friend", &secret, EndpointConfig::default());
    let (address, carried) = one_packet(victim.address()).await;
    let raw = RawEndpoint::new();
    let start = Instant::now();
    let friend_dials = async {
        carried.await.unwrap();
        friend.endpoint.dial(victim.address()).await.unwrap();
    };
    tokio::select! {
        biased;
        outcome = raw.try_dial(address) => panic!("the dial ended although it gets no answer: {outcome:?}"),
        () = accept_all(&victim) => panic!("the endpoint was closed"),
        () = friend_dials => {}
        () = tokio::time::sleep(TIMEOUT) => panic!("the handshake slot was never released"),
    }
    assert!(start.elapsed() >= timeout);
    assert_eq!(victim.error_count(), 0, "a peer without TLS is not reported to the admission hook");
}

/// Unauthenticated peers occupy all handshake slots. The next dialler waits, and is admitted once they time
/// out.
#[tokio::test]
async fn handshake_slots_are_bounded_and_released() {
    let secret = Secret::generate(&SystemEntropy::new());
    let slots = 5;
    let config = EndpointConfig {
        half_open_max: slots,
        half_open_unchecked_max: 2,
        handshake_timeout: Duration::from_secs(1),
        ..EndpointConfig::default()
    };
    let (victim, raw) = (Victim::named("victim", &secret, config), RawEndpoint::new());
    let friend = Victim::named("friend", &secret, EndpointConfig::default());
    let mut stallers = Vec::new();
    for _ in 0..slots {
        // The third and later diallers must first pass address validation.
        stallers.push(victim.while_listening(raw.try_dial(victim.address())).await.unwrap());
    }
    let (dialled, accepted) = tokio::join!(friend.endpoint.dial(victim.address()), victim.endpoint.accept());
    assert!(dialled.is_ok() && accepted.is_some());
    assert!(
        stallers.iter().any(|staller| staller.close_reason().is_some()),
        "the friend was admitted although no slot was released"
    );
    let all_closed = async {
        for staller in &stallers {
            staller.closed().await;
        }
    };
    victim.while_listening(all_closed).await;
    victim.wait_for_errors(slots).await;
}

/// There are many more diallers than handshake slots, and none is refused.
#[tokio::test]
async fn excess_diallers_wait_for_a_slot() {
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
        () = accept_all(&victim) => panic!("the endpoint was closed"),
    }
}

/// Attackers at one address occupy all handshake slots and queue more connections. A peer from another
/// address is still admitted long before they time out.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn one_address_cannot_lock_out_another() {
    let config = EndpointConfig {
        half_open_max: 4,
        handshake_timeout: TIMEOUT,
        turn_timeout: TIMEOUT,
        ..EndpointConfig::default()
    };
    for transport in [TransportKind::Quic, TransportKind::Tls] {
        let secret = Secret::generate(&SystemEntropy::new());
        let victim = Victim::named("victim", &secret, config);
        let friend = Victim::at("127.0.0.2:0", "friend", &secret, EndpointConfig::default());
        let raw = RawEndpoint::new();
        let mut held = Vec::new();
        for _ in 0..config.half_open_max {
            held.push(victim.while_listening(raw.try_dial(victim.address())).await.unwrap());
        }
        let crowd = join_all((0..20).map(|_| TcpStream::connect(victim.address())));
        let _crowd = victim.while_listening(crowd).await;
        let start = Instant::now();
        tokio::select! {
            biased;
            link = friend.endpoint.dial_over(victim.address(), transport) => drop(link.unwrap()),
            () = accept_all(&victim) => panic!("the endpoint was closed"),
        }
        assert!(start.elapsed() < TIMEOUT / 2, "{transport}: {:?}", start.elapsed());
        assert!(
            held.iter().filter(|staller| staller.close_reason().is_none()).count() >= 2,
            "the attackers keep half of the slots"
        );
    }
}
