//! The client of the cluster's vault.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::Client;
use crate::api::Context;
use crate::api::vault::{ListSecrets, PutSecret, RemoveSecret};
use crate::forms::{ApiError, Code};

/// A handle to the vault, which has the secrets that jobs and batches pass to their programs. Cheap to clone.
///
/// The methods send the same requests as `phalanx vault`. Changes need an admin's [`Client`] of a control node, and no request
/// returns a value.
///
/// # Examples
///
/// ```
/// # async fn example(client: phalanx_operator::Client) -> Result<(), phalanx_operator::VaultError> {
/// let vault = client.vault();
/// vault.put("db-password", "correct horse").await?;
/// assert_eq!(vault.names().await?, ["db-password"]);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Vault(Context);

/// An error using the [`Vault`].
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct VaultError(ApiError);

impl Client {
    /// Returns a handle to the cluster's vault.
    #[must_use]
    pub fn vault(&self) -> Vault {
        Vault(Context::of(self.target.clone(), Arc::default()))
    }
}

impl Vault {
    /// Creates a secret or replaces its value. Returns how often a value has been stored under this name. Running tasks
    /// keep the value that they have.
    ///
    /// # Errors
    /// Fails if the name or the value is invalid, the vault is full, or the node refuses or has no quorum.
    pub async fn put(&self, name: &str, value: impl AsRef<[u8]>) -> Result<u64, VaultError> {
        let cx = self.0.clone().with_body(Bytes::copy_from_slice(value.as_ref()));
        Ok(cx.invoke(PutSecret { name: name.to_owned() }).await.map_err(VaultError)?.version)
    }

    /// Removes a secret, and returns whether it existed. New tasks that need it wait until it exists again.
    ///
    /// # Errors
    /// Fails if the node refuses or has no quorum.
    pub async fn remove(&self, name: &str) -> Result<bool, VaultError> {
        match self.0.invoke(RemoveSecret { name: name.to_owned() }).await {
            Ok(_) => Ok(true),
            Err(error) if error.code == Code::NotFound => Ok(false),
            Err(error) => Err(VaultError(error)),
        }
    }

    /// Returns the sorted names of the secrets.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or refuses.
    pub async fn names(&self) -> Result<Vec<String>, VaultError> {
        let secrets = self.0.invoke(ListSecrets {}).await.map_err(VaultError)?;
        Ok(secrets.into_iter().map(|secret| secret.name).collect())
    }
}

impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vault").finish_non_exhaustive()
    }
}
