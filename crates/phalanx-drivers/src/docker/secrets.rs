//! The secrets of a container.

use std::path::Path;

use phalanx_jobs::internal::SecretValues;

use super::error::DockerError;
use super::handler::Shared;
use super::policy::Permit;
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
