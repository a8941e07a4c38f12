//! Tests that a listening node refuses malicious diallers, whatever they send and in whatever order.

use phalanx_transport::{End, Handshake, HandshakeError, Step, WireRange};

use crate::refusals::raw::{ADMITTED, HELLO, HandshakeStream, PROOF, RawEndpoint, VERDICT, WRONG_SECRET};
use crate::refusals::victim::{Victim, local};

/// How far an attacker follows the handshake before it deviates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Nothing,
    /// Both ends have exchanged their hello messages.
    Hello,
}

/// Runs a valid handshake with the correct secret, and stops at the stage `progress`. Returns the handshake,
/// the hello message of the node under test, and the valid authentication message to send next.
async fn begin(
    stream: &mut HandshakeStream,
    victim: &Victim,
    progress: Progress,
) -> (Handshake, Vec<u8>, Vec<u8>) {
    let mut honest = stream.honest(End::Dialler, &local("attacker"), &victim.secret);
    if progress == Progress::Nothing {
        return (honest, Vec::new(), Vec::new());
    }
    let hello = honest.poll_transmit().unwrap();
    let theirs = victim
        .while_listening(async {
            stream.send_message(&hello).await;
            stream.recv_message().await.unwrap()
        })
        .await;
    honest.handle_message(&theirs);
    let proof = honest.poll_transmit().unwrap();
    (honest, theirs, proof)
}

async fn attack(progress: Progress, message: impl Fn(&Handshake, &[u8], &[u8]) -> Vec<u8>) -> HandshakeError {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let mut stream = victim.while_listening(raw.dial(victim.address())).await;
    let (honest, hello, proof) = begin(&mut stream, &victim, progress).await;
    stream.send_message(&message(&honest, &hello, &proof)).await;
    victim.refuses(&stream).await
}

fn out_of_order(expected: Step, found: Step) -> HandshakeError {
    HandshakeError::OutOfOrder { expected, found }
}

#[tokio::test]
async fn every_invalid_first_message_is_refused() {
    let expected = Step::Hello;
    let zeros = |tag: u8| [vec![tag], vec![0; 64]].concat();
    assert_eq!(attack(Progress::Nothing, |_, _, _| zeros(PROOF)).await, out_of_order(expected, Step::Proof));
    assert_eq!(
        attack(Progress::Nothing, |_, _, _| ADMITTED.to_vec()).await,
        out_of_order(expected, Step::Verdict)
    );
    for garbage in [vec![], vec![HELLO], vec![0], vec![0xff; 300], [vec![HELLO], vec![0xff; 80]].concat()] {
        let error = attack(Progress::Nothing, |_, _, _| garbage.clone()).await;
        assert_eq!(error, HandshakeError::Malformed { expected }, "{garbage:?}");
    }
}

#[tokio::test]
async fn every_invalid_second_message_is_refused() {
    let expected = Step::Proof;
    let own_hello = |victim_hello: &[u8]| victim_hello.to_vec();
    // Send the victim's own hello back, which stands for any second hello.
    assert_eq!(
        attack(Progress::Hello, |_, theirs, _| own_hello(theirs)).await,
        out_of_order(expected, Step::Hello)
    );
    assert_eq!(
        attack(Progress::Hello, |_, _, _| ADMITTED.to_vec()).await,
        out_of_order(expected, Step::Verdict)
    );
    for garbage in [vec![], vec![PROOF], [vec![PROOF], vec![0; 63]].concat(), vec![0xee; 65]] {
        let error = attack(Progress::Hello, |_, _, _| garbage.clone()).await;
        assert_eq!(error, HandshakeError::Malformed { expected }, "{garbage:?}");
    }
}

#[tokio::test]
async fn invalid_proofs_are_refused() {
    let noise = [vec![PROOF], vec![7; 64]].concat();
    assert_eq!(attack(Progress::Hello, |_, _, _| noise.clone()).await, HandshakeError::WrongSecret);
    // The valid proof with one bit flipped.
    let changed = |_: &Handshake, _: &[u8], proof: &[u8]| {
        let mut proof = proof.to_vec();
        proof[40] ^= 1;
        proof
    };
    assert_eq!(attack(Progress::Hello, changed).await, HandshakeError::WrongSecret);
}

/// A listening node must report the dialler's close reason even if the handshake stream ends first.
/// [`listeners`](crate::refusals::listeners) has the same test for a dialling node.
#[tokio::test]
async fn close_reason_is_reported_even_if_the_stream_ends_first() {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let mut stream = victim.while_listening(raw.dial(victim.address())).await;
    begin(&mut stream, &victim, Progress::Hello).await;
    victim.while_listening(stream.finish_then_close(WRONG_SECRET)).await;
    victim.wait_for_errors(1).await;
    assert_eq!(victim.errors(), [HandshakeError::WrongSecret]);
}

/// A dialler replays the authentication message from its earlier connection to the node under test. The node
/// must refuse it, even though the hello message is the same.
#[tokio::test]
async fn replayed_proof_is_refused() {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let mut first = victim.while_listening(raw.dial(victim.address())).await;
    let (_, _, recorded) = begin(&mut first, &victim, Progress::Hello).await;
    let mut second = victim.while_listening(raw.dial(victim.address())).await;
    begin(&mut second, &victim, Progress::Hello).await;
    second.send_message(&recorded).await;
    assert_eq!(victim.refuses(&second).await, HandshakeError::WrongSecret);
}

#[tokio::test]
async fn unsupported_wire_version_is_refused() {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let mut stream = victim.while_listening(raw.dial(victim.address())).await;
    let mut hello = stream.honest(End::Dialler, &local("attacker"), &victim.secret).poll_transmit().unwrap();
    // A hello starts with the version range.
    let unknown = hello[2] + 1;
    (hello[1], hello[2]) = (unknown, unknown);
    stream.send_message(&hello).await;
    let theirs = WireRange { min: unknown.into(), max: unknown.into() };
    let error = HandshakeError::Version { ours: WireRange::SUPPORTED, theirs };
    assert_eq!(victim.refuses(&stream).await, error);
}

/// A dialler that claims the victim's name and generation, as if the victim had dialled itself, must be
/// refused.
#[tokio::test]
async fn dialler_claiming_the_victims_identity_is_refused() {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let mut stream = victim.while_listening(raw.dial(victim.address())).await;
    let hello = stream.honest(End::Dialler, &local("victim"), &victim.secret).poll_transmit().unwrap();
    stream.send_message(&hello).await;
    assert_eq!(victim.refuses(&stream).await, HandshakeError::Myself);
}

/// A peer that speaks TLS with another ALPN protocol does not even get a stream.
#[tokio::test]
async fn other_alpn_protocol_is_refused() {
    let (victim, raw) = (Victim::new(), RawEndpoint::with_alpn(b"h3"));
    let outcome = victim.while_listening(raw.try_dial(victim.address())).await;
    assert!(outcome.is_err());
    assert_eq!(victim.error_count(), 0, "a scanner is not reported to the admission hook");
}

/// Data that arrives on the handshake stream after the peer has been admitted is never read, and the link
/// stays usable.
#[tokio::test]
async fn messages_after_the_verdict_are_ignored() {
    let (victim, raw) = (Victim::new(), RawEndpoint::new());
    let attack = async {
        let mut stream = raw.dial(victim.address()).await;
        let honest = stream.honest(End::Dialler, &local("peer"), &victim.secret);
        stream.authenticate(honest).await;
        for late in [&[VERDICT, 1, 1][..], ADMITTED, &[HELLO]] {
            stream.send_message(late).await;
        }
        stream
    };
    let (stream, link) = tokio::join!(attack, victim.endpoint.accept());
    let link = link.unwrap();
    assert_eq!(link.peer().boot, local("peer").boot);
    let _stream = link.open(phalanx_base::Lane::Control).await.unwrap();
    assert!(!link.is_closed() && stream.connection.close_reason().is_none());
}
