//! Remembers the sources of a running agent's configuration, so that it can be reloaded.

use super::layers::Layers;
use super::{ConfigArguments, Settings};
use crate::exit::Failure;

/// The keys that take effect on a reload. All others take effect only after a restart.
const RELOADABLE: [&str; 3] = ["log", "mqtt-certificate", "mqtt-key"];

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
