//! Remembers the sources of a running agent's configuration, so that it can be reloaded.

use super::layers::Layers;
use super::{ConfigArguments, Settings};
use crate::exit::Failure;

/// The keys that take effect on a reload. All others take effect only after a restart.
const RENEWED: [&str; 3] = ["log", "mqtt-certificate", "mqtt-key"];

/// An agent's command-line arguments, and the configuration that it started with.
#[derive(Debug)]
pub(crate) struct Source {
    arguments: ConfigArguments,
    in_force: Layers,
}

impl Source {
    pub(crate) fn read(arguments: ConfigArguments) -> Result<(Settings, Self), Failure> {
        let settings = arguments.settings()?;
        let in_force = arguments.layers()?;
        Ok((settings, Self { arguments, in_force }))
    }

    /// Reloads the configuration. Returns the new settings, and the changed keys that take effect only after
    /// a restart.
    ///
    /// # Errors
    /// Fails if the new configuration is invalid. The active configuration is unaffected.
    pub(crate) fn read_again(&self) -> Result<(Settings, Vec<&'static str>), Failure> {
        let settings = self.arguments.settings()?;
        let mut changed = self.in_force.changed(&self.arguments.layers()?);
        changed.retain(|name| !RENEWED.contains(name));
        Ok((settings, changed))
    }
}
