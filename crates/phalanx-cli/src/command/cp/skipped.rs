//! Collects the directory entries that a copy skips, to report each one once at the end.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use phalanx_drivers::files::FilesError;

/// Maximum number of skipped entries to report. The limit is needed because every entry of a directory may be
/// skipped.
const NAMED_MAX: usize = 100;

/// The descriptions of the directory entries that were skipped.
#[derive(Clone, Default)]
pub(super) struct Skipped(Arc<Mutex<BTreeSet<String>>>);

impl Skipped {
    /// Records a skipped entry. Duplicates, which occur when a copy resumes after a lost link, are ignored.
    pub(super) fn record(&self, error: &FilesError) {
        let description = match error {
            FilesError::SymbolicLink { path } => {
                format!("{path:?}: symbolic link that points outside the directory")
            }
            FilesError::NotAFile { path } => format!("{path:?}: a pipe, a socket or a device"),
            error => error.to_string(),
        };
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() <= NAMED_MAX {
            entries.insert(description);
        }
    }

    /// Returns one message per skipped entry, up to `NAMED_MAX`.
    pub(super) fn lines(&self) -> Vec<String> {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines: Vec<String> =
            entries.iter().take(NAMED_MAX).map(|description| format!("not copied: {description}")).collect();
        if entries.len() > NAMED_MAX {
            lines.push("not copied: further entries that are not listed".to_owned());
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_entries_are_deduplicated_and_capped() {
        let skipped = Skipped::default();
        let pipe = FilesError::NotAFile { path: "a/pipe".to_owned() };
        skipped.record(&pipe);
        skipped.record(&pipe);
        assert_eq!(skipped.lines(), ["not copied: \"a/pipe\": a pipe, a socket or a device"]);
        (0..1_000).for_each(|name| skipped.record(&FilesError::SymbolicLink { path: format!("{name}") }));
        let lines = skipped.lines();
        assert_eq!(
            (lines.len(), lines.last().unwrap().as_str()),
            (101, "not copied: further entries that are not listed")
        );
    }
}
