//! Operations on the vault. None of them returns a secret's value.

use phalanx::OperatorRole::Admin;
use phalanx::{Control, JobName};
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::internal::{SECRET_BYTES_MAX, SecretRef, check_secret_name};
use phalanx_vault::internal::VaultError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::fingerprint;
use super::{ApiOperation, Context, Entry, Method, Spec, Text};
use crate::forms::{ApiError, Code, time};

pub(super) const OPERATIONS: &[Entry] =
    &[Entry::of::<ListSecrets>(), Entry::of::<PutSecret>(), Entry::of::<RemoveSecret>()];

impl From<VaultError> for ApiError {
    fn from(error: VaultError) -> Self {
        let code = match error {
            VaultError::Invalid(_) => Code::Usage,
            VaultError::NotFound(_) => Code::NotFound,
            VaultError::Full => Code::Failed,
            VaultError::Record(error) => return error.into(),
        };
        Self::new(code, error)
    }
}

/// Returns the jobs that use each secret, in their current version or in the one that an update is replacing.
async fn jobs_by_secret(control: &Control) -> SortedMap<String, Vec<String>> {
    let mut users = SortedMap::<String, Vec<String>>::new();
    for job in control.jobs().list().await.iter().filter(|job| !job.is_being_removed) {
        let stable = control.jobs().stable_spec(&job.spec.name);
        for reference in stable.iter().chain([&job.spec]).flat_map(|spec| SecretRef::in_body(&spec.body)) {
            users.entry(reference.name().to_owned()).or_default().push(job.spec.name.to_string());
        }
    }
    users.values_mut().for_each(Vec::dedup);
    users
}

/// Returns a name for the audit log. An invalid one may be a value in the wrong place.
fn audited(name: &str) -> String {
    check_secret_name(name).map(|()| name.to_owned()).unwrap_or_default()
}

/// List the secrets in the vault without their values, sorted by name.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSecrets {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SecretView {
    pub name: String,
    /// The number of times that a value was stored under this name.
    pub version: u64,
    pub updated: String,
    /// Whether the queried node's cluster secret can decrypt the value.
    pub readable: bool,
    /// The fingerprints of the cluster secrets for which the value is encrypted.
    pub encrypted_for: Vec<String>,
    /// The jobs that use the secret.
    pub jobs: Vec<String>,
}

impl ApiOperation for ListSecrets {
    const SPEC: Spec = Spec::get("list_secrets", "vault");
    type Response = Vec<SecretView>;

    async fn run(self, cx: &Context) -> Result<Vec<SecretView>, ApiError> {
        let control = cx.control()?;
        let mut users = jobs_by_secret(control).await;
        let views = control.vault().list().into_iter().map(|secret| SecretView {
            version: secret.version,
            updated: time(secret.updated_unix_ms),
            readable: secret.is_readable,
            encrypted_for: secret.keys.iter().map(fingerprint).collect(),
            jobs: users.remove(&secret.name).unwrap_or_default(),
            name: secret.name,
        });
        Ok(views.collect())
    }
}

/// Create a secret or replace its value, which is the request body. Running tasks keep the value that they have.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutSecret {
    /// The name of the secret.
    pub name: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StoredSecret {
    pub name: String,
    /// The number of times that a value was stored under this name.
    pub version: u64,
    /// The jobs that use the secret.
    pub jobs: Vec<String>,
}

impl ApiOperation for PutSecret {
    const SPEC: Spec =
        Spec::new("put_secret", Method::Put, "vault/secret", Admin).with_body(SECRET_BYTES_MAX).in_node();
    type Response = StoredSecret;

    fn subject(&self) -> String {
        audited(&self.name)
    }

    async fn run(self, cx: &Context) -> Result<StoredSecret, ApiError> {
        let control = cx.control()?;
        let version = control.vault().put(&self.name, &cx.body()).await?;
        let jobs = jobs_by_secret(control).await.remove(&self.name).unwrap_or_default();
        Ok(StoredSecret { name: self.name, version, jobs })
    }
}

/// Remove a secret. Running tasks keep its value, and new ones wait until it exists again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveSecret {
    /// The name of the secret.
    pub name: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedSecret {
    pub name: String,
    /// The jobs that still refer to the secret.
    pub jobs: Vec<String>,
}

impl ApiOperation for RemoveSecret {
    const SPEC: Spec = Spec::new("remove_secret", Method::Delete, "vault/secret", Admin);
    type Response = RemovedSecret;

    fn subject(&self) -> String {
        audited(&self.name)
    }

    async fn run(self, cx: &Context) -> Result<RemovedSecret, ApiError> {
        let control = cx.control()?;
        control.vault().remove(&self.name).await?;
        let jobs = jobs_by_secret(control).await.remove(&self.name).unwrap_or_default();
        Ok(RemovedSecret { name: self.name, jobs })
    }
}

/// Get the reason why a job's current version cannot have its secrets. An update then waits without a pending instance
/// that could show the reason.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CheckJobSecrets {
    pub(crate) name: Text<JobName>,
}

impl ApiOperation for CheckJobSecrets {
    const SPEC: Spec = Spec::get("check_job_secrets", "vault/job");
    type Response = Option<String>;

    async fn run(self, cx: &Context) -> Result<Option<String>, ApiError> {
        // No released request reads the vault.
        let Ok(control) = cx.control() else { return Ok(None) };
        let job = control.jobs().job(&self.name).await;
        Ok(job.and_then(|job| control.vault().resolve_job(&job.spec.body).err()))
    }
}
