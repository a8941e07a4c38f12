//! Reports what has happened to the files that an output directory already had.

use std::path::Path;

use phalanx_batch::internal::DirectoryReport;
use phalanx_commands::staging::directory::{
    Directory, REPLACED, SavedTotals, describe_changed_results, describe_other_files, other_files,
};

use super::views::quote;
use crate::output::plural;

/// The properties of a run or download that decide whether earlier files deserve a warning.
#[derive(Clone, Copy)]
pub(super) struct Saving {
    /// Whether all results of a finished batch were read.
    pub(super) is_finished: bool,
    /// Whether the run uses the result cache. Such a run is meant to be repeated, so replacing files is expected.
    pub(super) is_cached: bool,
    /// Whether the batch is strict, which adds warnings about changed results and about other files in the directory.
    pub(super) is_strict: bool,
}

/// Reports on the files that `directory`, which is at `path`, had before this run. Prints the informational messages, and
/// returns the warnings for the caller to handle.
pub(super) fn report(directory: &Directory, path: &Path, saving: Saving) -> Vec<String> {
    let others = if saving.is_finished { other_files(directory) } else { None };
    let changed = if saving.is_strict { directory.changed_results() } else { None };
    report_contents(
        &DirectoryReport { totals: directory.totals.get(), others, changed },
        directory.is_tracked(),
        path,
        saving,
    )
}

/// Like [`report`], for a directory with these `contents`. `is_tracked` is whether the directory has a manifest, which
/// lists the results that were saved there.
pub(super) fn report_contents(
    contents: &DirectoryReport,
    is_tracked: bool,
    path: &Path,
    saving: Saving,
) -> Vec<String> {
    let SavedTotals { replaced, superseded, obsolete, .. } = contents.totals;
    let kept = quote(path.join(REPLACED).as_os_str().as_encoded_bytes());
    let mut warnings = Vec::new();

    if superseded + obsolete > 0 {
        errln!("moved {} to {kept}", plural(superseded + obsolete, "earlier result"));
    }
    if let count @ 1.. = replaced - superseded {
        let text = format!("results replaced {}, now in {kept}", plural(count, "different file"));
        if is_tracked {
            warnings.push(format!(
                "{text}: if you had created or edited a replaced file, recover it from that directory"
            ));
        } else if saving.is_cached {
            errln!("{text}");
        } else {
            warnings.push(format!("{text}: use a new directory for each run, or name results after their items, as in {{outdir}}/{{}}"));
        }
    }

    if saving.is_strict
        && let Some(text) = contents.changed.as_ref().map(describe_changed_results)
    {
        warnings.push(format!("{text}: run the command again, and leave the directory alone until it ends"));
    }
    if let Some(text) = contents.others.as_ref().map(describe_other_files) {
        if saving.is_strict && is_tracked && !phalanx_base::planted!("strict-accepts-other-files") {
            warnings.push(format!("{text}: remove them, or use another directory"));
        } else {
            errln!("{text}");
        }
    }
    warnings
}
