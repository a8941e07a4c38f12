//! The vault on a control node: its table of records, and the task that follows a rotation of the cluster secret.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Entropy;
use phalanx_jobs::internal::{SECRET_BYTES_MAX, SecretRef, SecretValues, check_secret_name};
use phalanx_node::WallClock;
use phalanx_node::internal::{
    ControlContext, RecordError, RecordObserver, RecordTable, Records, Service, Write,
};
use phalanx_transport::Credential;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::record::{Ciphertext, SecretRecord};

const TABLE: RecordTable = RecordTable::new("vault");

/// The limits on the whole vault, which every control node keeps in memory.
const SECRETS_MAX: usize = 4_096;
const VAULT_BYTES_MAX: usize = 8 << 20;

/// The delay before a failed write of a rotation is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The reason why the vault was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VaultError {
    /// The name or the value is invalid.
    #[error("{0}")]
    Invalid(String),
    /// No secret has this name.
    #[error("there is no secret named {0}; `phalanx vault ls` lists the secrets")]
    NotFound(String),
    /// The vault has reached a limit.
    #[error("the vault has reached its limit of {SECRETS_MAX} secrets or {} MiB; remove some", VAULT_BYTES_MAX >> 20)]
    Full,
    /// The write has failed, or its outcome is unknown.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Everything about a secret but its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretInfo {
    /// The secret's name.
    pub name: String,
    /// The number of times that a value was stored under this name.
    pub version: u64,
    /// When the value was stored.
    pub updated_unix_ms: u64,
    /// The public keys of the cluster secrets that can decrypt the value.
    pub keys: Vec<[u8; 32]>,
    /// Whether this node can decrypt the value.
    pub is_readable: bool,
}

/// A handle to the vault. Cheap to clone. It checks no permissions.
#[derive(Clone)]
pub struct Vault(Arc<Inner>);

phalanx_base::opaque_debug!(Vault);

struct Inner {
    records: Records,
    credential: Credential,
    entropy: Arc<dyn Entropy>,
    wall_clock: Arc<dyn WallClock>,
    changes: watch::Sender<()>,
}

struct Observer(watch::Sender<()>);

impl RecordObserver for Observer {
    fn changed(&self, _: &str, _: Option<&Bytes>) {
        self.0.send_replace(());
    }
}

impl Service for Vault {}

impl Vault {
    /// Adds the vault to a control node.
    pub fn start(cx: &mut ControlContext) -> Self {
        let changes = watch::Sender::new(());
        cx.observed_table(TABLE, Arc::new(Observer(changes.clone())));
        let vault = Self(Arc::new(Inner {
            records: cx.control.records.clone(),
            credential: cx.node.credential(),
            entropy: cx.node.environment.entropy.clone(),
            wall_clock: cx.node.environment.wall_clock.clone(),
            changes,
        }));
        cx.spawn(vault.clone().follow_rotations());
        cx.add(vault.clone());
        vault
    }

    /// Returns a watch that is notified whenever [`resolve`](Self::resolve) may have another result.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Stores a value durably, and returns its version.
    ///
    /// # Errors
    /// Returns a [`VaultError`] if the value was not stored, or if that is unknown.
    pub async fn put(&self, name: &str, value: &[u8]) -> Result<u64, VaultError> {
        check_secret_name(name).map_err(VaultError::Invalid)?;
        if !(1..=SECRET_BYTES_MAX).contains(&value.len()) {
            let problem =
                format!("a secret must not be empty, and has at most {} KiB", SECRET_BYTES_MAX >> 10);
            return Err(VaultError::Invalid(problem));
        }
        let Inner { records, credential, entropy, wall_clock, .. } = &*self.0;
        let prepare = || {
            let (keys, previous) = (credential.encryption_keys(), records.get(TABLE, name));
            let replaced = previous.as_ref().and_then(|it| SecretRecord::decode(&it.value));
            let version = replaced.map_or(1, |it| it.version.saturating_add(1));
            let ciphertexts = keys.iter().map(|key| Ciphertext::new(name, value, key, &**entropy)).collect();
            let record =
                SecretRecord { version, updated_unix_ms: wall_clock.unix_ms(), ciphertexts }.encode();
            let all = records.list(TABLE);
            let bytes = all.iter().map(|(_, it)| it.value.len()).sum::<usize>() + value.len();
            // A leaked value can always be replaced.
            if previous.is_none() && (all.len() >= SECRETS_MAX || bytes > VAULT_BYTES_MAX) {
                return Err(VaultError::Full);
            }
            let write = Write::new().if_revision(TABLE, name, previous.map(|it| it.revision));
            Ok((write.put(TABLE, name, record), version))
        };
        records.update(prepare).await
    }

    /// Deletes a secret durably.
    ///
    /// # Errors
    /// Returns a [`VaultError`] if the secret was not deleted, or if that is unknown.
    pub async fn remove(&self, name: &str) -> Result<(), VaultError> {
        check_secret_name(name).map_err(VaultError::Invalid)?;
        let prepare = || match self.0.records.get(TABLE, name) {
            Some(it) => {
                Ok((Write::new().if_revision(TABLE, name, Some(it.revision)).delete(TABLE, name), ()))
            }
            None => Err(VaultError::NotFound(name.to_owned())),
        };
        self.0.records.update(prepare).await
    }

    /// Lists the secrets in this node's copy, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<SecretInfo> {
        let keys = self.0.credential.encryption_keys();
        let describe = |name: String, bytes: &[u8]| {
            let damaged = SecretRecord { version: 0, updated_unix_ms: 0, ciphertexts: Vec::new() };
            let record = SecretRecord::decode(bytes).unwrap_or(damaged);
            SecretInfo {
                version: record.version,
                updated_unix_ms: record.updated_unix_ms,
                keys: record.ciphertexts.iter().map(|it| it.key).collect(),
                is_readable: record.decrypt(&name, &keys).is_some(),
                name,
            }
        };
        self.0.records.list(TABLE).into_iter().map(|(name, it)| describe(name, &it.value)).collect()
    }

    /// Returns the values for a task from this node's copy. Only a stored job or batch may supply `references`,
    /// because its author's permissions were checked.
    ///
    /// # Errors
    /// Returns the reason why the task must wait.
    pub fn resolve(&self, references: &[SecretRef]) -> Result<SecretValues, String> {
        let resolve = |reference: &SecretRef| {
            let name = reference.name();
            let stored = self.0.records.get(TABLE, name).ok_or_else(|| {
                format!("waiting for the secret {name}, which does not exist: run `phalanx vault put {name}`")
            })?;
            let keys = self.0.credential.encryption_keys();
            let value = SecretRecord::decode(&stored.value).and_then(|record| record.decrypt(name, &keys));
            let value = value.ok_or_else(|| {
                format!("waiting for the secret {name}, which the cluster secret cannot decrypt: see `phalanx vault ls`")
            })?;
            Ok((reference.clone(), value))
        };
        let values = SecretValues(references.iter().map(resolve).collect::<Result<_, String>>()?);
        values.check().map(|()| values)
    }

    /// Returns a MAC that identifies the values, and does not help to guess them without the cluster secret.
    #[must_use]
    pub fn fingerprint(&self, values: &SecretValues) -> Option<Vec<u8>> {
        use ring::hkdf::{HKDF_SHA256, Salt};
        use ring::hmac::{HMAC_SHA256, Key, sign};

        if values.0.is_empty() {
            return Some(Vec::new());
        }
        let keys = self.0.credential.encryption_keys();
        let secret =
            Salt::new(HKDF_SHA256, b"phalanx vault fingerprint").extract(keys.first()?.bytes.as_slice());
        let key = Key::from(secret.expand(&[], HMAC_SHA256).ok()?);
        Some(values.0.iter().flat_map(|(_, value)| sign(&key, value).as_ref().to_vec()).collect())
    }

    /// Like [`resolve`](Self::resolve), for the encoded task of a stored job.
    ///
    /// # Errors
    /// Returns the reason why the task must wait.
    pub fn resolve_job(&self, body: &[u8]) -> Result<SecretValues, String> {
        self.resolve(&SecretRef::in_body(body))
    }

    /// Keeps every record encrypted for this node's current cluster secret. Every control node does this, so a rotation
    /// does not depend on any single one.
    async fn follow_rotations(self) {
        let (mut records, mut keys, mut has_failed) = (self.changes(), self.0.credential.changes(), false);
        loop {
            match self.rotate().await {
                Ok(()) => has_failed = false,
                Err(error) if !std::mem::replace(&mut has_failed, true) && error != RecordError::Conflict => {
                    tracing::warn!(%error, "cannot encrypt the vault for the current cluster secret yet; retrying");
                }
                Err(_) => {}
            }
            tokio::select! {
                biased;
                () = keys.next() => self.0.changes.send_replace(()),
                Ok(()) = records.changed() => {}
                () = sleep(RETRY_DELAY), if has_failed => {}
            }
        }
    }

    async fn rotate(&self) -> Result<(), RecordError> {
        let Inner { records, credential, entropy, .. } = &*self.0;
        for (name, _) in records.list(TABLE) {
            // Another node may have done the work since the list was made.
            let Some(stored) = records.get(TABLE, &name) else { continue };
            let (record, keys) = (SecretRecord::decode(&stored.value), credential.encryption_keys());
            if let Some(rotated) = record.and_then(|record| record.rotated(&name, &keys, &**entropy)) {
                let write = Write::new().if_revision(TABLE, &name, Some(stored.revision));
                records.commit(write.put(TABLE, &name, rotated.encode())).await?;
            }
        }
        Ok(())
    }
}
