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

        let definition =
            self.fields.get().ok().flatten().map(|DefinitionText(text)| text).unwrap_or_default();

        // A value that consists of placeholders, such as a script's `item`, reveals nothing.
        let has_text = |value: &Word| value.0.iter().any(|piece| matches!(piece, Piece::Text(_)));
        for (name, value) in command.environment.iter_mut().filter(|(_, value)| has_text(value)) {
            if definition.contains(name) {
                self.fields.remove::<DefinitionText>();
            }
            *value = Word(vec![Piece::Text(HIDDEN_VALUE.into())]);
        }
        self.template = postcard::to_vec(&command).unwrap_or_default().into();
    }
}
