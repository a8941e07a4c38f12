//! Fuzzes certificate parsing. Forged bytes must never be accepted as a certificate or login, and arbitrary
//! fields with a valid signature must be parsed or rejected without a panic.

#![cfg_attr(libfuzzer, no_main)]

use std::sync::LazyLock;

use fuzz::fuzz_target;
use phalanx_base::Role;
use phalanx_transport::{Credential, Login, Secret, SignedPassport};

const SECRET: &str = "phalanx-secret-a4dqobyha4dqobyha4dqobyha6k5wroa";

static CONTROL: LazyLock<Credential> = LazyLock::new(|| {
    let Ok(secret) = SECRET.parse::<Secret>() else { panic!("the secret is valid") };
    Credential::from(&secret)
});

fuzz_target!(|bytes: &[u8]| {
    let credential = &*CONTROL;
    if let Some(forged) = SignedPassport::from_bytes(bytes) {
        assert!(
            credential.read_passport("media", &forged).is_err(),
            "only the control key can sign a certificate"
        );
    }
    if let Ok(signed) = credential.issue_fields("media", bytes.to_vec())
        && let Ok(certificate) = credential.read_passport("media", &signed)
    {
        assert_ne!(certificate.role, Role::Control);
        assert_eq!(certificate.role == Role::Operator, certificate.rights.is_some());
        assert!(credential.issue("media", &certificate).is_ok(), "a parsed certificate can be signed again");
    }
    if let Ok(text) = std::str::from_utf8(bytes) {
        assert!(text.parse::<Login>().is_err(), "a login needs a valid signature too");
    }
});
