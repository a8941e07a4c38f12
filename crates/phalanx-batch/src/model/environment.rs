//! Hides the environment variables of a batch from its owner's colleagues.

use phalanx_jobs::items::{Command, Piece, Word};

use super::Spec;
use super::options::DefinitionText;

/// The text that a colleague sees in place of the value of an environment variable.
pub const HIDDEN_VALUE: &str = "(hidden)";

impl Spec {
    /// Replaces the values of the environment variables, and removes a batch file that sets any of them.
    pub(crate) fn hide_environment(&mut self) {
        if !self.runs_commands() && &*self.class.name != "python" {
            return;
        }
        let Ok(mut command) = postcard::from_bytes::<Command>(&self.template) else { return };

        if let Ok(Some(DefinitionText(text))) = self.fields.get()
            && command.environment.keys().any(|name| text.contains(name))
        {
            self.fields.remove::<DefinitionText>();
        }

        for value in command.environment.values_mut() {
            *value = Word(vec![Piece::Text(HIDDEN_VALUE.into())]);
        }
        self.template = postcard::to_vec(&command).unwrap_or_default().into();
    }
}
