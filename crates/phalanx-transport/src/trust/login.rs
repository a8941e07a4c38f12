//! Logins and invitations. Each holds an operator's or worker's certificate, its private key and the
//! cluster's addresses.

use std::fmt;
use std::str::FromStr;

use phalanx_base::Address;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::passport::{Passport, PassportError, PassportKey, PassportKind, SignedPassport, next_key_bytes};
use super::secret::{KEY_BYTES, pair};
use super::several::next_secret_bytes;
use super::text::{self, SecretTextError};

/// The maximum number of control node addresses in a login.
const ADDRESSES_MAX: usize = 16;

/// The maximum size of a serialized login before it is encoded as text.
const BYTES_MAX: usize = 8 << 10;

/// A certificate and its private key, with which an operator or worker authenticates to one cluster.
///
/// The text form of a login must be kept secret. An invitation is secret too, but can be used only once and
/// expires within minutes.
#[derive(Clone)]
pub struct Login {
    cluster: String,
    control_public: [u8; KEY_BYTES],
    signed: SignedPassport,
    passport: Passport,
    key: PassportKey,
    addresses: Vec<Address>,
}

/// The serialized fields of a login's text form.
#[derive(Serialize, Deserialize)]
struct Kept {
    cluster: String,
    control_public: [u8; KEY_BYTES],
    passport: Vec<u8>,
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
    Passport(#[from] PassportError),
}

impl Login {
    /// The prefix of a login's text form.
    pub const PREFIX: &'static str = "phalanx-login-";
    /// The prefix of an invitation's text form.
    pub const INVITATION_PREFIX: &'static str = "phalanx-invitation-";

    /// Creates a login from a certificate and its private key. Only the first sixteen addresses are kept.
    ///
    /// # Errors
    /// Returns a [`PassportError`] if the certificate was signed by another cluster or belongs to another
    /// key.
    pub fn new(
        cluster: &str,
        control_public: [u8; KEY_BYTES],
        signed: SignedPassport,
        key: PassportKey,
        mut addresses: Vec<Address>,
    ) -> Result<Self, PassportError> {
        let passport = signed.read(cluster, &control_public)?;
        if passport.key != key.public() {
            return Err(PassportError::OtherKey);
        }
        addresses.truncate(ADDRESSES_MAX);
        Ok(Self { cluster: cluster.to_owned(), control_public, signed, passport, key, addresses })
    }

    /// Returns a copy of this login with a different certificate and key, after redeeming an invitation or
    /// renewing a certificate.
    ///
    /// # Errors
    /// Returns a [`PassportError`] if the certificate was signed by another cluster or belongs to another
    /// key.
    pub fn with_passport(&self, signed: SignedPassport, key: PassportKey) -> Result<Self, PassportError> {
        Self::new(&self.cluster, self.control_public, signed, key, self.addresses.clone())
    }

    /// Returns a copy of this login with a newer certificate for the same key.
    ///
    /// # Errors
    /// Returns a [`PassportError`] if the certificate was signed by another cluster or belongs to another
    /// key.
    pub fn renewed(&self, signed: SignedPassport) -> Result<Self, PassportError> {
        self.with_passport(signed, self.key.clone())
    }

    /// Returns a copy of this login for the cluster's new secret. `signature` must show that the secret this
    /// login knows has [vouched](crate::Credential::vouch) for the new `control_public`. The certificate is
    /// for `key`, or for the current key if that is `None`.
    ///
    /// # Errors
    /// Returns a [`PassportError`] if the signature or the certificate is invalid.
    pub fn by_next_secret(
        &self,
        (control_public, word): (&[u8; KEY_BYTES], &[u8]),
        signed: SignedPassport,
        key: Option<PassportKey>,
    ) -> Result<Self, PassportError> {
        let vouched = UnparsedPublicKey::new(&ED25519, &self.control_public);
        vouched.verify(&next_secret_bytes(control_public), word).map_err(|_| PassportError::NotSigned)?;
        let key = key.unwrap_or_else(|| self.key.clone());
        Self::new(&self.cluster, *control_public, signed, key, self.addresses.clone())
    }

    /// Signs `next` to request it as the public key of the holder's next certificate. The holder keeps the
    /// matching private key. See [`Passport::has_chosen`].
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
    pub fn passport(&self) -> &Passport {
        &self.passport
    }

    /// Returns the secret text form, to be stored in a file that only its owner can read. The name
    /// discourages accidental use.
    #[must_use]
    pub fn expose(&self) -> String {
        let mut kept = Kept {
            cluster: self.cluster.clone(),
            control_public: self.control_public,
            passport: self.signed.as_bytes().to_vec(),
            seed: *self.key.0,
            addresses: self.addresses.clone(),
        };
        let bytes = postcard::to_stdvec(&kept).map(Zeroizing::new);
        zeroize::Zeroize::zeroize(&mut kept.seed);
        text::encode(
            self.prefix(),
            &bytes.expect("postcard can always serialize the strings and bytes of a login"),
        )
    }

    fn prefix(&self) -> &'static str {
        match self.passport.kind {
            PassportKind::Passport => Self::PREFIX,
            PassportKind::Invitation => Self::INVITATION_PREFIX,
        }
    }

    pub(super) fn control_public(&self) -> &[u8; KEY_BYTES] {
        &self.control_public
    }

    pub(super) fn key(&self) -> &PassportKey {
        &self.key
    }

    pub(super) fn signed(&self) -> &SignedPassport {
        &self.signed
    }
}

impl FromStr for Login {
    type Err = LoginError;
    /// Parses a login, ignoring the line breaks and quotes that mail clients and editors add.
    fn from_str(text: &str) -> Result<Self, LoginError> {
        let is_added = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '`' | '\u{feff}' | '\0');
        let text = Zeroizing::new(text.chars().filter(|c| !is_added(*c)).collect::<String>());
        let is_invitation = text.to_ascii_lowercase().starts_with(Self::INVITATION_PREFIX);
        let prefix = if is_invitation { Self::INVITATION_PREFIX } else { Self::PREFIX };
        let bytes = text::decode_any(prefix, &text, BYTES_MAX)?;
        let Ok((Kept { cluster, control_public, passport, seed, addresses }, [])) =
            postcard::take_from_bytes(&bytes)
        else {
            return Err(LoginError::Form);
        };
        let signed = SignedPassport::from_bytes(&passport).ok_or(LoginError::Form)?;
        let key = PassportKey(Zeroizing::new(seed));
        let login = Self::new(&cluster, control_public, signed, key, addresses)?;
        if login.prefix() == prefix { Ok(login) } else { Err(LoginError::Form) }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({} of {})", self.passport.name, self.cluster)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;

    use super::super::rights::{Right, Rights};
    use super::*;
    use crate::{Credential, Secret, SystemEntropy};

    fn login(kind: PassportKind) -> Login {
        let control = Credential::from(Secret::generate(&SystemEntropy::new()));
        let key = PassportKey::generate(&SystemEntropy::new());
        let name = NodeId::new("night").unwrap();
        let passport = Passport::of_operator(kind, name, key.public(), Rights::new(Right::Read)).issued(1, 2);
        let signed = control.issue("media", &passport).unwrap();
        let address = "phalanx://a:7000".parse().unwrap();
        Login::new("media", *control.control_public(), signed, key, vec![address]).unwrap()
    }

    #[test]
    fn it_survives_as_text_however_it_was_sent() {
        for kind in [PassportKind::Passport, PassportKind::Invitation] {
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
    fn an_invitation_is_not_passed_off_as_a_login() {
        let (login, other) = (login(PassportKind::Invitation), login(PassportKind::Passport));
        let bytes = text::decode_any(Login::INVITATION_PREFIX, &login.expose(), BYTES_MAX).unwrap();
        assert_eq!(text::encode(Login::PREFIX, &bytes).parse::<Login>().err(), Some(LoginError::Form));
        let mixed = login.with_passport(other.signed.clone(), other.key.clone());
        assert_eq!(mixed.err(), Some(PassportError::NotSigned), "the certificate belongs to another cluster");
        let taken = login.with_passport(login.signed.clone(), other.key);
        assert_eq!(taken.err(), Some(PassportError::OtherKey));
    }
}
