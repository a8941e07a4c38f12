//! Logins and invitations. Each holds an operator's or worker's certificate, its private key and the
//! cluster's addresses.

use std::fmt;
use std::str::FromStr;

use phalanx_base::Address;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::certificate::{
    Certificate, CertificateError, CertificateKey, CertificateKind, SignedCertificate, next_key_bytes,
};
use super::credential::next_secret_bytes;
use super::secret::{KEY_BYTES, pair};
use super::text::{self, SecretTextError};

/// The maximum number of control node addresses in a login.
const ADDRESSES_MAX: usize = 16;

/// The maximum size of a serialized login before it is encoded as text.
const BYTES_MAX: usize = 8 << 10;

/// The start of a line with the issue time of a later join token. It is a comment, so that 0.1.13 ignores it.
const JOINED: &str = "# joined ";

/// A certificate and its private key, with which an operator or worker authenticates to one cluster.
///
/// The text form of a login must be kept secret. An invitation is secret too, but can be used only once and
/// expires within minutes.
#[derive(Clone)]
pub struct Login {
    cluster: String,
    control_public: [u8; KEY_BYTES],
    signed: SignedCertificate,
    certificate: Certificate,
    key: CertificateKey,
    addresses: Vec<Address>,
    /// The time in the text's [`JOINED`] comment, or 0.
    joined_unix_ms: u64,
}

/// The serialized fields of a login's text form.
#[derive(Serialize, Deserialize)]
struct StoredLogin {
    cluster: String,
    control_public: [u8; KEY_BYTES],
    certificate: Vec<u8>,
    seed: [u8; KEY_BYTES],
    addresses: Vec<Address>,
}

/// The reason why a text could not be parsed as a login.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LoginError {
    /// The text is incomplete, mistyped or not a login.
    #[error(transparent)]
    Text(#[from] SecretTextError),
    /// The login has an unknown format, probably from a newer version.
    #[error("the login has an unknown format; upgrade this program")]
    Form,
    /// The login's certificate is invalid.
    #[error(transparent)]
    Passport(#[from] CertificateError),
}

impl Login {
    /// The prefix of a login's text form.
    pub const PREFIX: &'static str = "phalanx-login-";
    /// The prefix of an invitation's text form.
    pub const INVITATION_PREFIX: &'static str = "phalanx-invitation-";
    /// The prefix of a join token's text form.
    pub const JOIN_TOKEN_PREFIX: &'static str = "phalanx-join-";

    /// Creates a login from a certificate and its private key. Only the first sixteen addresses are kept.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the certificate was signed by another cluster or belongs to another
    /// key.
    pub fn new(
        cluster: &str,
        control_public: [u8; KEY_BYTES],
        signed: SignedCertificate,
        key: CertificateKey,
        mut addresses: Vec<Address>,
    ) -> Result<Self, CertificateError> {
        let certificate = signed.read(cluster, &control_public)?;
        if certificate.key != key.public() {
            return Err(CertificateError::OtherKey);
        }
        addresses.truncate(ADDRESSES_MAX);
        Ok(Self {
            cluster: cluster.to_owned(),
            control_public,
            signed,
            certificate,
            key,
            addresses,
            joined_unix_ms: 0,
        })
    }

    /// Returns a copy of this login with a different certificate and key, after redeeming an invitation or
    /// renewing a certificate.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the certificate was signed by another cluster or belongs to another
    /// key.
    pub fn with_passport(
        &self,
        signed: SignedCertificate,
        key: CertificateKey,
    ) -> Result<Self, CertificateError> {
        Self::new(&self.cluster, self.control_public, signed, key, self.addresses.clone())
    }

    /// Returns a copy of this login with a newer certificate for the same key.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the certificate was signed by another cluster or belongs to another
    /// key.
    pub fn renewed(&self, signed: SignedCertificate) -> Result<Self, CertificateError> {
        self.with_passport(signed, self.key.clone())
    }

    /// Returns a copy of this login that works with the cluster's new secret.
    ///
    /// `signature` must show that the old secret, which this login trusts, has
    /// [vouched](crate::Credential::vouch) for the new public key `control_public`. `signed` must be a
    /// certificate for `key`, or for the login's current key if `key` is `None`.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the signature or the certificate is invalid.
    pub fn by_next_secret(
        &self,
        (control_public, signature): (&[u8; KEY_BYTES], &[u8]),
        signed: SignedCertificate,
        key: Option<CertificateKey>,
    ) -> Result<Self, CertificateError> {
        let old_key = UnparsedPublicKey::new(&ED25519, &self.control_public);
        old_key
            .verify(&next_secret_bytes(control_public), signature)
            .map_err(|_| CertificateError::NotSigned)?;
        let key = key.unwrap_or_else(|| self.key.clone());
        Self::new(&self.cluster, *control_public, signed, key, self.addresses.clone())
    }

    /// Signs the public key `next`, to request that the holder's next certificate be issued for it. The
    /// matching private key stays with the holder. See [`Certificate::has_chosen`].
    #[must_use]
    pub fn choose_key(&self, next: &[u8; KEY_BYTES]) -> Vec<u8> {
        pair(&self.key.0).sign(&next_key_bytes(next)).as_ref().to_vec()
    }

    /// Replaces the control node addresses. Only the first sixteen are kept.
    #[must_use]
    pub fn reached_at(mut self, mut addresses: Vec<Address>) -> Self {
        addresses.truncate(ADDRESSES_MAX);
        self.addresses = addresses;
        self
    }

    /// Returns the name of the login's cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the addresses of the cluster's control nodes.
    #[must_use]
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Returns the certificate, which states the holder's permissions and expiry time.
    #[must_use]
    pub fn passport(&self) -> &Certificate {
        &self.certificate
    }

    /// Returns the secret text form, to be stored in a file that only its owner can read. The method is named
    /// `expose` to discourage accidental use.
    #[must_use]
    pub fn expose(&self) -> String {
        let mut stored = StoredLogin {
            cluster: self.cluster.clone(),
            control_public: self.control_public,
            certificate: self.signed.as_bytes().to_vec(),
            seed: *self.key.0,
            addresses: self.addresses.clone(),
        };
        let bytes = postcard::to_vec(&stored).map(Zeroizing::new);
        zeroize::Zeroize::zeroize(&mut stored.seed);
        text::encode(
            self.prefix(),
            &bytes.expect("postcard can always serialize the strings and bytes of a login"),
        )
    }

    /// Returns the issue time of this invitation, or of a later join token with which its worker has joined again.
    #[doc(hidden)]
    #[must_use]
    pub fn joined_unix_ms(&self) -> u64 {
        self.joined_unix_ms.max(self.certificate.issued_unix_ms)
    }

    /// Returns the lines of a file that holds this invitation, with a new [`joined_unix_ms`](Self::joined_unix_ms).
    #[doc(hidden)]
    #[must_use]
    pub fn expose_joined(&self, unix_ms: u64) -> String {
        format!("{}\n{JOINED}{unix_ms}\n", *Zeroizing::new(self.expose()))
    }

    fn prefix(&self) -> &'static str {
        match self.certificate.kind {
            CertificateKind::Passport => Self::PREFIX,
            CertificateKind::Invitation => Self::INVITATION_PREFIX,
            CertificateKind::JoinToken => Self::JOIN_TOKEN_PREFIX,
        }
    }

    pub(super) fn control_public(&self) -> &[u8; KEY_BYTES] {
        &self.control_public
    }

    pub(super) fn key(&self) -> &CertificateKey {
        &self.key
    }

    pub(super) fn signed(&self) -> &SignedCertificate {
        &self.signed
    }
}

impl FromStr for Login {
    type Err = LoginError;
    /// Parses a login, ignoring `#` comment lines, and the line breaks and quotes that mail clients and editors add.
    fn from_str(text: &str) -> Result<Self, LoginError> {
        let joined = text.lines().find_map(|line| line.strip_prefix(JOINED)?.parse().ok());
        let characters = text::content_lines(text).flat_map(|(_, line)| line.chars());
        let text = Zeroizing::new(characters.filter(|c| !text::is_padding(*c)).collect::<String>());
        let has_prefix =
            |prefix: &&str| text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
        let prefix = [Self::INVITATION_PREFIX, Self::JOIN_TOKEN_PREFIX].into_iter().find(has_prefix);
        let prefix = prefix.unwrap_or(Self::PREFIX);
        let bytes = text::decode_any(prefix, &text, BYTES_MAX)?;
        let Ok((StoredLogin { cluster, control_public, certificate, seed, addresses }, [])) =
            postcard::take_from_bytes(&bytes)
        else {
            return Err(LoginError::Form);
        };
        let signed = SignedCertificate::from_bytes(&certificate).ok_or(LoginError::Form)?;
        let key = CertificateKey(Zeroizing::new(seed));
        let login = Self::new(&cluster, control_public, signed, key, addresses)?;
        let login = Self { joined_unix_ms: joined.unwrap_or(0), ..login };
        if login.prefix() == prefix { Ok(login) } else { Err(LoginError::Form) }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({} of {})", self.certificate.name, self.cluster)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;

    use super::super::permissions::{OperatorRole, Permissions};
    use super::*;
    use crate::{Credential, Secret, SystemEntropy};

    fn login(kind: CertificateKind) -> Login {
        let control = Credential::from(Secret::generate(&SystemEntropy::new()));
        let key = CertificateKey::generate(&SystemEntropy::new());
        let name = NodeId::new("night").unwrap();
        let certificate =
            Certificate::of_operator(kind, name, key.public(), Permissions::new(OperatorRole::Read))
                .issued(1, 2);
        let signed = control.issue("media", &certificate).unwrap();
        let address = "phalanx://a:7000".parse().unwrap();
        Login::new("media", *control.control_public(), signed, key, vec![address]).unwrap()
    }

    #[test]
    fn text_form_round_trips_despite_added_whitespace_and_quotes() {
        for kind in [CertificateKind::Passport, CertificateKind::Invitation, CertificateKind::JoinToken] {
            let login = login(kind);
            let text = login.expose();
            let (start, end) = text.split_at(70);
            for sent in [text.clone(), format!("\u{feff}{text}\r\n"), format!("\"{start}\r\n  {end}\"\n")] {
                let again: Login = sent.parse().unwrap();
                assert_eq!((again.expose(), again.passport()), (text.clone(), login.passport()));
                assert_eq!((again.cluster(), again.addresses()), ("media", login.addresses()));
            }
            let short = text[..text.len() - 9].parse::<Login>();
            assert!(matches!(short, Err(LoginError::Text(_))), "{short:?}");
            assert_eq!(format!("{login:?}"), "Login(night of media)");
        }
    }

    #[test]
    fn invitation_cannot_pass_as_a_login() {
        let (login, other) = (login(CertificateKind::Invitation), login(CertificateKind::Passport));
        let bytes = text::decode_any(Login::INVITATION_PREFIX, &login.expose(), BYTES_MAX).unwrap();
        assert_eq!(text::encode(Login::PREFIX, &bytes).parse::<Login>().err(), Some(LoginError::Form));
        let mixed = login.with_passport(other.signed.clone(), other.key.clone());
        assert_eq!(
            mixed.err(),
            Some(CertificateError::NotSigned),
            "the certificate belongs to another cluster"
        );
        let taken = login.with_passport(login.signed.clone(), other.key);
        assert_eq!(taken.err(), Some(CertificateError::OtherKey));
    }
}
