//! Tests that connect two handshake state machines directly, including the ways in which a peer can
//! misbehave.

mod certificates;
mod secrets;

use phalanx_base::{Generation, NodeId};
use proptest::prelude::*;

use super::*;
use crate::{Secret, SystemEntropy};

const EXPORTER: [u8; EXPORTER_BYTES] = [3; EXPORTER_BYTES];

fn node(cluster: &str, name: &str, role: Role) -> LocalNode {
    let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
    LocalNode { cluster: cluster.into(), boot, role }
}

fn secret() -> Secret {
    Secret::generate(&SystemEntropy::new())
}

struct Ends {
    dialler: Handshake,
    acceptor: Handshake,
}

impl Ends {
    fn new(secret: &Secret) -> Self {
        Self::between(&node("media", "d", Role::Control), secret, &node("media", "a", Role::Control), secret)
    }

    fn between(
        dialler: &LocalNode,
        dialler_credential: impl Into<Credential>,
        acceptor: &LocalNode,
        acceptor_credential: impl Into<Credential>,
    ) -> Self {
        Self {
            dialler: Handshake::new(
                End::Dialler,
                dialler,
                dialler_credential.into(),
                EXPORTER,
                [1; NONCE_BYTES],
            ),
            acceptor: Handshake::new(
                End::Acceptor,
                acceptor,
                acceptor_credential.into(),
                EXPORTER,
                [2; NONCE_BYTES],
            ),
        }
    }

    /// Delivers messages in both directions until none is left. Returns the events of the dialler and of the
    /// acceptor.
    fn run(mut self, admission: Result<(), Refusal>) -> (Vec<HandshakeEvent>, Vec<HandshakeEvent>) {
        let mut at_dialler = Vec::new();
        let mut at_acceptor = Vec::new();
        loop {
            let mut moved = false;
            while let Some(message) = self.dialler.poll_transmit() {
                self.acceptor.handle_message(&message);
                moved = true;
            }
            while let Some(event) = self.acceptor.poll_event() {
                if matches!(event, HandshakeEvent::AskAdmission(_)) {
                    self.acceptor.handle_admission(admission);
                }
                at_acceptor.push(event);
            }
            while let Some(message) = self.acceptor.poll_transmit() {
                self.dialler.handle_message(&message);
                moved = true;
            }
            at_dialler.extend(std::iter::from_fn(|| self.dialler.poll_event()));
            if !moved {
                return (at_dialler, at_acceptor);
            }
        }
    }
}

fn identity(local: &LocalNode) -> Proven {
    Proven { boot: local.boot.clone(), role: local.role, wire: WireRange::SUPPORTED.max }
}

fn failed(events: &[HandshakeEvent]) -> &HandshakeError {
    match events.last() {
        Some(HandshakeEvent::Failed(error)) => error,
        other => panic!("expected a failure, found {other:?}"),
    }
}

#[test]
fn both_ends_authenticate() {
    let secret = secret();
    for (d, a) in [
        (Role::Control, Role::Control),
        (Role::Control, Role::Worker),
        (Role::Worker, Role::Control),
        (Role::Operator, Role::Control),
    ] {
        let dialler = node("media", "d", d);
        let acceptor = node("media", "a", a);
        let credential = |role| match role {
            Role::Control | Role::Operator => Credential::from(&secret),
            Role::Worker => Credential::from(secret.worker_credential()),
        };
        let ends = Ends::between(&dialler, credential(d), &acceptor, credential(a));
        let (at_dialler, at_acceptor) = ends.run(Ok(()));
        assert_eq!(at_dialler, [HandshakeEvent::Done(identity(&acceptor))]);
        let peer = identity(&dialler);
        assert_eq!(at_acceptor, [HandshakeEvent::AskAdmission(peer.clone()), HandshakeEvent::Done(peer)]);
    }
}

#[test]
fn a_refusal_reaches_the_dialler_after_both_proofs() {
    let stale = Refusal::Stale { known: Generation::from_u64(9) };
    let (at_dialler, at_acceptor) = Ends::new(&secret()).run(Err(stale));
    assert_eq!(failed(&at_dialler), &HandshakeError::Refused(stale));
    assert_eq!(failed(&at_acceptor), &HandshakeError::Refused(stale));
}

#[test]
fn stale_refusal_from_a_worker_is_rejected() {
    let secret = secret();
    let control = node("media", "d", Role::Control);
    let worker = node("media", "a", Role::Worker);
    let ends = Ends::between(&control, &secret, &worker, secret.worker_credential());
    let (at_dialler, _) = ends.run(Err(Refusal::Stale { known: Generation::from_u64(u64::MAX) }));
    assert_eq!(failed(&at_dialler), &HandshakeError::Malformed { expected: Step::Verdict });
}

#[test]
fn acceptor_detects_wrong_secret_without_signing() {
    let dialler = node("media", "d", Role::Control);
    let acceptor = node("media", "a", Role::Control);
    let mut ends = Ends::between(&dialler, secret(), &acceptor, secret());
    ends.acceptor.handle_message(&ends.dialler.poll_transmit().unwrap());
    ends.dialler.handle_message(&ends.acceptor.poll_transmit().unwrap());
    ends.acceptor.handle_message(&ends.dialler.poll_transmit().unwrap());
    assert_eq!(ends.acceptor.poll_event(), Some(HandshakeEvent::Failed(HandshakeError::WrongSecret)));
    assert_eq!(ends.acceptor.poll_transmit(), None);
}

#[test]
fn worker_claiming_a_higher_role_is_detected() {
    for role in [Role::Control, Role::Operator] {
        assert_role_claim_fails(role);
    }
}

fn assert_role_claim_fails(role: Role) {
    let secret = secret();
    let claims = node("media", "d", role);
    let impostor = Credential::impostor(&secret.worker_credential());
    let valid = node("media", "a", Role::Control);
    let error = HandshakeError::RoleNotProven { claimed: role };
    let (_, at_acceptor) = Ends::between(&claims, impostor.clone(), &valid, &secret).run(Ok(()));
    assert_eq!(failed(&at_acceptor), &error);
    if role == Role::Control {
        // A worker that dials the impostor also detects it, because workers have the control nodes' public
        // key.
        let worker = node("media", "w", Role::Worker);
        let ends = Ends::between(&worker, secret.worker_credential(), &claims, impostor);
        assert_eq!(failed(&ends.run(Ok(())).0), &error);
    }
    // A node whose credential does not permit the role fails without signing.
    let ends = Ends::between(&claims, secret.worker_credential(), &valid, &secret);
    assert_eq!(failed(&ends.run(Ok(())).0), &error);
}

#[test]
fn incompatible_hellos_fail_before_any_proof() {
    let secret = secret();
    let control = |name| node("media", name, Role::Control);
    let worker = |name| node("media", name, Role::Worker);
    let wrong_cluster = HandshakeError::WrongCluster { ours: "media".into(), theirs: "video".into() };
    for (dialler, error) in
        [(node("video", "d", Role::Control), wrong_cluster), (control("a"), HandshakeError::Myself)]
    {
        let (at_dialler, at_acceptor) = Ends::between(&dialler, &secret, &control("a"), &secret).run(Ok(()));
        assert_eq!(failed(&at_acceptor), &error);
        assert_eq!(at_dialler, [], "the acceptor sent no message");
    }
    for dialler in [worker("d"), node("media", "d", Role::Operator)] {
        let (_, at_acceptor) = Ends::between(&dialler, &secret, &worker("a"), &secret).run(Ok(()));
        assert_eq!(failed(&at_acceptor), &HandshakeError::NoControl);
    }
}

#[test]
fn version_mismatch_reports_both_ranges() {
    let mut ends = Ends::new(&secret());
    let later = WireRange { min: WireRange::SUPPORTED.max + 1, max: WireRange::SUPPORTED.max + 3 };
    let hello = Hello { wire: later, ..ends.dialler.local().clone() };
    ends.acceptor.handle_message(&hello.encode());
    let error = HandshakeError::Version { ours: WireRange::SUPPORTED, theirs: later };
    assert_eq!(ends.acceptor.poll_event(), Some(HandshakeEvent::Failed(error)));
}

/// A node's own signature is sent back to it, and must be rejected.
#[test]
fn reflected_proof_is_rejected() {
    let secret = secret();
    let mut ends = Ends::new(&secret);
    ends.acceptor.handle_message(&ends.dialler.poll_transmit().unwrap());
    ends.dialler.handle_message(&ends.acceptor.poll_transmit().unwrap());
    let own = ends.dialler.poll_transmit().unwrap();
    ends.dialler.handle_message(&own);
    assert_eq!(ends.dialler.poll_event(), Some(HandshakeEvent::Failed(HandshakeError::WrongSecret)));
}

/// A node's own hello is sent back to it. The peer appears to have the same name and generation, so the node
/// must report that it dialled itself.
#[test]
fn reflected_hello_is_reported_as_self() {
    let mut ends = Ends::new(&secret());
    let own = ends.dialler.poll_transmit().unwrap();
    ends.dialler.handle_message(&own);
    assert_eq!(ends.dialler.poll_event(), Some(HandshakeEvent::Failed(HandshakeError::Myself)));
}

/// A man in the middle relays every message. The handshake must fail, because the two TLS sessions have
/// different exporters.
#[test]
fn relayed_handshake_is_rejected() {
    let secret = secret();
    let mut ends = Ends::new(&secret);
    ends.acceptor.exporter = [4; EXPORTER_BYTES];
    let (_, at_acceptor) = ends.run(Ok(()));
    assert_eq!(failed(&at_acceptor), &HandshakeError::WrongSecret);
}

/// An attacker modifies a hello within one session, for example to lower the version. The handshake must
/// fail.
#[test]
fn modified_hello_is_rejected() {
    let secret = secret();
    let mut ends = Ends::new(&secret);
    let mut hello = ends.dialler.poll_transmit().unwrap();
    hello.push(0);
    ends.acceptor.handle_message(&hello);
    ends.dialler.handle_message(&ends.acceptor.poll_transmit().unwrap());
    ends.acceptor.handle_message(&ends.dialler.poll_transmit().unwrap());
    assert_eq!(ends.acceptor.poll_event(), Some(HandshakeEvent::Failed(HandshakeError::WrongSecret)));
}

/// The messages that each end receives in a valid handshake. They are reproducible because Ed25519 signatures
/// are deterministic.
struct Recording {
    to_dialler: Vec<Vec<u8>>,
    to_acceptor: Vec<Vec<u8>>,
}

impl Recording {
    fn record(secret: &Secret, exporter: [u8; EXPORTER_BYTES]) -> Self {
        let mut ends = Ends::new(secret);
        (ends.dialler.exporter, ends.acceptor.exporter) = (exporter, exporter);
        let mut valid = Self { to_dialler: Vec::new(), to_acceptor: Vec::new() };
        while valid.to_dialler.len() < 3 {
            while let Some(message) = ends.dialler.poll_transmit() {
                ends.acceptor.handle_message(&message);
                valid.to_acceptor.push(message);
            }
            ends.acceptor.handle_admission(Ok(()));
            while let Some(message) = ends.acceptor.poll_transmit() {
                ends.dialler.handle_message(&message);
                valid.to_dialler.push(message);
            }
        }
        valid
    }

    fn to(&self, end: End) -> &[Vec<u8>] {
        if end == End::Dialler { &self.to_dialler } else { &self.to_acceptor }
    }
}

/// Feeds `messages` to a new handshake and returns its last event. The peer is admitted whenever the
/// handshake asks.
fn feed(secret: &Secret, end: End, messages: &[Vec<u8>]) -> Option<HandshakeEvent> {
    let ends = Ends::new(secret);
    let mut handshake = if end == End::Dialler { ends.dialler } else { ends.acceptor };
    let mut last = None;
    for message in messages {
        handshake.handle_message(message);
        last = handshake.poll_event().or(last);
        if matches!(last, Some(HandshakeEvent::AskAdmission(_))) {
            handshake.handle_admission(Ok(()));
            last = handshake.poll_event().or(last);
        }
    }
    last
}

/// After any valid prefix, every other message fails the handshake, whether it is out of order, repeated or
/// meant for the other end.
#[test]
fn every_wrong_order_fails() {
    let secret = secret();
    let valid = Recording::record(&secret, EXPORTER);
    let all = [valid.to_dialler.clone(), valid.to_acceptor.clone()].concat();
    let mut tried = 0;
    for end in [End::Dialler, End::Acceptor] {
        let script = valid.to(end);
        assert!(matches!(feed(&secret, end, script), Some(HandshakeEvent::Done(_))));
        for begun in 0..script.len() {
            for wrong in all.iter().filter(|message| **message != script[begun]) {
                let messages = [&script[..begun], std::slice::from_ref(wrong)].concat();
                let last = feed(&secret, end, &messages);
                assert!(matches!(last, Some(HandshakeEvent::Failed(_))), "{end:?} {begun}: {last:?}");
                tried += 1;
            }
        }
    }
    assert_eq!(tried, 5 * 4);
}

#[test]
fn message_during_pending_admission_fails() {
    let secret = secret();
    let valid = Recording::record(&secret, EXPORTER);
    for wrong in valid.to_dialler.iter().chain(&valid.to_acceptor) {
        let mut acceptor = Ends::new(&secret).acceptor;
        valid.to_acceptor.iter().for_each(|message| acceptor.handle_message(message));
        assert!(matches!(acceptor.poll_event(), Some(HandshakeEvent::AskAdmission(_))));
        acceptor.handle_message(wrong);
        assert!(matches!(acceptor.poll_event(), Some(HandshakeEvent::Failed(_))));
        acceptor.handle_admission(Ok(()));
        assert_eq!(acceptor.poll_event(), None, "admission is ignored after a failure");
    }
}

#[test]
fn messages_after_completion_are_ignored() {
    let secret = secret();
    let valid = Recording::record(&secret, EXPORTER);
    for end in [End::Dialler, End::Acceptor] {
        let twice = [valid.to(end), valid.to(end)].concat();
        assert!(matches!(feed(&secret, end, &twice), Some(HandshakeEvent::Done(_))));
    }
}

/// Generates the messages that a peer could send without knowing the secret: messages replayed from this or
/// another session, modified copies of them, and random bytes.
fn message(pool: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let changed = (proptest::sample::select(pool.clone()), any::<prop::sample::Index>(), 1_u8..).prop_map(
        |(mut message, at, by)| {
            let at = at.index(message.len());
            message[at] ^= by;
            message
        },
    );
    prop_oneof![
        6 => proptest::sample::select(pool),
        2 => changed,
        1 => proptest::collection::vec(any::<u8>(), 0..80),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Feeds arbitrary sequences of messages to a handshake. The peer must be authenticated if and only if
    /// the sequence starts with the valid messages in the right order.
    #[test]
    fn no_other_sequence_authenticates(dialler: bool, picks in {
        let secret: Secret = PINNED.parse().unwrap();
        let (ours, other) = (Recording::record(&secret, EXPORTER), Recording::record(&secret, [9; EXPORTER_BYTES]));
        let pool = [ours.to_dialler, ours.to_acceptor, other.to_dialler, other.to_acceptor].concat();
        proptest::collection::vec(message(pool), 0..5)
    }) {
        let secret: Secret = PINNED.parse().unwrap();
        let end = if dialler { End::Dialler } else { End::Acceptor };
        let script = Recording::record(&secret, EXPORTER).to(end).to_vec();
        let valid = picks.starts_with(&script);
        let last = feed(&secret, end, &picks);
        prop_assert_eq!(matches!(last, Some(HandshakeEvent::Done(_))), valid);
    }
}

/// An arbitrary secret, fixed so that a failing case can be replayed.
const PINNED: &str = "phalanx-secret-a4dqobyha4dqobyha4dqobyha6k5wroa";
