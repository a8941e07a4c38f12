//! Operators' bearer tokens, for protocols without the certificate handshake, such as HTTP. Control nodes
//! sign them, and no node stores a token's text.

use std::time::Duration;

use futures_util::FutureExt;
use phalanx_base::{NodeId, SEAL_BYTES, hex};
use phalanx_transport::{CertificateError, Permissions};
use serde::{Deserialize, Serialize};
use tokio::task::unconstrained;

use super::record::Record;
use super::{CERTIFICATE_LIFETIME, CertificateChangeError, Certificates};

/// The prefix of every token, so that people and secret scanners can recognize it. A new format gets a new
/// number.
const PREFIX: &str = "phalanx-token-1-";

/// The domain separator that distinguishes tokens from everything else that control nodes sign.
const LABEL: &[u8] = b"phalanx operator token 1\0";

/// The maximum length of a token, which allows for sixteen class names of maximum length.
const TOKEN_BYTES_MAX: usize = 3_072;

/// The claims in an operator's bearer token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperatorToken {
    /// The operator's name.
    pub name: NodeId,
    /// The operator's permissions.
    pub rights: Permissions,
    /// When the token was issued, in milliseconds since the Unix epoch.
    pub issued_unix_ms: u64,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
}

impl Certificates {
    /// The maximum lifetime of a token: 30 days, the same as an operator's certificate.
    pub const TOKEN_LIFE_MAX: Duration = CERTIFICATE_LIFETIME;

    /// Creates a bearer token for the operator `name`, and returns its text and claims. Keep the text secret.
    /// [`revoke`](Self::revoke) invalidates the token, as does a later certificate for the same name.
    ///
    /// The token is not recorded. Prefer [`issue_token`](Self::issue_token).
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the token cannot be signed.
    pub fn make_token(
        &self,
        name: &NodeId,
        permissions: Permissions,
        life: Duration,
    ) -> Result<(String, OperatorToken), CertificateChangeError> {
        let (now, _) = self.registry.time();
        let issued_unix_ms = Record::next_after(self.registry.record(name.as_str()).as_ref(), now);
        self.sign_token(name, permissions, issued_unix_ms, life)
    }

    pub(super) fn sign_token(
        &self,
        name: &NodeId,
        permissions: Permissions,
        issued_unix_ms: u64,
        life: Duration,
    ) -> Result<(String, OperatorToken), CertificateChangeError> {
        let until_unix_ms = self.until(life.min(Self::TOKEN_LIFE_MAX));
        let token = OperatorToken { name: name.clone(), rights: permissions, issued_unix_ms, until_unix_ms };
        let mut bytes = postcard::to_vec(&token).map_err(|_| CertificateError::Malformed)?;
        let seal = self.credential.seal(&self.cluster).map_err(CertificateError::from)?;
        let sealed = seal.seal(&[LABEL, &bytes].concat()).ok_or(CertificateError::NoKey)?;
        bytes.extend_from_slice(&sealed);
        Ok((PREFIX.to_owned() + &hex::encode(&bytes), token))
    }

    /// Parses a token and verifies that a control node of this cluster signed it. Returns `None` for any
    /// other text. This takes tens of microseconds, so rate-limit calls for unauthenticated peers. Use
    /// [`check_token`](Self::check_token) to check for expiry and revocation. The result holds only until the
    /// token's secret is retired, so do not cache it across a change of secrets.
    #[must_use]
    pub fn read_token(&self, text: &str) -> Option<OperatorToken> {
        let bytes = hex::decode(text.strip_prefix(PREFIX).filter(|digits| digits.len() <= TOKEN_BYTES_MAX)?)?;
        let (fields, sealed) = bytes.split_last_chunk::<SEAL_BYTES>()?;
        let seal = self.credential.seal(&self.cluster).ok()?;
        if !seal.is_sealed(&[LABEL, fields].concat(), sealed) {
            return None;
        }
        match postcard::take_from_bytes(fields) {
            Ok((token, [])) => Some(token),
            _ => None,
        }
    }

    /// Returns a function that reports whether the node's secrets have changed since it was last called.
    #[doc(hidden)]
    pub fn watch_secrets(&self) -> Box<dyn FnMut() -> bool + Send> {
        let mut changes = self.credential.changes();
        // An exhausted task budget must not hide a change.
        Box::new(move || unconstrained(changes.next()).now_or_never().is_some())
    }

    /// Checks that a token has not expired or been revoked.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError::Void`] with a message that gives the reason and what to do, or
    /// [`CertificateChangeError::NotCaughtUp`] if this node cannot check tokens yet.
    pub fn check_token(&self, token: &OperatorToken) -> Result<(), CertificateChangeError> {
        if !self.registry.is_known() {
            return Err(CertificateChangeError::NotCaughtUp);
        }
        let Err(reason) = self.validate_token(token) else { return Ok(()) };
        let message =
            format!("the token of {} {reason}; create a new one with `phalanx token create`", token.name);
        Err(CertificateChangeError::Void(message))
    }

    /// Waits a few seconds at most until this node can check tokens. Call this before
    /// [`check_token`](Self::check_token) to avoid refusing a token just after the node's first start.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError::NotCaughtUp`] on timeout.
    pub async fn wait_ready(&self) -> Result<(), CertificateChangeError> {
        self.registry.wait_known().await.then_some(()).ok_or(CertificateChangeError::NotCaughtUp)
    }
}
