//! Tests that a dialling node detects malicious listeners in time.

use phalanx_transport::{DialError, End, Handshake, HandshakeError, Step};

use crate::refusals::raw::{ADMITTED, HELLO, HandshakeStream, PROOF, RawEndpoint, WRONG_SECRET};
use crate::refusals::victim::{Victim, local};

/// The state of a malicious listener in a test, at the point where it stops following the handshake protocol.
struct Attacker {
    stream: HandshakeStream,
    honest: Handshake,
    /// The hello received from the victim.
    hello: Vec<u8>,
    proof: Vec<u8>,
}

/// Acts as a valid listener for the first `honest_messages` handshake messages. Then sends the bytes that
/// `message` returns, and keeps the connection open. Returns the error that the dialling node under test
/// gets.
async fn attack(honest_messages: usize, message: impl Fn(&mut Attacker) -> Vec<u8>) -> DialError {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let listen = async {
        let mut stream = raw.accept().await;
        let mut honest = stream.honest(End::Acceptor, &local("attacker"), &victim.secret);
        let hello = stream.recv_message().await.unwrap();
        honest.handle_message(&hello);
        let mut proof = Vec::new();
        if honest_messages > 0 {
            stream.send_message(&honest.poll_transmit().unwrap()).await;
            proof = stream.recv_message().await.unwrap();
            honest.handle_message(&proof);
        }
        let _ = honest.poll_event();
        honest.handle_admission(Ok(()));
        if honest_messages > 1 {
            stream.send_message(&honest.poll_transmit().unwrap()).await;
        }
        let mut attacker = Attacker { stream, honest, hello, proof };
        let wrong = message(&mut attacker);
        attacker.stream.send_message(&wrong).await;
        attacker.stream.connection.closed().await;
    };
    let (error, ()) = tokio::join!(victim.dial_fails(raw.address()), listen);
    error
}

fn protocol(error: HandshakeError) -> DialError {
    DialError::Protocol(error)
}

fn out_of_order(expected: Step, found: Step) -> DialError {
    protocol(HandshakeError::OutOfOrder { expected, found })
}

#[tokio::test]
async fn every_invalid_first_message_is_refused() {
    let noise = [vec![PROOF], vec![7; 64]].concat();
    assert_eq!(attack(0, |_| noise.clone()).await, out_of_order(Step::Hello, Step::Proof));
    assert_eq!(attack(0, |_| ADMITTED.to_vec()).await, out_of_order(Step::Hello, Step::Verdict));
    // The victim's own hello.
    assert_eq!(attack(0, |attacker| attacker.hello.clone()).await, DialError::Myself);
    for garbage in [vec![], vec![HELLO], vec![0xff; 200]] {
        let error = attack(0, |_| garbage.clone()).await;
        assert_eq!(error, protocol(HandshakeError::Malformed { expected: Step::Hello }), "{garbage:?}");
    }
}

#[tokio::test]
async fn every_invalid_second_message_is_refused() {
    // A verdict before the proof must not be trusted, whatever it contains.
    for verdict in [ADMITTED, &[3, 1, 0, 9]] {
        let error = attack(1, |_| verdict.to_vec()).await;
        assert_eq!(error, out_of_order(Step::Proof, Step::Verdict));
    }
    assert_eq!(attack(1, |attacker| attacker.hello.clone()).await, out_of_order(Step::Proof, Step::Hello));
    // The cases: the victim's own proof, garbage, and the valid proof with one bit flipped.
    assert_eq!(attack(1, |attacker| attacker.proof.clone()).await, DialError::WrongSecret);
    assert_eq!(attack(1, |_| [vec![PROOF], vec![7; 64]].concat()).await, DialError::WrongSecret);
    let changed = |attacker: &mut Attacker| {
        let mut proof = attacker.honest.poll_transmit().unwrap();
        proof[64] ^= 0x80;
        proof
    };
    assert_eq!(attack(1, changed).await, DialError::WrongSecret);
}

#[tokio::test]
async fn every_invalid_third_message_is_refused() {
    let expected = Step::Verdict;
    assert_eq!(attack(2, |attacker| attacker.proof.clone()).await, out_of_order(expected, Step::Proof));
    assert_eq!(attack(2, |attacker| attacker.hello.clone()).await, out_of_order(expected, Step::Hello));
    for garbage in [vec![3], vec![3, 9], [ADMITTED, &[0]].concat()] {
        let error = attack(2, |_| garbage.clone()).await;
        assert_eq!(error, protocol(HandshakeError::Malformed { expected }), "{garbage:?}");
    }
}

/// A listener that refuses a dialler ends the handshake stream and closes the connection in separate packets,
/// which can arrive in either order. The dialler must report the close reason even if the stream ends first.
#[tokio::test]
async fn close_reason_is_reported_even_if_the_stream_ends_first() {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let listen = async {
        let mut stream = raw.accept().await;
        let mut honest = stream.honest(End::Acceptor, &local("attacker"), &victim.secret);
        honest.handle_message(&stream.recv_message().await.unwrap());
        stream.send_message(&honest.poll_transmit().unwrap()).await;
        stream.recv_message().await.unwrap();
        stream.finish_then_close(WRONG_SECRET).await;
    };
    let (error, ()) = tokio::join!(victim.dial_fails(raw.address()), listen);
    assert_eq!(error, DialError::WrongSecret);
}

#[tokio::test]
async fn other_alpn_protocol_is_refused() {
    let (victim, raw) = (Victim::new(), RawEndpoint::with_alpn(b"h3"));
    let (error, accepted) = tokio::join!(victim.dial_fails(raw.address()), raw.try_accept());
    assert!(matches!(error, DialError::Lost(_)) && accepted.is_err(), "{error}");
}
