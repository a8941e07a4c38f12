//! Fuzzes the handshake. An unauthenticated peer must never be admitted, and a hello must be answered
//! whatever bytes follow its known fields.

#![cfg_attr(libfuzzer, no_main)]

use std::sync::LazyLock;

use fuzz::fuzz_target;
use phalanx_base::{Boot, Generation, NodeId, Role};
use phalanx_transport::{
    Credential, EXPORTER_BYTES, End, Handshake, HandshakeEvent, LocalNode, Login, MESSAGE_BYTES_MAX,
    NONCE_BYTES, Passport, PassportKey, PassportKind, Right, Rights, Secret, SystemEntropy,
};

const SECRET: &str = "phalanx-secret-a4dqobyha4dqobyha4dqobyha6k5wroa";

fuzz_target!(|input: (&[u8], &[u8])| {
    let (first, second) = input;
    for end in [End::Dialler, End::Acceptor] {
        let mut handshake = handshake(end, "a");
        handshake.handle_message(first);
        handshake.handle_message(second);
        refuses(&mut handshake);
    }

    let mut hello = handshake(End::Dialler, "b").poll_transmit().unwrap_or_default();
    hello.extend(first);
    let mut acceptor = handshake(End::Acceptor, "a");
    acceptor.handle_message(&hello);
    assert_eq!(acceptor.poll_transmit().is_some(), hello.len() <= MESSAGE_BYTES_MAX);
    if let Some(seen_at) = acceptor.introduction().seen_at {
        assert_eq!(seen_at.ip(), seen_at.ip().to_canonical());
    }
    acceptor.handle_message(second);
    refuses(&mut acceptor);

    // A peer that presents another peer's certificate lacks the private key, and cannot authenticate.
    let mut hello = OPERATOR.clone();
    hello.extend(first);
    let mut acceptor = handshake(End::Acceptor, "a");
    acceptor.handle_message(&hello);
    acceptor.handle_message(second);
    refuses(&mut acceptor);
    assert!(acceptor.passport().is_none());
});

/// The hello of an operator that has a valid certificate.
static OPERATOR: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let (Ok(name), Ok(secret)) = (NodeId::new("night"), SECRET.parse::<Secret>()) else {
        panic!("the node name and secret are valid");
    };
    let (control, key) = (Credential::from(&secret), PassportKey::generate(&SystemEntropy::new()));
    let certificate =
        Passport::of_operator(PassportKind::Passport, name.clone(), key.public(), Rights::new(Right::Run));
    let Ok(signed) = control.issue("media", &certificate) else {
        panic!("a control node can sign the certificate")
    };
    let Ok(login) = Login::new("media", *control.control_public(), signed, key, Vec::new()) else {
        panic!("the certificate has a valid signature");
    };
    let boot = Boot { node: name, generation: Generation::from_u64(1) };
    let local = LocalNode { cluster: "media".into(), boot, role: Role::Operator };
    let (exporter, nonce) = ([3; EXPORTER_BYTES], [1; NONCE_BYTES]);
    Handshake::new(End::Dialler, &local, (&login).into(), exporter, nonce).poll_transmit().unwrap_or_default()
});

fn handshake(end: End, name: &str) -> Handshake {
    let (Ok(node), Ok(secret)) = (NodeId::new(name), SECRET.parse::<Secret>()) else {
        panic!("the node name and secret are valid");
    };
    let boot = Boot { node, generation: Generation::from_u64(1) };
    let local = LocalNode { cluster: "media".into(), boot, role: Role::Control };
    Handshake::new(end, &local, (&secret).into(), [3; EXPORTER_BYTES], [1; NONCE_BYTES])
}

fn refuses(handshake: &mut Handshake) {
    while let Some(event) = handshake.poll_event() {
        assert!(
            matches!(event, HandshakeEvent::Failed(_)),
            "an unauthenticated peer was admitted: {event:?}"
        );
    }
}
