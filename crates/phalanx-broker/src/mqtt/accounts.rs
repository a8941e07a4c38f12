//! Stored accounts of MQTT users, and the verification of their passwords.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use phalanx_base::Spawn;
use phalanx_base::sorted::SortedMap;
use phalanx_node::internal::{RecordObserver, RecordTable};
use tokio::sync::{Semaphore, oneshot, watch};

use super::hash::PasswordHash;

/// The table of accounts, keyed by the hash of the user name.
pub(crate) const TABLE: RecordTable = RecordTable::new("mqtt-accounts");

/// The format version of a stored account.
const FORMAT: u8 = 1;

/// The maximum length of a user name in bytes. The name becomes part of client IDs and topics.
pub(super) const USER_BYTES_MAX: usize = 256;

/// The number of password hashes that a node computes at once.
const HASHERS: usize = 2;

/// An MQTT user with the hash of its password, as in a line of mosquitto's password file.
#[derive(Clone, PartialEq, Eq)]
pub struct MqttAccount {
    user: String,
    hash: String,
    algorithm: &'static str,
}

/// The reason why an [`MqttAccount`] is invalid. It never quotes the hash.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MqttAccountError(&'static str);

impl MqttAccount {
    /// Creates an account from a hash that `mosquitto_passwd` has made: `$6$…`, `$7$…` or `$argon2id$…`.
    ///
    /// # Errors
    /// Returns [`MqttAccountError`] if the name or the hash is invalid, or the hash is too costly to verify.
    pub fn new(user: &str, hash: &str) -> Result<Self, MqttAccountError> {
        let is_forbidden = |letter: char| letter == ':' || letter.is_control();
        if user.is_empty() || user.len() > USER_BYTES_MAX || user.contains(is_forbidden) {
            return Err(MqttAccountError(
                "a user name needs 1 to 256 bytes, and no colon or control character",
            ));
        }
        let algorithm = PasswordHash::parse(hash).map_err(MqttAccountError)?.algorithm();
        Ok(Self { user: user.to_owned(), hash: hash.to_owned(), algorithm })
    }

    /// Returns the user name.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the name of the hash function, such as `sha512-pbkdf2` or `argon2id`.
    #[must_use]
    pub fn algorithm(&self) -> &'static str {
        self.algorithm
    }

    pub(super) fn encode(&self) -> Bytes {
        postcard::to_vec(&(FORMAT, &self.user, &self.hash)).expect("strings always encode").into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (FORMAT, user, hash) = postcard::from_bytes::<(u8, &str, &str)>(value).ok()? else { return None };
        Self::new(user, hash).ok()
    }
}

impl fmt::Debug for MqttAccount {
    /// Omits the hash.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MqttAccount").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Returns the name of the record of a user's account.
pub(super) fn record_name(user: &str) -> String {
    blake3::hash(user.as_bytes()).to_hex().to_string()
}

/// This node's copy of the accounts.
pub(crate) struct Accounts {
    /// The accounts by record name. An entry is dropped when its record changes, which closes its channel.
    entries: Mutex<SortedMap<String, watch::Sender<Arc<Entry>>>>,
    hashers: Arc<Semaphore>,
    /// The random key of the digests in [`Entry::verified`].
    key: OnceLock<[u8; blake3::KEY_LEN]>,
}

struct Entry {
    record: Bytes,
    /// A cheap digest of the correct password, once it is known. It spares reconnecting clients the hash.
    verified: OnceLock<blake3::Hash>,
}

/// The account that a client has authenticated with.
pub(super) struct Login(watch::Receiver<Arc<Entry>>);

impl Login {
    /// Waits until the account is removed or gets another password.
    pub(super) async fn ended(mut self) {
        let _ = self.0.changed().await;
    }
}

impl RecordObserver for Accounts {
    fn changed(&self, name: &str, value: Option<&Bytes>) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        match value {
            Some(record) if entries.get(name).is_some_and(|entry| entry.borrow().record == record) => {}
            Some(record) => {
                let entry = Entry { record: record.clone(), verified: OnceLock::new() };
                entries.insert(name.to_owned(), watch::Sender::new(Arc::new(entry)));
            }
            None => drop(entries.remove(name)),
        }
    }
}

impl Accounts {
    pub(crate) fn new() -> Self {
        Self { entries: Mutex::default(), hashers: Arc::new(Semaphore::new(HASHERS)), key: OnceLock::new() }
    }

    /// Returns a login if the user has an account with this password. Waits for one of the node's hashers, in
    /// order of arrival. A hash that has started counts for the client's next attempt if this one is dropped.
    pub(super) async fn verify(
        &self,
        user: &str,
        password: Bytes,
        spawn: &dyn Spawn,
        entropy: &dyn phalanx_base::Entropy,
    ) -> Option<Login> {
        let name = record_name(user);
        let account = self.entries.lock().unwrap_or_else(PoisonError::into_inner).get(&name)?.subscribe();
        let entry = Arc::clone(&account.borrow());
        let key = self.key.get_or_init(|| {
            *blake3::hash([(); 4].map(|()| entropy.bits64().to_le_bytes()).as_flattened()).as_bytes()
        });
        let digest = blake3::keyed_hash(key, &password);
        let is_known = || entry.verified.get() == Some(&digest);
        let hasher = if is_known() { None } else { self.hashers.clone().acquire_owned().await.ok() };
        // Another client of the same user may have verified the password in the meantime.
        let mut is_correct = is_known();
        if !is_correct {
            let (entry, (done, result)) = (entry.clone(), oneshot::channel());
            spawn.spawn_blocking(Box::new(move || {
                let hash =
                    MqttAccount::decode(&entry.record).and_then(|it| PasswordHash::parse(&it.hash).ok());
                let is_correct = hash.is_some_and(|hash| hash.verify(&password));
                if is_correct {
                    entry.verified.get_or_init(|| digest);
                }
                drop(hasher);
                let _ = done.send(is_correct);
            }));
            is_correct = result.await.unwrap_or(false);
        }
        (is_correct && account.has_changed().is_ok()).then_some(Login(account))
    }
}
