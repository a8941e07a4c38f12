//! Invalid lines in configuration files. Each is skipped without affecting the rest of the file, and logged
//! once.

use std::fmt::Display;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use tracing::warn;

/// The maximum number of characters to quote from an invalid line.
const QUOTED_CHARS_MAX: usize = 60;

/// The maximum number of invalid lines to log per file, so that a file of the wrong type, in which every line
/// is invalid, does not flood the log.
const LOGGED_MAX: usize = 16;

/// A line of a file, or an entry on a line, that is ignored because it is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InvalidLine {
    /// The line number, starting at 1.
    pub(crate) number: usize,
    /// The invalid text, truncated and without control characters.
    pub(crate) text: String,
    /// The reason why the text is invalid.
    pub(crate) reason: String,
}

impl InvalidLine {
    pub(crate) fn new(number: usize, text: &[u8], reason: &dyn Display) -> Self {
        let text = String::from_utf8_lossy(text);
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        let text = text.trim().chars().map(printable).take(QUOTED_CHARS_MAX).collect();
        Self { number, text, reason: reason.to_string() }
    }
}

impl std::fmt::Display for InvalidLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}, {:?}: {}", self.number, self.text, self.reason)
    }
}

/// The invalid lines already logged for a file that is read repeatedly.
#[derive(Debug, Default)]
pub(crate) struct InvalidLineLog(Mutex<Vec<InvalidLine>>);

impl InvalidLineLog {
    /// Logs a warning for each invalid line that was not reported at the previous read.
    pub(crate) fn report(&self, file: &Path, mut invalid: Vec<InvalidLine>) {
        invalid.truncate(LOGGED_MAX);
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for line in invalid.iter().filter(|line| !logged.contains(line)) {
            warn!(file = %file.display(), line = line.number, text = ?line.text, reason = %line.reason, "ignoring an invalid entry in a file: correct or remove it");
        }
        *logged = invalid;
    }
}
