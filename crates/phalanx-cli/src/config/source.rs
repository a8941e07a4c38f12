//! Remembers the sources of a running agent's configuration, so that it can be reloaded.

use std::path::Path;

use super::layers::Layers;
use super::{ConfigArguments, Settings, credentials};
use crate::exit::Failure;

/// The keys that take effect on a reload. All others take effect only after a restart.
const RELOADABLE: [&str; 5] = ["log", "http-certificate", "http-key", "mqtt-certificate", "mqtt-key"];

/// An agent's command-line arguments, and the configuration that it started with.
#[derive(Debug)]
pub(crate) struct Source {
    arguments: ConfigArguments,
    active: Layers,
}

impl Source {
    pub(crate) fn read(arguments: ConfigArguments) -> Result<(Settings, Self), Failure> {
        let settings = arguments.settings()?;
        let active = arguments.layers()?;
        Ok((settings, Self { arguments, active }))
    }

    /// Returns the reloadable keys whose files are systemd credentials, which do not change while a service runs.
    pub(crate) fn fixed_credentials(&self) -> Vec<&'static str> {
        let directory = std::env::var_os(credentials::VARIABLE).filter(|directory| !directory.is_empty());
        let Some(directory) = directory else { return Vec::new() };
        let is_credential = |path: &String| Path::new(path).starts_with(&directory);
        let is_fixed =
            |name: &&str| self.active.given(name).is_some_and(|key| key.values.iter().any(is_credential));
        RELOADABLE.into_iter().filter(is_fixed).collect()
    }

    /// Reloads the configuration. Returns the new settings, and the changed keys that take effect only after
    /// a restart.
    ///
    /// # Errors
    /// Fails if the new configuration is invalid. The active configuration is unaffected.
    pub(crate) fn reload(&self) -> Result<(Settings, Vec<&'static str>), Failure> {
        let settings = self.arguments.settings()?;
        let mut changed = self.active.changed(&self.arguments.layers()?);
        changed.retain(|name| !RELOADABLE.contains(name));
        Ok((settings, changed))
    }
}
