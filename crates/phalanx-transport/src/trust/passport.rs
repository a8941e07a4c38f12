//! Certificates: statements signed by a control node that bind a public key to a name, permissions and an
//! expiry time.
//!
//! Certificates are signed with the control key, which every control node has, so there is no certificate
//! authority to set up. A certificate is not decoded until its signature has been verified.

use std::fmt;
use std::sync::Arc;

use phalanx_base::{Entropy, NodeId, Role};
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::cluster::{ClusterId, ClusterNameError};
use super::credential::SIGNATURE_BYTES;
use super::rights::{Rights, RightsError};
use super::secret::{KEY_BYTES, pair, public_key};

/// A domain separator that distinguishes certificate signatures from anything else the control key signs.
const PASSPORT_LABEL: &[u8] = b"phalanx/1 passport\0";

/// The domain separator for a holder's signature over the public key of its next certificate.
const NEXT_KEY_LABEL: &[u8] = b"phalanx/1 next key\0";

/// The version of the certificate encoding. A released encoding never changes, so a new one needs a new
/// version.
const FORM: u8 = 1;

/// The maximum size of a signed certificate, enough for sixteen job classes with names of maximum length.
pub const PASSPORT_BYTES_MAX: usize = 1_536;

/// The purpose of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PassportKind {
    /// A regular certificate, with which its holder authenticates to the cluster.
    Passport,
    /// An invitation, which can be exchanged once for a regular certificate.
    Invitation,
}

/// An operator's or worker's certificate, which binds a public key to a name, permissions and a validity
/// period. See [`SignedPassport`] for the signed form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Passport {
    /// Whether this is a regular certificate or an invitation.
    pub kind: PassportKind,
    /// The name of the worker or operator that holds the certificate.
    pub name: NodeId,
    /// The holder's role, which is never that of a control node.
    pub role: Role,
    /// The holder's public key.
    pub key: [u8; KEY_BYTES],
    /// The operator's permissions. `None` for a worker, whose own configuration determines what it does.
    pub rights: Option<Rights>,
    /// The time of issue in milliseconds since the Unix epoch, by the control node's clock. A later
    /// certificate takes precedence.
    pub issued_unix_ms: u64,
    /// The expiry time in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
}

/// The reason why a certificate could not be issued or verified.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PassportError {
    /// The credential lacks the control key, which is needed to sign a certificate.
    #[error("only a control node can issue a certificate, because that requires the cluster secret")]
    NoKey,
    /// The certificate has no valid signature by this cluster's control key.
    #[error("this certificate was not signed by a control node of this cluster")]
    NotSigned,
    /// The certificate's contents are invalid or in an unknown format.
    #[error("this certificate has an unknown format; upgrade the older program")]
    Malformed,
    /// The certificate does not match the given private key.
    #[error("this certificate is for another key")]
    OtherKey,
    /// The certificate is for a control node. Control nodes authenticate with the secret instead.
    #[error("a control node authenticates with the cluster secret and cannot have a certificate")]
    Control,
    /// The cluster name is invalid.
    #[error(transparent)]
    Cluster(#[from] ClusterNameError),
    /// The certificate's list of job classes is invalid.
    #[error(transparent)]
    Rights(#[from] RightsError),
}

impl Passport {
    /// Creates an operator's certificate with the given permissions. Set its validity period with
    /// [`issued`](Self::issued).
    #[must_use]
    pub fn of_operator(kind: PassportKind, name: NodeId, key: [u8; KEY_BYTES], rights: Rights) -> Self {
        let (role, rights) = (Role::Operator, Some(rights));
        Self { kind, name, role, key, rights, issued_unix_ms: 0, until_unix_ms: 0 }
    }

    /// Creates a worker's certificate. Set its validity period with [`issued`](Self::issued).
    #[must_use]
    pub fn of_worker(kind: PassportKind, name: NodeId, key: [u8; KEY_BYTES]) -> Self {
        Self { kind, name, role: Role::Worker, key, rights: None, issued_unix_ms: 0, until_unix_ms: 0 }
    }

    /// Sets the issue and expiry times, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn issued(mut self, issued_unix_ms: u64, until_unix_ms: u64) -> Self {
        (self.issued_unix_ms, self.until_unix_ms) = (issued_unix_ms, until_unix_ms);
        self
    }

    /// Returns whether `signature` was made over `message` by the certificate's holder.
    pub(crate) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.key).verify(message, signature).is_ok()
    }

    /// Returns whether `signature` shows that the holder requested `next` as the key of its next certificate.
    /// See [`Login::choose_key`](super::Login::choose_key).
    #[must_use]
    pub fn has_chosen(&self, next: &[u8; KEY_BYTES], proof: &[u8]) -> bool {
        self.verify(&next_key_bytes(next), proof)
    }

    fn check(&self) -> Result<(), PassportError> {
        match (self.role, &self.rights) {
            (Role::Control, _) => Err(PassportError::Control),
            (Role::Operator, Some(rights)) => Ok(rights.check()?),
            (Role::Worker, None) => Ok(()),
            (Role::Operator, None) | (Role::Worker, Some(_)) => Err(PassportError::Malformed),
        }
    }

    /// Validates the certificate and returns its encoded fields, which the control key signs together with a
    /// label.
    pub(super) fn fields(&self) -> Result<Vec<u8>, PassportError> {
        self.check()?;
        postcard::to_extend(self, vec![FORM]).map_err(|_| PassportError::Malformed)
    }
}

/// A certificate as it is sent and stored: its encoded fields followed by the control key's signature. Cheap
/// to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedPassport(Arc<[u8]>);

impl SignedPassport {
    /// Appends `signature` to the encoded `fields`.
    pub(super) fn new(mut fields: Vec<u8>, signature: &[u8; SIGNATURE_BYTES]) -> Self {
        fields.extend_from_slice(signature);
        Self(fields.into())
    }

    /// Wraps bytes from a peer without verifying them. Returns `None` if they exceed [`PASSPORT_BYTES_MAX`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= PASSPORT_BYTES_MAX).then(|| Self(bytes.into()))
    }

    /// Returns the encoded certificate, including its signature.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Verifies that `control_public` signed the certificate for `cluster`, and decodes it.
    pub(crate) fn read(
        &self,
        cluster: &str,
        control_public: &[u8; KEY_BYTES],
    ) -> Result<Passport, PassportError> {
        let (fields, signature) =
            self.0.split_last_chunk::<SIGNATURE_BYTES>().ok_or(PassportError::NotSigned)?;
        let signed = signed_bytes(cluster, control_public, fields)?;
        let key = UnparsedPublicKey::new(&ED25519, control_public);
        key.verify(&signed, signature).map_err(|_| PassportError::NotSigned)?;
        let Some((&FORM, rest)) = fields.split_first() else { return Err(PassportError::Malformed) };
        match postcard::take_from_bytes::<Passport>(rest) {
            Ok((passport, [])) => passport.check().map(|()| passport),
            _ => Err(PassportError::Malformed),
        }
    }
}

impl fmt::Debug for SignedPassport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SignedPassport({} bytes)", self.0.len())
    }
}

/// Returns the bytes that a holder signs to request `next` as the key of its next certificate.
pub(super) fn next_key_bytes(next: &[u8; KEY_BYTES]) -> Vec<u8> {
    [NEXT_KEY_LABEL, next].concat()
}

/// Returns the bytes that a certificate's signature covers. They include the cluster ID, so a certificate is
/// valid in one cluster only.
pub(super) fn signed_bytes(
    cluster: &str,
    control_public: &[u8; KEY_BYTES],
    fields: &[u8],
) -> Result<Vec<u8>, PassportError> {
    let id = ClusterId::of(cluster, control_public)?;
    Ok([PASSPORT_LABEL, id.as_bytes(), fields].concat())
}

/// The private key of a certificate. It never leaves the machine that generated it, except as part of an
/// invitation.
#[derive(Clone)]
pub struct PassportKey(pub(super) Zeroizing<[u8; KEY_BYTES]>);

impl PassportKey {
    /// Generates a new private key.
    #[must_use]
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut seed = Zeroizing::new([0; KEY_BYTES]);
        entropy.fill(seed.as_mut_slice());
        Self(seed)
    }

    /// Returns the corresponding public key.
    #[must_use]
    pub fn public(&self) -> [u8; KEY_BYTES] {
        public_key(&pair(&self.0))
    }
}

impl fmt::Debug for PassportKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PassportKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::rights::Right;
    use super::*;
    use crate::{Credential, Secret, SystemEntropy};

    fn passport() -> Passport {
        let rights = Rights::for_classes(Right::Run, ["a"]).unwrap();
        let name = NodeId::new("night").unwrap();
        Passport::of_operator(PassportKind::Invitation, name, [7; 32], rights).issued(300, 301)
    }

    /// This encoding is part of released versions. A new encoding needs a new format version.
    #[test]
    fn the_form_is_pinned() {
        let mut bytes = vec![1, 1, 5];
        bytes.extend(b"night\x02");
        bytes.extend([7; 32]);
        bytes.extend([1, 1, 1, 1, 1, b'a', 0xac, 2, 0xad, 2]);
        assert_eq!(passport().fields().unwrap(), bytes);
    }

    #[test]
    fn only_what_a_control_node_of_the_cluster_has_signed_is_read() {
        let secret = Secret::generate(&SystemEntropy::new());
        let (control, worker) = (Credential::from(&secret), Credential::from(secret.worker_credential()));
        let signed = control.issue("media", &passport()).unwrap();
        assert!(signed.as_bytes().len() <= 200);
        for credential in [&control, &worker] {
            assert_eq!(credential.read_passport("media", &signed), Ok(passport()));
            assert_eq!(credential.read_passport("video", &signed), Err(PassportError::NotSigned));
        }
        assert_eq!(worker.issue("media", &passport()), Err(PassportError::NoKey));
        let other = Credential::from(Secret::generate(&SystemEntropy::new()));
        assert_eq!(other.read_passport("media", &signed), Err(PassportError::NotSigned));
        let as_control = Passport { role: Role::Control, ..passport() };
        assert_eq!(control.issue("media", &as_control), Err(PassportError::Control));
        let without = Passport { rights: None, ..passport() };
        assert_eq!(control.issue("media", &without), Err(PassportError::Malformed));
    }

    #[test]
    fn the_longest_passport_fits() {
        let names = (0..16).map(|number| format!("{number:x}{}", "x".repeat(63)));
        let rights = Rights::for_classes(Right::Run, names).unwrap();
        let name = NodeId::new(&"n".repeat(64)).unwrap();
        let long =
            Passport::of_operator(PassportKind::Passport, name, [7; 32], rights).issued(u64::MAX, u64::MAX);
        assert!(long.fields().unwrap().len() + SIGNATURE_BYTES <= PASSPORT_BYTES_MAX);
        assert!(SignedPassport::from_bytes(&[0; PASSPORT_BYTES_MAX + 1]).is_none());
    }

    proptest! {
        #[test]
        fn no_other_bytes_are_a_passport(bytes: Vec<u8>, at in 0_usize..150, change in 1_u8..) {
            let secret: Secret = "phalanx-secret-a4dqobyha4dqobyha4dqobyha6k5wroa".parse().unwrap();
            let control = Credential::from(&secret);
            let stranger = SignedPassport::from_bytes(&bytes).unwrap();
            prop_assert_eq!(control.read_passport("media", &stranger), Err(PassportError::NotSigned));
            let mut changed = control.issue("media", &passport()).unwrap().as_bytes().to_vec();
            let at = at % changed.len();
            changed[at] ^= change;
            let changed = SignedPassport::from_bytes(&changed).unwrap();
            prop_assert_eq!(control.read_passport("media", &changed), Err(PassportError::NotSigned));
        }
    }
}
