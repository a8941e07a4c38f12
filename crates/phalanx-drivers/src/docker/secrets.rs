//! The secrets of a container.

use std::path::Path;

use phalanx_jobs::internal::SecretValues;

use super::error::DockerError;
use super::handler::Shared;
use super::policy::Permit;
use super::registry_login::RegistryLogin;
use super::run::{Mount, MountSource, Run};
use crate::secrets::{self, SecretFiles};

/// The directory in which a container finds its secret files.
const DIRECTORY: &str = "/run/secrets";

impl Shared {
    /// Adds `values` to a run that the policy has permitted. The result must outlive the container.
    pub(super) fn add_secrets(
        &self,
        values: &SecretValues,
        run: &mut Run,
        permit: &mut Permit,
    ) -> Result<SecretFiles, DockerError> {
        let (logins, values): (Vec<_>, _) =
            values.0.iter().cloned().partition(|(it, _)| it.variable() == RegistryLogin::VARIABLE);
        permit.login = logins.last().map(|(it, value)| RegistryLogin::parse(it.name(), value)).transpose()?;
        let values = &SecretValues(values);
        let files =
            self.secrets.write("", values, None).map_err(|error| DockerError::Invalid(error.to_string()))?;
        run.environment.extend(secrets::variables(values, Path::new(DIRECTORY)));
        permit.mounts.extend(files.directory().map(|directory| Mount {
            source: MountSource::Host(directory.to_string_lossy().into_owned()),
            target: DIRECTORY.to_owned(),
            read_only: true,
        }));
        Ok(files)
    }
}
