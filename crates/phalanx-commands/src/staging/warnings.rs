//! Warnings about input that may not be what the user meant.

use std::sync::Arc;

use crate::text::escape;

/// The receiver of warnings, which by default logs them. Cheap to clone.
#[derive(Clone)]
pub struct WarningSink {
    is_strict: bool,
    handler: Arc<dyn Fn(&str) + Send + Sync>,
    note_handler: fn(&str),
}

impl Default for WarningSink {
    fn default() -> Self {
        Self::new(|text| tracing::warn!("{text}"))
    }
}

impl WarningSink {
    pub fn new(handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { is_strict: false, handler: Arc::new(handler), note_handler: |text| tracing::info!("{text}") }
    }

    /// Sets the receiver of notes, which are otherwise logged.
    pub fn with_notes(self, note_handler: fn(&str)) -> Self {
        Self { note_handler, ..self }
    }

    /// Reports a fact that may surprise the user. Unlike a warning, it never fails a batch.
    pub(crate) fn note(&self, text: &str) {
        (self.note_handler)(&escape::line(text));
    }

    /// Returns a sink with the same handler. A strict one turns warnings about the input into errors.
    pub fn strict(&self, is_strict: bool) -> Self {
        Self { is_strict, ..self.clone() }
    }

    /// Reports a warning about the input, or returns it as an error.
    pub fn input(&self, text: &str) -> Result<(), String> {
        if self.is_strict {
            return Err(escape::line(text).into_owned());
        }
        self.report(text);
        Ok(())
    }

    pub(crate) fn report(&self, text: &str) {
        (self.handler)(text);
    }

    /// Reports the cluster's warnings about a batch that it has accepted.
    pub(crate) fn report_all(&self, warnings: &[String]) {
        warnings.iter().for_each(|warning| self.report(warning));
    }
}
