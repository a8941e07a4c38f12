//! A worker's own certificate: how it is stored, and how the worker gets the next one from a control node.
//!
//! An invited worker first authenticates with its invitation. Its control node then requests a public key,
//! and the worker generates a key pair whose private key never leaves it. The worker persists the certificate
//! for that key before it confirms receipt. The invitation stays valid until then.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use phalanx_base::Entropy;
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_transport::{CertificateKey, CertificateKind, Credential, Login, SignedCertificate};
use serde::{Deserialize, Serialize};

use crate::runtime::environment::Environment;
use crate::runtime::store::{Store, StoreError};
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;

/// The close code for a link whose certificate is not valid. The close message says why, and what to do.
pub(crate) const CERTIFICATE_INVALID: u16 = 4;

/// The close code for a link that was authenticated with a retired secret. The detail text says what to do.
pub(crate) const SECRET_RETIRED: u16 = 5;

crate::builtin_class! {
    /// The class that delivers certificates. Only workers that joined with an invitation have it.
    pub(crate) CertificateClass = "phalanx.passport"
}

/// The format number that begins each request and response. A new format needs a new number.
const FORMAT: u8 = 1;

/// A control node's request to a worker about the worker's certificate. The variant order is part of the wire
/// format, so add new ones at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CertificateRequest {
    /// Requests the public key that the next certificate should be issued for.
    Key,
    /// Installs this signed certificate.
    Install(Vec<u8>),
    /// Installs a certificate that is signed with a new cluster secret.
    InstallWithNewSecret {
        /// The signed certificate.
        certificate: Vec<u8>,
        /// The control public key that is derived from the new cluster secret.
        control_public: [u8; 32],
        /// The old secret's signature over the new public key.
        signature: Vec<u8>,
    },
}

/// A worker's response to a [`CertificateRequest`]. The variant order is part of the wire format, so add new
/// ones at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CertificateResponse {
    /// The key that the next certificate should be issued for.
    Key {
        /// The public key.
        key: [u8; 32],
        /// A signature over `key`, made with the key that the worker currently authenticates with.
        signature: Vec<u8>,
    },
    /// The worker has persisted the certificate.
    Installed,
    /// The worker did not install the certificate, for this reason.
    Refused(String),
}

macro_rules! message {
    ($($type:ident),*) => {$(
        impl $type {
            pub(crate) fn encode(&self) -> Bytes {
                postcard::serialize_with_flavor(self, vec![FORMAT])
                    .expect("the message contains only bytes and strings, which always encode")
                    .into()
            }

            pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
                postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
            }
        }
    )*};
}

message!(CertificateRequest, CertificateResponse);

/// A worker's own login, and the handler of requests to renew its certificate. Cheap to clone.
#[derive(Clone)]
pub(crate) struct WorkerCertificate(Arc<Inner>);

struct Inner {
    credential: Credential,
    storing: StoreWriter,
    entropy: Arc<dyn Entropy>,
    state: Mutex<State>,
}

struct State {
    login: Login,
    /// The generated key for which no certificate has arrived yet.
    pending_key: Option<CertificateKey>,
}

impl WorkerCertificate {
    /// Loads the certificate that the worker has stored, or falls back to `invitation`. The node
    /// authenticates with `credential`, which is updated now and whenever the certificate changes.
    pub(crate) fn load(
        invitation: Login,
        credential: &Credential,
        storing: &StoreWriter,
        environment: &Environment,
    ) -> Result<Self, StoreError> {
        let login = initial_login(invitation, environment.store.as_ref())?;
        credential.replace(&Credential::from(&login));
        Ok(Self::new(login, credential.clone(), storing.clone(), environment.entropy.clone()))
    }

    fn new(login: Login, credential: Credential, storing: StoreWriter, entropy: Arc<dyn Entropy>) -> Self {
        let state = Mutex::new(State { login, pending_key: None });
        Self(Arc::new(Inner { credential, storing, entropy, state }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the key for the next certificate. A worker that already has a certificate keeps its key, and
    /// an invited one generates a new key.
    fn key(&self) -> CertificateResponse {
        let mut state = self.state();
        let key = match state.login.passport().kind {
            CertificateKind::Passport => state.login.passport().key,
            _ => state.pending_key.get_or_insert_with(|| CertificateKey::generate(&*self.0.entropy)).public(),
        };
        CertificateResponse::Key { key, signature: state.login.choose_key(&key) }
    }

    async fn install(
        &self,
        certificate: &[u8],
        new_secret: Option<(&[u8; 32], &[u8])>,
    ) -> Result<(), String> {
        let next = self.verify(certificate, new_secret)?;
        let text = next.expose().into_bytes();
        self.0.storing.put(stored::LOGIN, text);
        self.0.storing.wait_idle().await;
        if self.0.storing.is_behind(stored::LOGIN) {
            return Err("the worker cannot store the certificate: see its notices".to_owned());
        }
        let mut state = self.state();
        let credential = Credential::from(&next);
        // Some control nodes may not know the new secret yet, so keep the old credential as a fallback.
        let former = new_secret.map(|_| credential.or(&Credential::from(&state.login)));
        self.0.credential.replace(former.as_ref().unwrap_or(&credential));
        (state.login, state.pending_key) = (next, None);
        Ok(())
    }

    /// Verifies a certificate and returns a login that uses it. The certificate must be signed by the
    /// cluster, name this worker, and be no older than the current certificate.
    fn verify(&self, certificate: &[u8], new_secret: Option<(&[u8; 32], &[u8])>) -> Result<Login, String> {
        let signed = SignedCertificate::from_bytes(certificate).ok_or("the certificate is too long")?;
        let state = self.state();
        let (current, pending_key) = (&state.login, &state.pending_key);
        let next = match (new_secret, pending_key) {
            (Some(new_secret), _) => current.by_next_secret(new_secret, signed, pending_key.clone()),
            (None, Some(key)) => current.with_passport(signed, key.clone()),
            (None, None) => current.renewed(signed),
        };
        let next = next.map_err(|error| error.to_string())?;
        let (old, new) = (current.passport(), next.passport());
        let is_mine = (&old.name, old.role, CertificateKind::Passport) == (&new.name, new.role, new.kind);
        if !is_mine || new.issued_unix_ms < old.issued_unix_ms {
            return Err("the certificate is not for this worker, or is older than its current one".to_owned());
        }
        Ok(next)
    }
}

impl JobHandler<CertificateClass> for WorkerCertificate {
    async fn request(&self, cx: RequestContext, request: Bytes) -> Result<Bytes, Nothing> {
        let response = match CertificateRequest::decode(&request) {
            Some(CertificateRequest::Key) => self.key(),
            Some(CertificateRequest::Install(certificate)) => {
                install_response(self.install(&certificate, None).await)
            }
            Some(CertificateRequest::InstallWithNewSecret { certificate, control_public, signature }) => {
                install_response(self.install(&certificate, Some((&control_public, &signature))).await)
            }
            None => return cx.refuse().await,
        };
        Ok(response.encode())
    }
}

fn install_response(outcome: Result<(), String>) -> CertificateResponse {
    outcome.map_or_else(CertificateResponse::Refused, |()| CertificateResponse::Installed)
}

/// Returns the login that a worker starts with: its stored certificate if it has one, or else the given
/// invitation. A newer invitation replaces an older certificate, for example after a revocation.
fn initial_login(given: Login, store: &dyn Store) -> Result<Login, StoreError> {
    let (name, cluster) = (given.passport().name.clone(), given.cluster().to_owned());
    let stored_login = kept_login(store)?
        .filter(|stored_login| stored_login.cluster() == cluster && stored_login.passport().name == name);
    let is_later =
        |stored_login: &Login| stored_login.passport().issued_unix_ms >= given.passport().issued_unix_ms;
    Ok(stored_login.filter(is_later).unwrap_or(given))
}

/// Reads the login that a worker received from its cluster and saved in `store`. With this login, the worker
/// can start even if its original invitation is gone. Returns `None` if no login is stored, or if it was
/// written in a newer version's format.
///
/// # Errors
/// Returns [`StoreError`] if the store cannot be read.
pub fn kept_login(store: &dyn Store) -> Result<Option<Login>, StoreError> {
    let text = store.read(stored::LOGIN)?.and_then(|bytes| String::from_utf8(bytes).ok());
    Ok(text.and_then(|text| text.parse().ok()))
}

#[cfg(test)]
mod tests {
    use phalanx_base::{NodeId, Role};
    use phalanx_transport::{Certificate, Secret, SystemEntropy};

    use super::*;
    use crate::runtime::notice::NoticeRegistry;
    use crate::runtime::spawn::NodeSpawn;

    struct Fixture {
        control: Credential,
        own: WorkerCertificate,
        credential: Credential,
        environment: Environment,
        invitation: Login,
    }

    impl Fixture {
        fn new() -> Self {
            let control = Credential::from(Secret::generate(&SystemEntropy::new()));
            let environment = Environment::real().unwrap();
            let key = CertificateKey::generate(&SystemEntropy::new());
            let signed = signed(&control, "camera-7", CertificateKind::Invitation, key.public(), 100);
            let invitation = Login::new("media", *control.control_public(), signed, key, Vec::new()).unwrap();
            let credential = Credential::from(&invitation);
            let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
            let storing = StoreWriter::new(&environment, spawn, NoticeRegistry::default());
            let entropy = environment.entropy.clone();
            let own = WorkerCertificate::new(invitation.clone(), credential.clone(), storing, entropy);
            Self { control, own, credential, environment, invitation }
        }

        fn key(&self) -> [u8; 32] {
            let CertificateResponse::Key { key, signature } = self.own.key() else {
                panic!("expected a key response")
            };
            assert!(self.own.state().login.passport().has_chosen(&key, &signature));
            key
        }
    }

    fn signed(
        control: &Credential,
        name: &str,
        kind: CertificateKind,
        key: [u8; 32],
        issued: u64,
    ) -> SignedCertificate {
        let certificate =
            Certificate::of_worker(kind, NodeId::new(name).unwrap(), key).issued(issued, u64::MAX);
        control.issue("media", &certificate).unwrap()
    }

    #[tokio::test]
    async fn worker_installs_and_persists_only_valid_certificates() {
        let fixture = Fixture::new();
        let key = fixture.key();
        assert_eq!(fixture.key(), key, "every request returns the same key");
        let certificate = |name, key, issued| {
            signed(&fixture.control, name, CertificateKind::Passport, key, issued).as_bytes().to_vec()
        };
        let other_cluster = Credential::from(Secret::generate(&SystemEntropy::new()));
        let wrong = [
            certificate("camera-8", key, 101),
            certificate("camera-7", [7; 32], 101),
            certificate("camera-7", key, 99),
            signed(&fixture.control, "camera-7", CertificateKind::Invitation, key, 101).as_bytes().to_vec(),
            signed(&other_cluster, "camera-7", CertificateKind::Passport, key, 101).as_bytes().to_vec(),
            vec![0; 5_000],
        ];
        for certificate in wrong {
            assert!(fixture.own.install(&certificate, None).await.is_err());
        }
        assert!(kept_login(fixture.environment.store.as_ref()).unwrap().is_none());
        for issued in [101, 102] {
            fixture.own.install(&certificate("camera-7", key, issued), None).await.unwrap();
            let kept = kept_login(fixture.environment.store.as_ref()).unwrap().unwrap();
            assert_eq!((kept.passport().key, kept.passport().issued_unix_ms), (key, issued));
            assert_eq!(fixture.key(), key, "the key does not change");
        }
        assert!(fixture.credential.may_be(Role::Worker));
        let next = initial_login(fixture.invitation.clone(), fixture.environment.store.as_ref()).unwrap();
        assert_eq!(next.passport().kind, CertificateKind::Passport, "the invitation is used up");
        let other = CertificateKey::generate(&SystemEntropy::new());
        let again = signed(&fixture.control, "camera-7", CertificateKind::Invitation, other.public(), 103);
        let again = fixture.invitation.with_passport(again, other).unwrap();
        let next = initial_login(again, fixture.environment.store.as_ref()).unwrap();
        assert_eq!(
            next.passport().kind,
            CertificateKind::Invitation,
            "a newer invitation replaces the certificate"
        );
    }

    #[tokio::test]
    async fn certificate_from_a_new_secret_needs_the_old_secrets_signature() {
        let fixture = Fixture::new();
        let (key, old) = (fixture.key(), fixture.control.present_public());
        let secret = Secret::generate(&SystemEntropy::new());
        let control = Credential::from(secret.clone()).or(&fixture.control);
        let certificate = signed(&control, "camera-7", CertificateKind::Passport, key, 101);
        let (next, signature) = (control.present_public(), control.vouch(&old).unwrap());
        let other_cluster = Credential::from(secret);
        assert_eq!(other_cluster.vouch(&old), None);
        let forged = other_cluster.vouch(&next).unwrap();
        assert!(fixture.own.install(certificate.as_bytes(), None).await.is_err());
        assert!(fixture.own.install(certificate.as_bytes(), Some((&next, &forged))).await.is_err());
        fixture.own.install(certificate.as_bytes(), Some((&next, &signature))).await.unwrap();
        assert_eq!((fixture.credential.present_public(), fixture.credential.secrets()), (next, 2));
        let kept = kept_login(fixture.environment.store.as_ref()).unwrap().unwrap();
        assert_eq!(Credential::from(&kept).present_public(), next, "the stored login uses the new secret");
    }

    #[test]
    fn wire_format_is_stable() {
        let key = CertificateResponse::Key { key: [7; 32], signature: vec![9] };
        assert_eq!(key.encode()[..], [&[1, 0][..], &[7; 32], &[1, 9]].concat());
        assert_eq!(CertificateResponse::decode(&key.encode()), Some(key));
        assert_eq!(CertificateResponse::Installed.encode()[..], [1, 1]);
        assert_eq!(CertificateResponse::Refused("a".to_owned()).encode()[..], [1, 2, 1, b'a']);
        assert_eq!(CertificateRequest::Key.encode()[..], [1, 0]);
        assert_eq!(CertificateRequest::Install(vec![9]).encode()[..], [1, 1, 1, 9]);
        let next = CertificateRequest::InstallWithNewSecret {
            certificate: vec![9],
            control_public: [7; 32],
            signature: vec![8],
        };
        assert_eq!(next.encode()[..], [&[1, 2, 1, 9][..], &[7; 32], &[1, 8]].concat());
        assert_eq!(CertificateRequest::decode(&[2, 0]), None);
    }
}
