//! The cluster secret and the worker credential, with which an administrator lets a node join.
//!
//! HKDF (RFC 5869, SHA-256) derives two Ed25519 key pairs from the secret, one for each role. A node with the
//! secret has both. A worker can be given only its own pair and the control public key, so that a compromised
//! worker cannot pose as a control node. With one shared key, other workers could not tell the two apart.

use std::fmt;
use std::str::FromStr;

use phalanx_base::Entropy;
use ring::hkdf::{HKDF_SHA256, KeyType, Salt};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use zeroize::Zeroizing;

use super::password::{self, PasswordError};
use super::text::{self, SecretTextError};
use crate::entropy::SystemEntropy;

/// The length of an Ed25519 seed or public key.
pub(crate) const KEY_BYTES: usize = 32;

/// The HKDF salt that separates these keys from any others derived from the same bytes.
const SALT: &[u8] = b"phalanx/1 cluster secret";

/// The cluster secret: 128 bits, either random or derived from a password. Its holder can act as any node of
/// the cluster, in any role.
///
/// The text form ([`Secret::expose`], parsed by [`FromStr`]) has a prefix and a checksum. `Debug` hides the
/// secret, there is no `Display`, and the bytes are zeroed on drop.
///
/// # Examples
///
/// ```
/// use phalanx_transport::Secret;
///
/// // Generate the secret once, and store its text form in a secret manager.
/// let text = Secret::random().expose();
///
/// // Each node parses the text at startup.
/// let secret: Secret = text.parse()?;
/// assert_eq!(secret.expose(), text);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Secret(Zeroizing<[u8; Secret::BYTES]>);

impl Secret {
    /// The length of a secret in bytes.
    pub const BYTES: usize = 16;
    /// The prefix of a secret's text form.
    pub const PREFIX: &'static str = "phalanx-secret-";

    /// Generates a secret from the operating system's random number generator.
    ///
    /// ```
    /// # use phalanx_transport::Secret;
    /// let secret = Secret::random();
    /// let again: Secret = secret.expose().parse()?;
    /// assert_eq!(again.expose(), secret.expose());
    /// assert_eq!(format!("{secret:?}"), "Secret(..)");
    /// # Ok::<(), phalanx_transport::SecretTextError>(())
    /// ```
    #[must_use]
    pub fn random() -> Self {
        Self::generate(&SystemEntropy::new())
    }

    /// Like [`random`](Self::random), but uses the given entropy source.
    #[must_use]
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut bytes = Zeroizing::new([0; Self::BYTES]);
        entropy.fill(bytes.as_mut_slice());
        Self(bytes)
    }

    /// Derives a secret from a cluster name and a password, with the same result on every node. This uses 64
    /// MiB and blocks the calling thread for a few tenths of a second. Call it once at startup, and never on
    /// input from the network.
    ///
    /// Prefer a [`random`](Self::random) secret if you can distribute one, since it cannot be guessed.
    /// Whitespace around the password is ignored.
    ///
    /// ```
    /// # use phalanx_transport::{PasswordError, Secret};
    /// assert_eq!(
    ///     Secret::from_password("media", "letmein").unwrap_err(),
    ///     PasswordError::TooShort { characters: 7 }
    /// );
    /// ```
    ///
    /// # Errors
    /// Returns a [`PasswordError`] if the password is too weak or the cluster name is invalid.
    pub fn from_password(cluster: &str, password: &str) -> Result<Self, PasswordError> {
        password::secret_from_password(cluster, password)
    }

    pub(super) fn from_bytes(bytes: Zeroizing<[u8; Self::BYTES]>) -> Self {
        Self(bytes)
    }

    /// Returns the secret's text form. Store it where only the cluster's nodes can read it.
    #[must_use]
    pub fn expose(&self) -> String {
        text::encode(Self::PREFIX, self.0.as_slice())
    }

    /// Derives the credential for a worker, which cannot be used to run a control node.
    #[must_use]
    pub fn worker_credential(&self) -> WorkerCredential {
        WorkerCredential { seed: self.worker_seed(), control_public: public_key(&pair(&self.control_seed())) }
    }

    pub(super) fn control_seed(&self) -> Zeroizing<[u8; KEY_BYTES]> {
        self.derive(b"control role key")
    }

    pub(super) fn worker_seed(&self) -> Zeroizing<[u8; KEY_BYTES]> {
        self.derive(b"worker role key")
    }

    /// Derives the key from the secret itself, because the first control seed outlives its secret in the cluster line.
    pub(super) fn encryption_key(&self) -> Zeroizing<[u8; KEY_BYTES]> {
        self.derive(b"encryption key")
    }

    fn derive(&self, purpose: &[u8]) -> Zeroizing<[u8; KEY_BYTES]> {
        expand(SALT, self.0.as_slice(), purpose)
    }
}

impl FromStr for Secret {
    type Err = SecretTextError;
    fn from_str(text: &str) -> Result<Self, SecretTextError> {
        text::decode(Self::PREFIX, text).map(Self)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A worker's key pair and the control nodes' public key. This authenticates a worker but not a control node.
///
/// The text form has a prefix and a checksum. `Debug` hides the credential, and the private key is zeroed on
/// drop.
///
/// # Examples
///
/// ```
/// use phalanx_transport::{Secret, WorkerCredential};
///
/// // Derive the credential from the cluster secret, and deploy only its text form to workers.
/// let secret = Secret::random();
/// let text = secret.worker_credential().expose();
///
/// // A worker parses the text at startup. The text is not a valid cluster secret.
/// let credential: WorkerCredential = text.parse()?;
/// assert_eq!(credential.expose(), text);
/// assert!(text.parse::<Secret>().is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct WorkerCredential {
    pub(super) seed: Zeroizing<[u8; KEY_BYTES]>,
    pub(super) control_public: [u8; KEY_BYTES],
}

impl WorkerCredential {
    /// The prefix of a worker credential's text form.
    pub const PREFIX: &'static str = "phalanx-worker-";

    /// Returns the credential's text form. Store it where only the worker can read it.
    #[must_use]
    pub fn expose(&self) -> String {
        let mut bytes = Zeroizing::new([0; 2 * KEY_BYTES]);
        bytes[..KEY_BYTES].copy_from_slice(self.seed.as_slice());
        bytes[KEY_BYTES..].copy_from_slice(&self.control_public);
        text::encode(Self::PREFIX, bytes.as_slice())
    }
}

impl FromStr for WorkerCredential {
    type Err = SecretTextError;
    fn from_str(text: &str) -> Result<Self, SecretTextError> {
        let bytes = text::decode::<{ 2 * KEY_BYTES }>(Self::PREFIX, text)?;
        let mut seed = Zeroizing::new([0; KEY_BYTES]);
        let mut control_public = [0; KEY_BYTES];
        seed.copy_from_slice(&bytes[..KEY_BYTES]);
        control_public.copy_from_slice(&bytes[KEY_BYTES..]);
        Ok(Self { seed, control_public })
    }
}

impl fmt::Debug for WorkerCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkerCredential(..)")
    }
}

/// Derives the seed of a node's QUIC stateless reset key from the key seed of the node's role. Because the
/// role's seed is used, a restarted node gets the same key whether it has the cluster secret or only a worker
/// credential.
pub(super) fn reset_seed(role_seed: &[u8; KEY_BYTES]) -> Zeroizing<[u8; KEY_BYTES]> {
    expand(SALT, role_seed, b"stateless reset key")
}

/// Derives `N` bytes for `purpose` from `salt` and the input key `material` with HKDF-SHA-256 (RFC 5869).
pub(super) fn expand<const N: usize>(salt: &[u8], material: &[u8], purpose: &[u8]) -> Zeroizing<[u8; N]> {
    struct Length(usize);
    impl KeyType for Length {
        fn len(&self) -> usize {
            self.0
        }
    }
    let mut out = Zeroizing::new([0; N]);
    Salt::new(HKDF_SHA256, salt)
        .extract(material)
        .expand(&[purpose], Length(N))
        .and_then(|okm| okm.fill(out.as_mut_slice()))
        .expect("HKDF-SHA-256 yields up to 8,160 bytes, and at most 64 are requested");
    out
}

/// Returns the Ed25519 key pair for `seed`.
pub(super) fn pair(seed: &[u8; KEY_BYTES]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a valid Ed25519 seed (RFC 8032)")
}

/// Returns the public key of `pair`.
pub(super) fn public_key(pair: &Ed25519KeyPair) -> [u8; KEY_BYTES] {
    let mut public = [0; KEY_BYTES];
    public.copy_from_slice(pair.public_key().as_ref());
    public
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_forms_round_trip_and_are_not_interchangeable() {
        let secret = Secret::generate(&SystemEntropy::new());
        let worker = secret.worker_credential();
        let again: Secret = secret.expose().parse().unwrap();
        assert_eq!(again.expose(), secret.expose());
        assert_eq!(again.worker_credential().expose(), worker.expose());
        assert_eq!(worker.expose().parse::<WorkerCredential>().unwrap().expose(), worker.expose());
        assert!(worker.expose().parse::<Secret>().is_err());
        assert!(secret.expose().parse::<WorkerCredential>().is_err());
    }

    #[test]
    fn debug_shows_nothing() {
        let secret = Secret::generate(&SystemEntropy::new());
        assert_eq!(format!("{secret:?} {:?}", secret.worker_credential()), "Secret(..) WorkerCredential(..)");
    }

    /// The derivation is part of the wire format, since all versions must derive the same keys. The expected
    /// values come from an independent implementation of HKDF and Ed25519.
    #[test]
    fn keys_are_pinned() {
        let secret = Secret(Zeroizing::new([7; 16]));
        assert_eq!(secret.expose(), "phalanx-secret-a4dqobyha4dqobyha4dqobyha6k5wroa");
        assert_eq!(
            secret.worker_credential().expose(),
            concat!(
                "phalanx-worker-pfkzwlcvjzsz7gkxfsb77sw2lpbli7hxyrpahgyd22htuh7sso5j5nl",
                "bbqz4gsbpqho6yk4jickja3lnomfwvbrxxqnzvqgv7bojifrk2x2qu"
            )
        );
    }
}
