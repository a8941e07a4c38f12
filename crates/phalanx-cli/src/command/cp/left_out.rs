//! Collects the directory entries that a copy skips, to report each one once at the end.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use phalanx_drivers::files::FilesError;

/// Maximum number of skipped entries to report, since a directory may contain nothing else.
const NAMED_MAX: usize = 100;

/// The descriptions of the directory entries that were skipped.
#[derive(Clone, Default)]
pub(super) struct LeftOut(Arc<Mutex<BTreeSet<String>>>);

impl LeftOut {
    /// Records a skipped entry. Duplicates, which occur when a copy resumes after a lost link, are ignored.
    pub(super) fn note(&self, error: &FilesError) {
        let words = match error {
            FilesError::SymbolicLink { path } => {
                format!("{path:?}: symbolic link that points outside the directory")
            }
            FilesError::NotAFile { path } => format!("{path:?}: a pipe, a socket or a device"),
            error => error.to_string(),
        };
        let mut noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if noted.len() <= NAMED_MAX {
            noted.insert(words);
        }
    }

    /// Returns one message per skipped entry, up to `NAMED_MAX`.
    pub(super) fn lines(&self) -> Vec<String> {
        let noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines: Vec<String> =
            noted.iter().take(NAMED_MAX).map(|words| format!("not copied: {words}")).collect();
        if noted.len() > NAMED_MAX {
            lines.push("not copied: further entries that are not listed".to_owned());
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_named_once_and_not_without_end() {
        let left_out = LeftOut::default();
        let pipe = FilesError::NotAFile { path: "a/pipe".to_owned() };
        left_out.note(&pipe);
        left_out.note(&pipe);
        assert_eq!(left_out.lines(), ["not copied: \"a/pipe\": a pipe, a socket or a device"]);
        (0..1_000).for_each(|name| left_out.note(&FilesError::SymbolicLink { path: format!("{name}") }));
        let lines = left_out.lines();
        assert_eq!(
            (lines.len(), lines.last().unwrap().as_str()),
            (101, "not copied: further entries that are not listed")
        );
    }
}
