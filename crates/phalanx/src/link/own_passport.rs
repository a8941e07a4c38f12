//! A worker's own certificate: how it is stored, and how the worker gets the next one from a control node.
//!
//! An invited worker first authenticates with its invitation. Its control node then requests a public key,
//! and the worker generates a key pair whose private key never leaves it. The worker persists the certificate
//! for that key before it confirms receipt. The invitation stays valid until then.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use phalanx_base::Entropy;
use phalanx_jobs::{JobHandler, Nothing, PassportQuestions, RequestContext};
use phalanx_transport::{Credential, Login, PassportKey, PassportKind, SignedPassport};
use serde::{Deserialize, Serialize};

use crate::runtime::environment::Environment;
use crate::runtime::store::{Store, StoreError};
use crate::runtime::stored;
use crate::runtime::storing::Storing;

/// The format number that begins each request and response. A new format needs a new number.
const FORM: u8 = 1;

/// A control node's request to a worker about the worker's certificate. The variant order is part of the wire
/// format, so add new ones at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PassportAsked {
    /// Requests the public key that the next certificate should be issued for.
    Key,
    /// Installs this signed certificate.
    Take(Vec<u8>),
    /// Installs a certificate that is signed with a new cluster secret.
    TakeByNextSecret {
        /// The signed certificate.
        passport: Vec<u8>,
        /// The public key of the new secret.
        control_public: [u8; 32],
        /// The old secret's signature over the new public key.
        word: Vec<u8>,
    },
}

/// A worker's response to a [`CertificateRequest`]. The variant order is part of the wire format, so add new
/// ones at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PassportTold {
    /// The key that the next certificate should be issued for.
    Key {
        /// The public key.
        key: [u8; 32],
        /// A signature over `key`, made with the key that the worker currently authenticates with.
        proof: Vec<u8>,
    },
    /// The worker has persisted the certificate.
    Taken,
    /// The worker did not install the certificate, for this reason.
    Refused(String),
}

macro_rules! message {
    ($($type:ident),*) => {$(
        impl $type {
            pub(crate) fn encode(&self) -> Bytes {
                postcard::to_extend(self, vec![FORM])
                    .expect("the message contains only bytes and strings, which always encode")
                    .into()
            }

            pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
                postcard::from_bytes(bytes.strip_prefix(&[FORM])?).ok()
            }
        }
    )*};
}

message!(PassportAsked, PassportTold);

/// A worker's own login, and the handler of requests to renew its certificate. Cheap to clone.
#[derive(Clone)]
pub(crate) struct OwnPassport(Arc<Inner>);

struct Inner {
    credential: Credential,
    storing: Storing,
    entropy: Arc<dyn Entropy>,
    state: Mutex<State>,
}

struct State {
    login: Login,
    /// The generated key for which no certificate has arrived yet.
    wanted: Option<PassportKey>,
}

impl OwnPassport {
    /// Loads the login of a worker that starts with `invitation`. Updates `credential`, with which the node
    /// authenticates, now and whenever the certificate changes.
    pub(crate) fn begin(
        invitation: Login,
        credential: &Credential,
        storing: &Storing,
        environment: &Environment,
    ) -> Result<Self, StoreError> {
        let login = present(invitation, environment.store.as_ref())?;
        credential.replace(&Credential::from(&login));
        Ok(Self::new(login, credential.clone(), storing.clone(), environment.entropy.clone()))
    }

    fn new(login: Login, credential: Credential, storing: Storing, entropy: Arc<dyn Entropy>) -> Self {
        let state = Mutex::new(State { login, wanted: None });
        Self(Arc::new(Inner { credential, storing, entropy, state }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the key for the next certificate. A worker that already has a certificate keeps its key, and
    /// an invited one generates a new key.
    fn key(&self) -> PassportTold {
        let mut state = self.state();
        let key = match state.login.passport().kind {
            PassportKind::Passport => state.login.passport().key,
            _ => state.wanted.get_or_insert_with(|| PassportKey::generate(&*self.0.entropy)).public(),
        };
        PassportTold::Key { key, proof: state.login.choose_key(&key) }
    }

    async fn take(&self, passport: &[u8], by: Option<(&[u8; 32], &[u8])>) -> Result<(), String> {
        let next = self.read(passport, by)?;
        let text = next.expose().into_bytes();
        self.0.storing.keep(stored::LOGIN, text);
        self.0.storing.attempted().await;
        if self.0.storing.is_behind(stored::LOGIN) {
            return Err("the worker cannot store the certificate: see its notices".to_owned());
        }
        let mut state = self.state();
        let credential = Credential::from(&next);
        // Some control nodes may not know the new secret yet, so keep the old credential as a fallback.
        let former = by.map(|_| credential.or(&Credential::from(&state.login)));
        self.0.credential.replace(former.as_ref().unwrap_or(&credential));
        (state.login, state.wanted) = (next, None);
        Ok(())
    }

    /// Verifies a certificate and returns the login that uses it. It must be signed by the cluster, name this
    /// worker, and be no older than the current one.
    fn read(&self, passport: &[u8], by: Option<(&[u8; 32], &[u8])>) -> Result<Login, String> {
        let signed = SignedPassport::from_bytes(passport).ok_or("the certificate is too long")?;
        let state = self.state();
        let (present, wanted) = (&state.login, &state.wanted);
        let next = match (by, wanted) {
            (Some(by), _) => present.by_next_secret(by, signed, wanted.clone()),
            (None, Some(key)) => present.with_passport(signed, key.clone()),
            (None, None) => present.renewed(signed),
        };
        let next = next.map_err(|error| error.to_string())?;
        let (old, new) = (present.passport(), next.passport());
        let is_mine = (&old.name, old.role, PassportKind::Passport) == (&new.name, new.role, new.kind);
        if !is_mine || new.issued_unix_ms < old.issued_unix_ms {
            return Err("the certificate is not for this worker, or is older than its current one".to_owned());
        }
        Ok(next)
    }
}

impl JobHandler<PassportQuestions> for OwnPassport {
    async fn request(&self, cx: RequestContext, asked: Bytes) -> Result<Bytes, Nothing> {
        let told = match PassportAsked::decode(&asked) {
            Some(PassportAsked::Key) => self.key(),
            Some(PassportAsked::Take(passport)) => taken(self.take(&passport, None).await),
            Some(PassportAsked::TakeByNextSecret { passport, control_public, word }) => {
                taken(self.take(&passport, Some((&control_public, &word))).await)
            }
            None => return cx.refuse().await,
        };
        Ok(told.encode())
    }
}

fn taken(outcome: Result<(), String>) -> PassportTold {
    outcome.map_or_else(PassportTold::Refused, |()| PassportTold::Taken)
}

/// Returns the login that a worker starts with: its stored certificate if it has one, or else the given
/// invitation. A newer invitation replaces an older certificate, for example after a revocation.
fn present(given: Login, store: &dyn Store) -> Result<Login, StoreError> {
    let (name, cluster) = (given.passport().name.clone(), given.cluster().to_owned());
    let kept = kept_login(store)?.filter(|kept| kept.cluster() == cluster && kept.passport().name == name);
    let is_later = |kept: &Login| kept.passport().issued_unix_ms >= given.passport().issued_unix_ms;
    Ok(kept.filter(is_later).unwrap_or(given))
}

/// Reads the login that a worker got from its cluster and saved in `store`. The worker can start with it even
/// if its invitation is gone. Returns `None` if there is none, or if it is in the format of a newer version.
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
    use phalanx_transport::{Passport, Secret, SystemEntropy};

    use super::*;
    use crate::runtime::notice::NoticeBoard;
    use crate::runtime::spawn::NodeSpawn;

    struct Stage {
        control: Credential,
        own: OwnPassport,
        credential: Credential,
        environment: Environment,
        invitation: Login,
    }

    impl Stage {
        fn new() -> Self {
            let control = Credential::from(Secret::generate(&SystemEntropy::new()));
            let environment = Environment::real().unwrap();
            let key = PassportKey::generate(&SystemEntropy::new());
            let signed = signed(&control, "camera-7", PassportKind::Invitation, key.public(), 100);
            let invitation = Login::new("media", *control.control_public(), signed, key, Vec::new()).unwrap();
            let credential = Credential::from(&invitation);
            let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
            let storing = Storing::new(&environment, spawn, NoticeBoard::default());
            let entropy = environment.entropy.clone();
            let own = OwnPassport::new(invitation.clone(), credential.clone(), storing, entropy);
            Self { control, own, credential, environment, invitation }
        }

        fn key(&self) -> [u8; 32] {
            let PassportTold::Key { key, proof } = self.own.key() else { panic!("expected a key response") };
            assert!(self.own.state().login.passport().has_chosen(&key, &proof));
            key
        }
    }

    fn signed(
        control: &Credential,
        name: &str,
        kind: PassportKind,
        key: [u8; 32],
        issued: u64,
    ) -> SignedPassport {
        let passport = Passport::of_worker(kind, NodeId::new(name).unwrap(), key).issued(issued, u64::MAX);
        control.issue("media", &passport).unwrap()
    }

    #[tokio::test]
    async fn it_takes_and_keeps_what_a_control_node_has_signed_for_it() {
        let stage = Stage::new();
        let key = stage.key();
        assert_eq!(stage.key(), key, "every request returns the same key");
        let passport = |name, key, issued| {
            signed(&stage.control, name, PassportKind::Passport, key, issued).as_bytes().to_vec()
        };
        let stranger = Credential::from(Secret::generate(&SystemEntropy::new()));
        let wrong = [
            passport("camera-8", key, 101),
            passport("camera-7", [7; 32], 101),
            passport("camera-7", key, 99),
            signed(&stage.control, "camera-7", PassportKind::Invitation, key, 101).as_bytes().to_vec(),
            signed(&stranger, "camera-7", PassportKind::Passport, key, 101).as_bytes().to_vec(),
            vec![0; 5_000],
        ];
        for passport in wrong {
            assert!(stage.own.take(&passport, None).await.is_err());
        }
        assert!(kept_login(stage.environment.store.as_ref()).unwrap().is_none());
        for issued in [101, 102] {
            stage.own.take(&passport("camera-7", key, issued), None).await.unwrap();
            let kept = kept_login(stage.environment.store.as_ref()).unwrap().unwrap();
            assert_eq!((kept.passport().key, kept.passport().issued_unix_ms), (key, issued));
            assert_eq!(stage.key(), key, "the key does not change");
        }
        assert!(stage.credential.may_be(Role::Worker));
        let next = present(stage.invitation.clone(), stage.environment.store.as_ref()).unwrap();
        assert_eq!(next.passport().kind, PassportKind::Passport, "the invitation is used up");
        let other = PassportKey::generate(&SystemEntropy::new());
        let again = signed(&stage.control, "camera-7", PassportKind::Invitation, other.public(), 103);
        let again = stage.invitation.with_passport(again, other).unwrap();
        let next = present(again, stage.environment.store.as_ref()).unwrap();
        assert_eq!(
            next.passport().kind,
            PassportKind::Invitation,
            "a newer invitation replaces the certificate"
        );
    }

    #[tokio::test]
    async fn it_takes_a_passport_by_a_new_secret_for_which_the_one_that_it_knows_vouches() {
        let stage = Stage::new();
        let (key, old) = (stage.key(), stage.control.present_public());
        let secret = Secret::generate(&SystemEntropy::new());
        let control = Credential::from(secret.clone()).or(&stage.control);
        let passport = signed(&control, "camera-7", PassportKind::Passport, key, 101);
        let (next, word) = (control.present_public(), control.vouch(&old).unwrap());
        let stranger = Credential::from(secret);
        assert_eq!(stranger.vouch(&old), None);
        let forged = stranger.vouch(&next).unwrap();
        assert!(stage.own.take(passport.as_bytes(), None).await.is_err());
        assert!(stage.own.take(passport.as_bytes(), Some((&next, &forged))).await.is_err());
        stage.own.take(passport.as_bytes(), Some((&next, &word))).await.unwrap();
        assert_eq!((stage.credential.present_public(), stage.credential.secrets()), (next, 2));
        let kept = kept_login(stage.environment.store.as_ref()).unwrap().unwrap();
        assert_eq!(Credential::from(&kept).present_public(), next, "the stored login uses the new secret");
    }

    #[test]
    fn the_bytes_of_questions_and_answers_are_pinned() {
        let key = PassportTold::Key { key: [7; 32], proof: vec![9] };
        assert_eq!(key.encode()[..], [&[1, 0][..], &[7; 32], &[1, 9]].concat());
        assert_eq!(PassportTold::decode(&key.encode()), Some(key));
        assert_eq!(PassportTold::Taken.encode()[..], [1, 1]);
        assert_eq!(PassportTold::Refused("a".to_owned()).encode()[..], [1, 2, 1, b'a']);
        assert_eq!(PassportAsked::Key.encode()[..], [1, 0]);
        assert_eq!(PassportAsked::Take(vec![9]).encode()[..], [1, 1, 1, 9]);
        let next =
            PassportAsked::TakeByNextSecret { passport: vec![9], control_public: [7; 32], word: vec![8] };
        assert_eq!(next.encode()[..], [&[1, 2, 1, 9][..], &[7; 32], &[1, 8]].concat());
        assert_eq!(PassportAsked::decode(&[2, 0]), None);
    }
}
