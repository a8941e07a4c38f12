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
use super::permissions::{Permissions, PermissionsError};
use super::secret::{KEY_BYTES, pair, public_key};

/// A domain separator that distinguishes certificate signatures from anything else the control key signs.
const CERTIFICATE_LABEL: &[u8] = b"phalanx/1 passport\0";

/// The domain separator for a holder's signature over the public key of its next certificate.
const NEXT_KEY_LABEL: &[u8] = b"phalanx/1 next key\0";

/// The version of the certificate encoding. A released encoding never changes, so a new one needs a new
/// version.
const FORMAT_VERSION: u8 = 1;

/// The maximum size of a signed certificate, enough for sixteen job classes with names of maximum length.
pub const PASSPORT_BYTES_MAX: usize = 1_536;

/// The purpose of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CertificateKind {
    /// A regular certificate, with which its holder authenticates to the cluster.
    Passport,
    /// An invitation, which can be exchanged once for a regular certificate.
    Invitation,
    /// A join token, which can only be exchanged for invitations of new workers. It grants no permissions.
    /// Nodes of version 0.1.12 cannot decode it, and so never mistake it for an operator's invitation.
    JoinToken,
}

/// An operator's or worker's certificate, which binds a public key to a name, permissions and a validity
/// period. See [`SignedCertificate`] for the signed form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Certificate {
    /// Whether this is a regular certificate, an invitation or a join token.
    pub kind: CertificateKind,
    /// The name of the worker or operator that holds the certificate.
    pub name: NodeId,
    /// The holder's role, which is never that of a control node.
    pub role: Role,
    /// The holder's public key.
    pub key: [u8; KEY_BYTES],
    /// The permissions of an operator. `None` in a worker's certificate, because a worker's own configuration
    /// determines what it may do.
    pub rights: Option<Permissions>,
    /// The time of issue in milliseconds since the Unix epoch, by the control node's clock. A later
    /// certificate takes precedence.
    pub issued_unix_ms: u64,
    /// The expiry time in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
}

/// The reason why a certificate could not be issued or verified.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateError {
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
    Rights(#[from] PermissionsError),
}

impl Certificate {
    /// Creates an operator's certificate with the given permissions. Set its validity period with
    /// [`issued`](Self::issued).
    #[must_use]
    pub fn of_operator(
        kind: CertificateKind,
        name: NodeId,
        key: [u8; KEY_BYTES],
        permissions: Permissions,
    ) -> Self {
        let role = Role::Operator;
        let permissions = Some(permissions);
        Self { kind, name, role, key, rights: permissions, issued_unix_ms: 0, until_unix_ms: 0 }
    }

    /// Creates a worker's certificate. Set its validity period with [`issued`](Self::issued).
    #[must_use]
    pub fn of_worker(kind: CertificateKind, name: NodeId, key: [u8; KEY_BYTES]) -> Self {
        Self { kind, name, role: Role::Worker, key, rights: None, issued_unix_ms: 0, until_unix_ms: 0 }
    }

    /// Sets the issue and expiry times, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn issued(mut self, issued_unix_ms: u64, until_unix_ms: u64) -> Self {
        self.issued_unix_ms = issued_unix_ms;
        self.until_unix_ms = until_unix_ms;
        self
    }

    /// Returns whether `signature` was made over `message` by the certificate's holder.
    pub(crate) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.key).verify(message, signature).is_ok()
    }

    /// Returns whether `signature` proves that this certificate's holder asked for `next` to be the public
    /// key of its next certificate. See [`Login::choose_key`](super::Login::choose_key).
    #[must_use]
    pub fn has_chosen(&self, next: &[u8; KEY_BYTES], signature: &[u8]) -> bool {
        self.verify(&next_key_bytes(next), signature)
    }

    fn check(&self) -> Result<(), CertificateError> {
        match (self.role, &self.rights) {
            (Role::Control, _) => Err(CertificateError::Control),
            (Role::Operator, Some(permissions)) => Ok(permissions.check()?),
            (Role::Worker, None) => Ok(()),
            (Role::Operator, None) | (Role::Worker, Some(_)) => Err(CertificateError::Malformed),
        }
    }

    /// Validates the certificate and returns its encoded fields. The certificate's signature, made with the
    /// control nodes' key, covers these bytes together with a label.
    pub(super) fn fields(&self) -> Result<Vec<u8>, CertificateError> {
        self.check()?;
        postcard::serialize_with_flavor(self, vec![FORMAT_VERSION]).map_err(|_| CertificateError::Malformed)
    }
}

/// A certificate as it is sent and stored: its encoded fields followed by the control key's signature. Cheap
/// to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedCertificate(Arc<[u8]>);

impl SignedCertificate {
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
    ) -> Result<Certificate, CertificateError> {
        let (fields, signature) =
            self.0.split_last_chunk::<SIGNATURE_BYTES>().ok_or(CertificateError::NotSigned)?;
        let signed = signed_bytes(cluster, control_public, fields)?;
        let key = UnparsedPublicKey::new(&ED25519, control_public);
        key.verify(&signed, signature).map_err(|_| CertificateError::NotSigned)?;
        let Some((&FORMAT_VERSION, rest)) = fields.split_first() else {
            return Err(CertificateError::Malformed);
        };
        match postcard::take_from_bytes::<Certificate>(rest) {
            Ok((certificate, [])) => certificate.check().map(|()| certificate),
            _ => Err(CertificateError::Malformed),
        }
    }
}

impl fmt::Debug for SignedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SignedPassport({} bytes)", self.0.len())
    }
}

/// Returns the bytes that a certificate's holder signs to request the public key `next` for its next
/// certificate.
pub(super) fn next_key_bytes(next: &[u8; KEY_BYTES]) -> Vec<u8> {
    [NEXT_KEY_LABEL, next].concat()
}

/// Returns the bytes that a certificate's signature covers. They include the cluster ID, so a certificate is
/// valid in one cluster only.
pub(super) fn signed_bytes(
    cluster: &str,
    control_public: &[u8; KEY_BYTES],
    fields: &[u8],
) -> Result<Vec<u8>, CertificateError> {
    let id = ClusterId::from_public_key(cluster, control_public)?;
    Ok([CERTIFICATE_LABEL, id.as_bytes(), fields].concat())
}

/// The private key of a certificate. It never leaves the machine that generated it, except as part of an
/// invitation.
#[derive(Clone)]
pub struct CertificateKey(pub(super) Zeroizing<[u8; KEY_BYTES]>);

impl CertificateKey {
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

impl fmt::Debug for CertificateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PassportKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::permissions::OperatorRole;
    use super::*;
    use crate::{Credential, Secret, SystemEntropy};

    fn certificate() -> Certificate {
        let permissions = Permissions::for_classes(OperatorRole::Run, ["a"]).unwrap();
        let name = NodeId::new("night").unwrap();
        Certificate::of_operator(CertificateKind::Invitation, name, [7; 32], permissions).issued(300, 301)
    }

    /// This encoding is part of released versions. A new encoding needs a new format version.
    #[test]
    fn encoding_is_pinned() {
        let mut bytes = vec![1, 1, 5];
        bytes.extend(b"night\x02");
        bytes.extend([7; 32]);
        bytes.extend([1, 1, 1, 1, 1, b'a', 0xac, 2, 0xad, 2]);
        assert_eq!(certificate().fields().unwrap(), bytes);
    }

    #[test]
    fn only_certificates_signed_by_the_cluster_are_accepted() {
        let secret = Secret::generate(&SystemEntropy::new());
        let control = Credential::from(&secret);
        let worker = Credential::from(secret.worker_credential());
        let signed = control.issue("media", &certificate()).unwrap();
        assert!(signed.as_bytes().len() <= 200);
        for credential in [&control, &worker] {
            assert_eq!(credential.read_passport("media", &signed), Ok(certificate()));
            assert_eq!(credential.read_passport("video", &signed), Err(CertificateError::NotSigned));
        }
        assert_eq!(worker.issue("media", &certificate()), Err(CertificateError::NoKey));
        let other = Credential::from(Secret::generate(&SystemEntropy::new()));
        assert_eq!(other.read_passport("media", &signed), Err(CertificateError::NotSigned));
        let as_control = Certificate { role: Role::Control, ..certificate() };
        assert_eq!(control.issue("media", &as_control), Err(CertificateError::Control));
        let without = Certificate { rights: None, ..certificate() };
        assert_eq!(control.issue("media", &without), Err(CertificateError::Malformed));
    }

    #[test]
    fn largest_certificate_fits_the_size_limit() {
        let names = (0..16).map(|number| format!("{number:x}{}", "x".repeat(63)));
        let permissions = Permissions::for_classes(OperatorRole::Run, names).unwrap();
        let name = NodeId::new(&"n".repeat(64)).unwrap();
        let long = Certificate::of_operator(CertificateKind::Passport, name, [7; 32], permissions)
            .issued(u64::MAX, u64::MAX);
        assert!(long.fields().unwrap().len() + SIGNATURE_BYTES <= PASSPORT_BYTES_MAX);
        assert!(SignedCertificate::from_bytes(&[0; PASSPORT_BYTES_MAX + 1]).is_none());
    }

    proptest! {
        #[test]
        fn arbitrary_or_modified_bytes_are_rejected(bytes: Vec<u8>, at in 0_usize..150, change in 1_u8..) {
            let secret: Secret = "phalanx-secret-a4dqobyha4dqobyha4dqobyha6k5wroa".parse().unwrap();
            let control = Credential::from(&secret);
            let arbitrary = SignedCertificate::from_bytes(&bytes).unwrap();
            prop_assert_eq!(control.read_passport("media", &arbitrary), Err(CertificateError::NotSigned));
            let mut changed = control.issue("media", &certificate()).unwrap().as_bytes().to_vec();
            let at = at % changed.len();
            changed[at] ^= change;
            let changed = SignedCertificate::from_bytes(&changed).unwrap();
            prop_assert_eq!(control.read_passport("media", &changed), Err(CertificateError::NotSigned));
        }
    }
}
