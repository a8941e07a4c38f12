//! Tests of handshakes by peers that hold a certificate instead of the secret.

use super::*;
use crate::{CertificateKey, CertificateKind, Login, OperatorRole, Permissions};

/// Returns an operator that calls itself `claimed_name`, its credential with a certificate issued to `name`,
/// and the cluster's secret.
fn operator(name: &str, claimed_name: &str) -> (LocalNode, Credential, Secret) {
    let secret = secret();
    let control = Credential::from(&secret);
    let key = CertificateKey::generate(&SystemEntropy::new());
    let permissions = Permissions::new(OperatorRole::Read);
    let name = NodeId::new(name).unwrap();
    let certificate = Certificate::of_operator(CertificateKind::Passport, name, key.public(), permissions);
    let signed = control.issue("media", &certificate).unwrap();
    let login = Login::new("media", *control.control_public(), signed, key, Vec::new()).unwrap();
    (node("media", claimed_name, Role::Operator), Credential::from(&login), secret)
}

#[test]
fn certificate_authenticates_its_holder() {
    let (local, credential, secret) = operator("night", "night");
    assert!(credential.may_be(Role::Operator) && !credential.may_be(Role::Worker));
    let mut ends = Ends::between(&local, credential, &node("media", "a", Role::Control), &secret);
    ends.acceptor.local.introduction.knows_passports = true;
    let hello = ends.dialler.poll_transmit().unwrap();
    ends.acceptor.handle_message(&hello);
    let hello = ends.acceptor.poll_transmit().unwrap();
    ends.dialler.handle_message(&hello);
    assert_eq!(ends.acceptor.passport(), None, "the certificate is not trusted before the proof");
    let proof = ends.dialler.poll_transmit().unwrap();
    ends.acceptor.handle_message(&proof);
    assert!(matches!(ends.acceptor.poll_event(), Some(HandshakeEvent::AskAdmission(_))));
    assert_eq!(ends.acceptor.passport().unwrap().name.as_str(), "night");
    ends.acceptor.handle_admission(Ok(()));
    while let Some(message) = ends.acceptor.poll_transmit() {
        ends.dialler.handle_message(&message);
    }
    assert!(matches!(ends.dialler.poll_event(), Some(HandshakeEvent::Done(_))));
}

fn handshake_error(
    local: &LocalNode,
    credential: Credential,
    secret: &Secret,
    supports_certificates: bool,
) -> HandshakeError {
    let mut ends = Ends::between(local, credential, &node("media", "a", Role::Control), secret);
    ends.acceptor.local.introduction.knows_passports = supports_certificates;
    let (at_dialler, at_acceptor) = ends.run(Ok(()));
    match at_dialler.into_iter().chain(at_acceptor).next() {
        Some(HandshakeEvent::Failed(error)) => error,
        other => panic!("unexpectedly admitted: {other:?}"),
    }
}

#[test]
fn certificate_is_useless_to_anyone_else() {
    let (local, credential, secret) = operator("night", "day");
    let claimed = HandshakeError::RoleNotProven { claimed: Role::Operator };
    assert_eq!(
        handshake_error(&local, credential, &secret, true),
        claimed,
        "the name differs from the certificate's"
    );
    let (local, credential, _) = operator("night", "night");
    let other = handshake_error(&local, credential.clone(), &super::secret(), true);
    assert_eq!(other, HandshakeError::WrongSecret, "the certificate belongs to another cluster");
    // Anyone who has seen a hello can present its certificate, but cannot sign with the certificate's key.
    let mut attacker = Hello::new(&local, [1; NONCE_BYTES]);
    (attacker.introduction.knows_passports, attacker.certificate) =
        (true, credential.certificate(Role::Operator));
    let (_, other_login, secret) = operator("night", "night");
    let mut acceptor = Ends::new(&secret).acceptor;
    acceptor.handle_message(&attacker.encode());
    let forged = other_login.sign(Role::Operator, b"anything").unwrap();
    acceptor.handle_message(&encode_proof(&forged));
    assert_eq!(acceptor.poll_event(), Some(HandshakeEvent::Failed(HandshakeError::WrongSecret)));
}

#[test]
fn peer_without_certificate_support_is_a_version_mismatch() {
    let (local, credential, secret) = operator("night", "night");
    let error = handshake_error(&local, credential, &secret, false);
    assert!(matches!(error, HandshakeError::Version { .. }), "{error}");
}
