//! The error of a form, which each front end locates in its own syntax.

use std::fmt::{self, Display};

/// A problem with one key of a [`BatchForm`](super::BatchForm).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormError {
    /// The key as a batch file spells it, such as `steps.report.after`.
    pub key: String,
    pub message: String,
}

impl FormError {
    /// Creates the error for a key.
    pub fn new(key: &str, message: impl Display) -> Self {
        Self { key: key.to_owned(), message: message.to_string() }
    }

    /// Places the key in a step. An empty name stands for a batch without steps.
    #[must_use]
    pub fn in_step(self, step: &str) -> Self {
        match (step, &*self.key) {
            ("", _) => self,
            (_, "") => Self { key: format!("steps.{step}"), ..self },
            (_, key) => Self { key: format!("steps.{step}.{key}"), ..self },
        }
    }
}

impl Display for FormError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.key.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.key, self.message)
    }
}
