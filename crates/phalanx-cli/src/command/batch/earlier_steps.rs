//! Saves the files of a pipeline's *earlier steps*: the intermediate steps whose files are not among the pipeline's
//! results.
//!
//! If a run's cluster ends with the command, those files would be lost, so the run keeps them in `DIR/.steps`.

use std::path::{Path, PathBuf};

use phalanx_batch::internal::Spec;
use phalanx_commands::staging::directory::{Directory, REPLACED, STEPS, STEPS_MARKER, SavedTotals};
use phalanx_commands::staging::part::Part;

use super::views::quote;
use crate::exit::Failure;
use crate::output::plural;
use crate::size::Size;

/// Returns the directory of the earlier steps below the output directory `out`.
pub(super) fn path(out: &Path) -> PathBuf {
    out.join(STEPS)
}

/// Creates the directory of the earlier steps below `out`, and returns its path.
pub(super) fn create(out: &Path) -> Result<PathBuf, Failure> {
    let path = path(out);
    match std::fs::create_dir_all(path.join(STEPS_MARKER)) {
        Ok(()) => Ok(path),
        Err(error) => {
            Err(Failure::usage(format!("cannot write to the directory {}: {error}", path.display())))
        }
    }
}

/// Returns the earlier steps whose files are kept. These are the steps that a download of the pipeline's results omits,
/// except those with `temporary = true`.
pub(super) fn select(parts: &[Part]) -> impl Iterator<Item = &Part> {
    let is_earlier = |spec: &Spec| !spec.is_saved(parts.iter().map(|other| &other.spec));
    parts.iter().filter(move |part| is_earlier(&part.spec) && !part.spec.is_temporary())
}

/// For a run without an output directory, prints a message for each step that writes files and is not temporary, because
/// those files are discarded.
pub(super) fn report_discarded(parts: &[Part]) {
    let writers = parts.iter().filter(|part| part.command.writes_files() && !part.spec.is_temporary());
    for step in writers.flat_map(|part| &part.spec.step) {
        errln!(
            "phalanx: the files of step {} are not kept: add --out DIR to save them, or set `temporary = true`",
            step.name
        );
    }
}

/// Reports which files of earlier steps were saved. Replacing a file causes no warning here, because these files are not
/// the run's results.
pub(super) fn report_saved(directory: &Directory, out: &Path) {
    let SavedTotals { files, bytes, replaced, .. } = directory.totals.get();
    let show = |path: PathBuf| quote(path.as_os_str().as_encoded_bytes());
    if files > 0 {
        errln!("kept {} ({}) of earlier steps in {}", plural(files, "file"), Size(bytes), show(path(out)));
    }
    if replaced > 0 {
        let kept = show(path(out).join(REPLACED));
        errln!("earlier steps replaced {}, now in {kept}", plural(replaced, "different file"));
    }
}
