//! Credentials that hold the keys of two secrets during a secret rotation.

use std::fmt;
use std::sync::Arc;

use phalanx_base::Role;
use tokio::sync::watch;

use super::certificate::SignedCertificate;
use super::credential::{Credential, Keys, SharedKeys};
use super::secret::KEY_BYTES;

/// The domain separator for an old secret's signature over the new secret's public key.
const NEXT_SECRET_LABEL: &[u8] = b"phalanx/1 next secret\0";

/// Returns the bytes that a secret signs to vouch for the next secret, whose control public key is `next`.
pub(super) fn next_secret_bytes(next: &[u8; KEY_BYTES]) -> Vec<u8> {
    [NEXT_SECRET_LABEL, next].concat()
}

/// The identifier of a secret: the control public key derived from it.
pub(crate) type SecretId = [u8; KEY_BYTES];

/// A subscription to the key changes of a [`Credential`].
pub struct CredentialChanges(watch::Receiver<Arc<[Arc<Keys>]>>);

impl fmt::Debug for CredentialChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialChanges(..)")
    }
}

impl CredentialChanges {
    /// Waits until the credential's keys have been replaced since the previous call, or since the
    /// subscription was created. Cancellation safe.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            // All clones of the credential are gone, so it can never change.
            std::future::pending().await
        }
    }
}

impl Credential {
    pub(super) fn from_keys(first: Arc<Keys>, keys: Arc<[Arc<Keys>]>) -> Self {
        Self(Arc::new(SharedKeys { first, keys: watch::Sender::new(keys) }))
    }

    /// Returns the keys of every valid secret, the current one first.
    pub(super) fn all(&self) -> Arc<[Arc<Keys>]> {
        self.0.keys.borrow().clone()
    }

    /// Returns the number of secrets whose keys this credential holds, which is two during a rotation.
    #[must_use]
    pub fn secrets(&self) -> usize {
        self.0.keys.borrow().len()
    }

    /// Subscribes to future changes of this credential's keys.
    #[must_use]
    pub fn changes(&self) -> CredentialChanges {
        CredentialChanges(self.0.keys.subscribe())
    }

    /// Returns whether both credentials belong to the same cluster, judged by the cluster's first secret.
    #[must_use]
    pub fn is_of_cluster(&self, other: &Self) -> bool {
        self.control_public() == other.control_public()
    }

    /// Returns the public key of the current secret, with which control nodes sign.
    #[must_use]
    pub fn present_public(&self) -> [u8; KEY_BYTES] {
        self.keys().control_public
    }

    /// Signs the current public key with the secret whose public key is `by`. This lets a certificate holder,
    /// which knows only one key, trust the new secret. Returns `None` if that secret is no longer valid.
    #[must_use]
    pub fn vouch(&self, by: &[u8; KEY_BYTES]) -> Option<Vec<u8>> {
        let (all, current) = (self.all(), self.present_public());
        let older = all.iter().find(|keys| keys.control_public == *by)?;
        Some(older.sign(Role::Control, &next_secret_bytes(&current))?.to_vec())
    }

    /// Returns a credential with this one's current keys followed by those of `other`. A dialler tries both.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        Self::from_keys(self.0.first.clone(), Arc::new([self.keys(), other.keys()]))
    }

    /// Splits the credential into one per secret, the current one first. A dialler authenticates with one at
    /// a time.
    pub(crate) fn split_by_secret(&self) -> Vec<Self> {
        self.all().iter().map(|keys| self.only(keys)).collect()
    }

    fn only(&self, keys: &Arc<Keys>) -> Self {
        Self::from_keys(self.0.first.clone(), Arc::new([keys.clone()]))
    }

    /// Returns a credential with only the secret that the peer used, so that the response uses the same one.
    /// Keeps all secrets if none matches.
    pub(crate) fn used_by(
        &self,
        cluster: &str,
        presented: Option<&SignedCertificate>,
        signed: &[u8],
        signature: &[u8],
    ) -> Self {
        if self.secrets() == 1 {
            return self.clone();
        }
        let is_match = |candidate: &Self| match presented {
            Some(presented) => candidate.read_passport(cluster, presented).is_ok(),
            None => [Role::Control, Role::Worker]
                .into_iter()
                .any(|role| candidate.verify(role, signed, signature)),
        };
        self.split_by_secret().into_iter().find(is_match).unwrap_or_else(|| self.clone())
    }

    /// Returns whether the secret `secret_id` is still valid for this credential.
    pub(crate) fn has_secret(&self, secret_id: &SecretId) -> bool {
        self.0.keys.borrow().iter().any(|keys| keys.control_public == *secret_id)
    }

    /// Returns the credential for the secret with the [public key](Self::present_public) `public`, or `None`
    /// if that secret is no longer valid. An invitation's holder knows only one secret's key, and needs a
    /// certificate signed by that secret.
    #[must_use]
    pub fn of_secret(&self, public: &[u8; KEY_BYTES]) -> Option<Self> {
        self.split_by_secret().into_iter().find(|candidate| candidate.present_public() == *public)
    }
}
