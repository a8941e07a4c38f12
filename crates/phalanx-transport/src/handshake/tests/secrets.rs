//! Tests of handshakes during a secret rotation, when nodes know the old secret, the new one, or both.

use super::*;
use crate::trust::SecretId;
use crate::{CertificateKey, CertificateKind, Login, OperatorRole, Permissions, Secrets};

/// The secrets that control nodes hold before, during and after a rotation.
struct Rotation {
    steps: [Secrets; 3],
}

impl Rotation {
    fn new() -> Self {
        let old = Secrets::from(secret());
        let both = old.with_new(secret()).unwrap();
        let new = both.without_older();
        Self { steps: [old, both, new] }
    }

    fn credential(&self, step: usize, role: Role) -> Credential {
        match role {
            Role::Worker => Credential::from(self.steps[step].worker_credentials()),
            _ => Credential::from(&self.steps[step]),
        }
    }
}

/// Dials with each secret in turn, as `Dialler` does. Returns the index of the successful attempt and the ID
/// of its secret.
fn dial(
    (dialler, dialler_credential): (&LocalNode, &Credential),
    (acceptor, there): (&LocalNode, &Credential),
) -> Option<(usize, SecretId)> {
    dialler_credential.split_by_secret().into_iter().enumerate().find_map(|(attempt, credential)| {
        let mut ends = Ends::between(dialler, credential, acceptor, there.clone());
        while let Some(message) = ends.dialler.poll_transmit() {
            ends.acceptor.handle_message(&message);
            while let Some(event) = ends.acceptor.poll_event() {
                match event {
                    HandshakeEvent::AskAdmission(_) => ends.acceptor.handle_admission(Ok(())),
                    HandshakeEvent::Done(_) => {}
                    HandshakeEvent::Failed(error) => {
                        assert_eq!(
                            error,
                            HandshakeError::WrongSecret,
                            "only a wrong secret makes the dialler try the next one"
                        );
                        return None;
                    }
                }
            }
            while let Some(message) = ends.acceptor.poll_transmit() {
                ends.dialler.handle_message(&message);
            }
        }
        assert!(matches!(ends.dialler.poll_event(), Some(HandshakeEvent::Done(_))));
        let [here, there] = [&ends.dialler, &ends.acceptor].map(Handshake::secret_id);
        assert_eq!(here, there, "both ends agree on the secret");
        Some((attempt, here))
    })
}

#[test]
fn nodes_connect_unless_two_rotation_steps_apart() {
    let rotation = Rotation::new();
    let [old, new] = [0, 2].map(|step| rotation.credential(step, Role::Control).present_public());
    for (from, to) in [
        (Role::Control, Role::Control),
        (Role::Worker, Role::Control),
        (Role::Control, Role::Worker),
        (Role::Operator, Role::Control),
    ] {
        let dialler = node("media", "d", from);
        let acceptor = node("media", "a", to);
        let linked = [0, 1, 2].map(|here| {
            [0, 1, 2].map(|there| {
                let ours = rotation.credential(here, from);
                let theirs = rotation.credential(there, to);
                dial((&dialler, &ours), (&acceptor, &theirs))
            })
        });
        let expected = [
            [Some((0, old)), Some((0, old)), None],
            // The new secret is tried first, which costs an extra handshake if the peer does not have it yet.
            [Some((1, old)), Some((0, new)), Some((0, new))],
            [None, Some((0, new)), Some((0, new))],
        ];
        assert_eq!(linked, expected, "{from} dials {to}");
    }
}

#[test]
fn login_is_valid_until_its_signing_secret_is_retired() {
    let rotation = Rotation::new();
    let name = NodeId::new("night").unwrap();
    let key = CertificateKey::generate(&SystemEntropy::new());
    let certificate = Certificate::of_operator(
        CertificateKind::Passport,
        name,
        key.public(),
        Permissions::new(OperatorRole::Read),
    );
    let old = rotation.credential(0, Role::Control);
    let signed = old.issue("media", &certificate).unwrap();
    let login = Login::new("media", old.present_public(), signed, key, Vec::new()).unwrap();
    let admitted = [0, 1, 2].map(|step| {
        let operator = node("media", "night", Role::Operator);
        let control = node("media", "a", Role::Control);
        let mut ends = Ends::between(&operator, &login, &control, rotation.credential(step, Role::Control));
        ends.acceptor.local.introduction.knows_passports = true;
        let (at_dialler, _) = ends.run(Ok(()));
        matches!(at_dialler.last(), Some(HandshakeEvent::Done(_)))
    });
    assert_eq!(admitted, [true, true, false]);
}

#[test]
fn role_claim_with_older_credential_is_reported_as_role_error() {
    let rotation = Rotation::new();
    let worker = rotation.steps[0].present().worker_credential();
    let dialler = node("media", "d", Role::Control);
    let acceptor = node("media", "a", Role::Control);
    let both = rotation.credential(1, Role::Control);
    let (_, at_acceptor) =
        Ends::between(&dialler, Credential::impostor(&worker), &acceptor, both).run(Ok(()));
    assert_eq!(failed(&at_acceptor), &HandshakeError::RoleNotProven { claimed: Role::Control });
}
