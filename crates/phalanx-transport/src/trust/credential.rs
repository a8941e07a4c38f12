//! The keys with which a node authenticates: the key pairs of its permitted roles or of a certificate, and
//! the public keys of both roles.

use std::fmt;
use std::sync::Arc;

use phalanx_base::{ClusterSeal, Role, SEAL_BYTES};
use ring::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::certificate::{Certificate, CertificateError, SignedCertificate, signed_bytes};
use super::cluster::{ClusterId, ClusterNameError, LocalNode};
use super::login::Login;
use super::secret::{KEY_BYTES, Secret, WorkerCredential, expand, pair, public_key, reset_seed};

/// The length of an Ed25519 signature.
pub(crate) const SIGNATURE_BYTES: usize = 64;

/// The length of the HMAC key for stateless resets: one SHA-256 block.
const RESET_KEY_BYTES: usize = 64;
/// The HKDF salt that separates stateless reset keys from all other keys.
const RESET_SALT: &[u8] = b"phalanx/1 stateless reset";

/// The keys with which a node authenticates, created from a [`Secret`], a [`WorkerCredential`] or a
/// [`Login`]. Cheap to clone.
///
/// A running node can switch keys with [`replace`](Self::replace), which affects all clones. During a secret
/// rotation, a credential holds the keys of two secrets (see [`Secrets`](crate::Secrets)).
#[derive(Clone)]
pub struct Credential(pub(super) Arc<SharedKeys>);

/// The state shared by all clones of a credential: the replaceable keys and the fixed cluster identity.
pub(super) struct SharedKeys {
    /// The keys of the cluster's first secret. The cluster ID is derived from their control public key.
    pub(super) first: Arc<Keys>,
    /// The keys of the current secret, followed by those of an older secret that is still valid.
    pub(super) keys: watch::Sender<Arc<[Arc<Keys>]>>,
}

/// The keys derived from one secret.
pub(super) struct Keys {
    pub(super) control: Option<Ed25519KeyPair>,
    pub(super) worker: Option<Ed25519KeyPair>,
    pub(super) holder: Option<CertificateHolder>,
    /// The key for data that only control nodes may read.
    pub(super) encryption: Option<Zeroizing<[u8; KEY_BYTES]>>,
    pub(super) control_reset: Option<Zeroizing<[u8; KEY_BYTES]>>,
    /// The seed of the QUIC stateless reset key for every node that is not a control node. This includes
    /// nodes that authenticate with a certificate.
    pub(super) worker_reset: Zeroizing<[u8; KEY_BYTES]>,
    pub(super) control_public: [u8; KEY_BYTES],
    /// The workers' public key. `None` for a certificate holder, which connects only to control nodes.
    pub(super) worker_public: Option<[u8; KEY_BYTES]>,
}

/// A key that only the holders of one cluster secret can derive.
#[doc(hidden)]
pub struct EncryptionKey {
    /// The public key of the secret.
    pub id: [u8; KEY_BYTES],
    /// The key.
    pub bytes: Zeroizing<[u8; KEY_BYTES]>,
}

phalanx_base::opaque_debug!(EncryptionKey);

/// A certificate together with its holder's role and key pair.
pub(super) struct CertificateHolder {
    role: Role,
    pair: Ed25519KeyPair,
    signed: SignedCertificate,
}

impl Keys {
    fn holder(&self, role: Role) -> Option<&CertificateHolder> {
        self.holder.as_ref().filter(|holder| holder.role == role)
    }

    fn pair(&self, role: Role) -> Option<&Ed25519KeyPair> {
        match role {
            Role::Control | Role::Operator => self.control.as_ref(),
            Role::Worker => self.worker.as_ref(),
        }
        .or_else(|| self.holder(role).map(|holder| &holder.pair))
    }

    pub(super) fn sign(&self, role: Role, message: &[u8]) -> Option<[u8; SIGNATURE_BYTES]> {
        let mut signature = [0; SIGNATURE_BYTES];
        signature.copy_from_slice(self.pair(role)?.sign(message).as_ref());
        Some(signature)
    }

    fn verify(&self, role: Role, message: &[u8], signature: &[u8]) -> bool {
        let public = match role {
            Role::Control | Role::Operator => Some(&self.control_public),
            Role::Worker => self.worker_public.as_ref(),
        };
        public
            .is_some_and(|public| UnparsedPublicKey::new(&ED25519, public).verify(message, signature).is_ok())
    }
}

impl Credential {
    fn new(keys: Keys) -> Self {
        let keys = Arc::new(keys);
        Self::from_keys(keys.clone(), Arc::new([keys]))
    }

    /// Returns the keys of the current secret.
    pub(super) fn keys(&self) -> Arc<Keys> {
        self.0.keys.borrow()[0].clone()
    }

    /// Replaces this credential's keys with those of `with` for all later handshakes. Existing links stay
    /// open. A control node gradually closes those that were authenticated with a secret whose keys it no
    /// longer has.
    pub fn replace(&self, with: &Self) {
        // Read the keys before locking, because `with` may be a clone of this credential.
        let keys = with.all();
        self.0.keys.send_replace(keys);
    }

    /// Returns a copy that later replacements do not affect, so that a handshake finishes with the keys it
    /// started with.
    pub(crate) fn snapshot(&self) -> Self {
        Self::from_keys(self.0.first.clone(), self.all())
    }

    /// Returns whether this credential can authenticate as `role`.
    #[must_use]
    pub fn may_be(&self, role: Role) -> bool {
        self.keys().pair(role).is_some()
    }

    /// Returns the certificate to present when authenticating as `role`, if any.
    pub(crate) fn certificate(&self, role: Role) -> Option<SignedCertificate> {
        self.keys().holder(role).map(|holder| holder.signed.clone())
    }

    /// Signs a certificate for the cluster named `cluster`.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the certificate or cluster name is invalid, or if this is not a control
    /// node's credential.
    pub fn issue(
        &self,
        cluster: &str,
        certificate: &Certificate,
    ) -> Result<SignedCertificate, CertificateError> {
        self.issue_fields(cluster, certificate.fields()?)
    }

    /// Like [`issue`](Self::issue), but signs arbitrary bytes. Intended for tests of certificate parsing.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the cluster name is invalid or this is not a control node's credential.
    #[doc(hidden)]
    pub fn issue_fields(
        &self,
        cluster: &str,
        fields: Vec<u8>,
    ) -> Result<SignedCertificate, CertificateError> {
        let snapshot = self.snapshot();
        let signed = signed_bytes(cluster, &snapshot.keys().control_public, &fields)?;
        let signature = snapshot.sign(Role::Control, &signed).ok_or(CertificateError::NoKey)?;
        Ok(SignedCertificate::new(fields, &signature))
    }

    /// Verifies that a control node signed the certificate for this cluster, and decodes it. The caller must
    /// check its expiry.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the signature or the contents are invalid.
    pub fn read_passport(
        &self,
        cluster: &str,
        signed: &SignedCertificate,
    ) -> Result<Certificate, CertificateError> {
        for keys in self.all().iter() {
            match signed.read(cluster, &keys.control_public) {
                Err(CertificateError::NotSigned) => {}
                read => return read,
            }
        }
        Err(CertificateError::NotSigned)
    }

    /// Signs `message` as `role`. Returns `None` if the credential does not permit that role.
    pub(crate) fn sign(&self, role: Role, message: &[u8]) -> Option<[u8; SIGNATURE_BYTES]> {
        self.keys().sign(role, message)
    }

    /// Returns whether `signature` was made over `message` with the key of `role`.
    pub(crate) fn verify(&self, role: Role, message: &[u8], signature: &[u8]) -> bool {
        self.all().iter().any(|keys| keys.verify(role, message, signature))
    }

    /// Derives the node's key for QUIC stateless resets (RFC 9000, section 10.3.2). The key is stable across
    /// restarts, so a new process can end the old one's links. It differs between nodes, so one node cannot
    /// be tricked into resetting another's connections.
    pub(crate) fn reset_key(&self, local: &LocalNode) -> Zeroizing<[u8; RESET_KEY_BYTES]> {
        let keys = self.keys();
        let seed = match (local.role, &keys.control_reset) {
            (Role::Control, Some(seed)) => seed,
            _ => &keys.worker_reset,
        };
        let purpose = [local.cluster.as_bytes(), b"\0", local.boot.node.as_str().as_bytes()].concat();
        expand(RESET_SALT, seed.as_slice(), &purpose)
    }

    /// Returns the control public key of the cluster's first secret, from which the cluster ID is derived.
    #[must_use]
    pub fn control_public(&self) -> &[u8; KEY_BYTES] {
        &self.0.first.control_public
    }

    /// Creates a malicious credential for tests. It has only the worker keys, but also signs as a control
    /// node with them.
    #[cfg(test)]
    pub(crate) fn impostor(worker: &WorkerCredential) -> Self {
        let honest = Self::from(worker).keys();
        Self::new(Keys {
            control: Some(pair(&worker.seed)),
            worker: Some(pair(&worker.seed)),
            holder: None,
            encryption: None,
            control_reset: None,
            worker_reset: reset_seed(&worker.seed),
            control_public: honest.control_public,
            worker_public: honest.worker_public,
        })
    }
}

impl ClusterId {
    /// Derives the ID of the cluster with the name `cluster` to which `credential` belongs.
    ///
    /// # Errors
    /// Returns a [`ClusterNameError`] if the name is invalid.
    pub fn derive(cluster: &str, credential: &Credential) -> Result<Self, ClusterNameError> {
        Self::from_public_key(cluster, credential.control_public())
    }
}

impl From<&Secret> for Credential {
    fn from(secret: &Secret) -> Self {
        let control_seed = secret.control_seed();
        let worker_seed = secret.worker_seed();
        let control = pair(&control_seed);
        let worker = pair(&worker_seed);
        let control_public = public_key(&control);
        let worker_public = public_key(&worker);
        Self::new(Keys {
            control: Some(control),
            worker: Some(worker),
            holder: None,
            encryption: Some(secret.encryption_key()),
            control_reset: Some(reset_seed(&control_seed)),
            worker_reset: reset_seed(&worker_seed),
            control_public,
            worker_public: Some(worker_public),
        })
    }
}

impl From<Secret> for Credential {
    fn from(secret: Secret) -> Self {
        Self::from(&secret)
    }
}

impl From<WorkerCredential> for Credential {
    fn from(credential: WorkerCredential) -> Self {
        Self::from(&credential)
    }
}

impl From<&WorkerCredential> for Credential {
    fn from(credential: &WorkerCredential) -> Self {
        let worker = pair(&credential.seed);
        let worker_public = public_key(&worker);
        Self::new(Keys {
            control: None,
            worker: Some(worker),
            holder: None,
            encryption: None,
            control_reset: None,
            worker_reset: reset_seed(&credential.seed),
            control_public: credential.control_public,
            worker_public: Some(worker_public),
        })
    }
}

impl From<&Login> for Credential {
    fn from(login: &Login) -> Self {
        let seed = &login.key().0;
        let holder = CertificateHolder {
            role: login.passport().role,
            pair: pair(seed),
            signed: login.signed().clone(),
        };
        Self::new(Keys {
            control: None,
            worker: None,
            holder: Some(holder),
            encryption: None,
            control_reset: None,
            worker_reset: reset_seed(seed),
            control_public: *login.control_public(),
            worker_public: None,
        })
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match &self.keys().holder {
            _ if self.may_be(Role::Control) => "control and worker",
            Some(_) => "certificate",
            None => "worker",
        };
        write!(f, "Credential({kind})")
    }
}

// Credentials that hold the keys of two secrets during a secret rotation.

/// The domain separator for an old secret's signature over the new secret's public key.
const NEXT_SECRET_LABEL: &[u8] = b"phalanx/1 next secret\0";

/// Returns the message that the old cluster secret signs to vouch for its successor. `next` is the control
/// public key of the new secret.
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

    /// Returns the encryption key of each valid secret, the current one first. A worker or a login has none.
    #[doc(hidden)]
    #[must_use]
    pub fn encryption_keys(&self) -> Vec<EncryptionKey> {
        let key = |keys: &Arc<Keys>| {
            Some(EncryptionKey { id: keys.control_public, bytes: keys.encryption.clone()? })
        };
        self.all().iter().filter_map(key).collect()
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

    /// Signs the current secret's public key with an older secret, which is identified by its public key
    /// `by`. A certificate holder that knows only the older key can then trust the current secret. Returns
    /// `None` if the older secret is no longer valid.
    #[must_use]
    pub fn vouch(&self, by: &[u8; KEY_BYTES]) -> Option<Vec<u8>> {
        let all = self.all();
        let current = self.present_public();
        let older = all.iter().find(|keys| keys.control_public == *by)?;
        Some(older.sign(Role::Control, &next_secret_bytes(&current))?.to_vec())
    }

    /// Returns a credential that holds this credential's current keys, followed by those of `other`. A node
    /// that dials with it tries both.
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

    /// Returns a copy of this credential that holds only the secret that the peer authenticated with, so that
    /// this node responds with the same secret. If no secret matches, the copy holds all of them.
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

    /// Returns the credential of one cluster secret, identified by its [public key](Self::present_public)
    /// `public`. Returns `None` if that secret is no longer valid. This is needed because the holder of an
    /// invitation knows the public key of only one secret, so its certificate must be signed with that
    /// secret.
    #[must_use]
    pub fn of_secret(&self, public: &[u8; KEY_BYTES]) -> Option<Self> {
        self.split_by_secret().into_iter().find(|candidate| candidate.present_public() == *public)
    }
}

// Seals: signatures by the control key for use outside the handshake, bound to a separate label and the
// cluster ID.

/// A domain separator for seals, which are signatures used outside the handshake. It distinguishes them from
/// handshake signatures, which use the same keys.
const SEAL_LABEL: &[u8] = b"phalanx/1 seal\0";

struct Seal {
    credential: Credential,
    context: Vec<u8>,
}

impl Credential {
    /// Returns an object that signs and verifies messages for the cluster named `cluster`, such as discovery
    /// beacons.
    ///
    /// # Errors
    /// Returns a [`ClusterNameError`] if the name is invalid.
    pub fn seal(&self, cluster: &str) -> Result<Arc<dyn ClusterSeal>, ClusterNameError> {
        let id = ClusterId::derive(cluster, self)?;
        let context = [SEAL_LABEL, id.as_bytes()].concat();
        Ok(Arc::new(Seal { credential: self.clone(), context }))
    }
}

impl Seal {
    fn with_context(&self, message: &[u8]) -> Vec<u8> {
        [&self.context, message].concat()
    }
}

impl ClusterSeal for Seal {
    fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        self.credential.sign(Role::Control, &self.with_context(message))
    }

    fn is_sealed(&self, message: &[u8], seal: &[u8]) -> bool {
        self.credential.verify(Role::Control, &self.with_context(message), seal)
    }

    fn seal_by_each(&self, message: &[u8]) -> Vec<[u8; SEAL_BYTES]> {
        let signed = self.with_context(message);
        self.credential.all().iter().filter_map(|keys| keys.sign(Role::Control, &signed)).collect()
    }

    fn lasting(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        self.credential.0.first.sign(Role::Control, &self.with_context(message))
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::SystemEntropy;

    #[test]
    fn replace_affects_clones_but_not_snapshots() {
        let secrets = [(); 2].map(|()| Credential::from(Secret::generate(&SystemEntropy::new())));
        let credential = Credential::from(Secret::generate(&SystemEntropy::new()));
        credential.replace(&secrets[0]);
        let clone = credential.clone();
        let snapshot = credential.clone().snapshot();
        credential.replace(&secrets[1]);
        credential.replace(&clone);
        let sign = |signer: &Credential| signer.sign(Role::Control, b"m").unwrap();
        assert!(secrets[1].verify(Role::Control, b"m", &sign(&clone)));
        assert!(secrets[0].verify(Role::Control, b"m", &sign(&snapshot)));
        assert_ne!(credential.control_public(), secrets[1].control_public(), "the cluster stays the same");
    }

    #[test]
    fn worker_can_verify_seals_but_not_create_them() {
        let secret = Secret::generate(&SystemEntropy::new());
        let full = Credential::from(&secret);
        let worker = Credential::from(secret.worker_credential());
        let seal = full.seal("media").unwrap().seal(b"m").unwrap();
        assert!(worker.seal("media").unwrap().is_sealed(b"m", &seal));
        assert!(!worker.seal("video").unwrap().is_sealed(b"m", &seal), "a seal is bound to its cluster");
        assert!(!worker.seal("media").unwrap().is_sealed(b"n", &seal));
        assert!(!full.verify(Role::Control, b"m", &seal), "a seal is not a valid handshake signature");
        assert_eq!(worker.seal("media").unwrap().seal(b"m"), None);
        assert!(worker.seal("").is_err());
    }

    #[test]
    fn a_worker_credential_signs_as_worker_only_and_verifies_both() {
        let secret = Secret::generate(&SystemEntropy::new());
        let full = Credential::from(&secret);
        let worker = Credential::from(secret.worker_credential());
        assert!(full.may_be(Role::Control) && full.may_be(Role::Worker));
        assert!(!worker.may_be(Role::Control) && worker.may_be(Role::Worker));
        assert_eq!(worker.sign(Role::Control, b"m"), None);
        for role in [Role::Control, Role::Worker] {
            let signature = full.sign(role, b"m").unwrap();
            assert!(worker.verify(role, b"m", &signature));
            assert!(!worker.verify(role, b"n", &signature));
        }
        let signature = worker.sign(Role::Worker, b"m").unwrap();
        assert!(full.verify(Role::Worker, b"m", &signature));
        assert!(!full.verify(Role::Control, b"m", &signature), "the two roles have different keys");
        let local = |name: &str, role| LocalNode {
            cluster: "media".into(),
            boot: Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) },
            role,
        };
        let key = full.reset_key(&local("w", Role::Worker));
        assert_eq!(worker.reset_key(&local("w", Role::Worker)), key);
        assert_ne!(full.reset_key(&local("v", Role::Worker)), key, "each node has its own reset key");
        assert_ne!(
            full.reset_key(&local("w", Role::Control)),
            key,
            "a worker cannot derive a control node's reset key"
        );
        assert_eq!(format!("{full:?} {worker:?}"), "Credential(control and worker) Credential(worker)");
    }
}
