//! Tests of handshakes by peers that hold a certificate instead of the secret.

use super::*;
use crate::{Login, PassportKey, PassportKind, Right, Rights};

/// Returns an operator that calls itself `claimed_name`, its credential with a certificate issued to `name`,
/// and the cluster's secret.
fn operator(name: &str, shown_as: &str) -> (LocalNode, Credential, Secret) {
    let secret = secret();
    let control = Credential::from(&secret);
    let key = PassportKey::generate(&SystemEntropy::new());
    let rights = Rights::new(Right::Read);
    let name = NodeId::new(name).unwrap();
    let passport = Passport::of_operator(PassportKind::Passport, name, key.public(), rights);
    let signed = control.issue("media", &passport).unwrap();
    let login = Login::new("media", *control.control_public(), signed, key, Vec::new()).unwrap();
    (node("media", shown_as, Role::Operator), Credential::from(&login), secret)
}

#[test]
fn a_passport_proves_its_holder() {
    let (local, credential, secret) = operator("night", "night");
    assert!(credential.may_be(Role::Operator) && !credential.may_be(Role::Worker));
    let mut ends = Ends::of(&local, credential, &node("media", "a", Role::Control), &secret);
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

fn refusal_of(local: &LocalNode, credential: Credential, secret: &Secret, knows: bool) -> HandshakeError {
    let mut ends = Ends::of(local, credential, &node("media", "a", Role::Control), secret);
    ends.acceptor.local.introduction.knows_passports = knows;
    let (at_dialler, at_acceptor) = ends.run(Ok(()));
    match at_dialler.into_iter().chain(at_acceptor).next() {
        Some(HandshakeEvent::Failed(error)) => error,
        other => panic!("unexpectedly admitted: {other:?}"),
    }
}

#[test]
fn a_passport_is_of_no_use_to_others() {
    let (local, credential, secret) = operator("night", "day");
    let claimed = HandshakeError::RoleNotProven { claimed: Role::Operator };
    assert_eq!(
        refusal_of(&local, credential, &secret, true),
        claimed,
        "the name differs from the certificate's"
    );
    let (local, credential, _) = operator("night", "night");
    let other = refusal_of(&local, credential.clone(), &super::secret(), true);
    assert_eq!(other, HandshakeError::WrongSecret, "the certificate belongs to another cluster");
    // Anyone who has seen a hello can present its certificate, but cannot sign with the certificate's key.
    let mut thief = Hello::new(&local, [1; NONCE_BYTES]);
    (thief.introduction.knows_passports, thief.passport) = (true, credential.passport(Role::Operator));
    let (_, other_login, secret) = operator("night", "night");
    let mut acceptor = Ends::new(&secret).acceptor;
    acceptor.handle_message(&thief.encode());
    let forged = other_login.sign(Role::Operator, b"anything").unwrap();
    acceptor.handle_message(&encode_proof(&forged));
    assert_eq!(acceptor.poll_event(), Some(HandshakeEvent::Failed(HandshakeError::WrongSecret)));
}

#[test]
fn a_node_that_knows_no_passports_is_told_apart_before_the_proof() {
    let (local, credential, secret) = operator("night", "night");
    let error = refusal_of(&local, credential, &secret, false);
    assert!(matches!(error, HandshakeError::Version { .. }), "{error}");
}
