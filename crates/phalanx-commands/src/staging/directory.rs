//! Opens and checks the output directory of a client, and describes what it holds.

use std::path::{Path, PathBuf};

use phalanx_batch::BatchError;
pub use phalanx_batch::internal::{Directory, REPLACED, STEPS, STEPS_MARKER, SavedTotals, is_same_directory};
use phalanx_batch::internal::{DirectoryReport, FindingKind, OtherFiles, Outcome};
use phalanx_transport::SystemEntropy;

use crate::error::invalid;
use crate::text::escape;

/// Creates an output directory if necessary, and checks that it is writable.
pub fn open_directory(path: &Path) -> Result<Directory, BatchError> {
    refuse_url(path)?;
    Directory::open(path, &SystemEntropy::new())
}

/// Like [`Directory::finish`], for this process as the submitter.
pub async fn finish_directory(
    directory: &Directory,
    outcome: Outcome,
) -> Result<DirectoryReport, BatchError> {
    directory.finish(outcome, std::env::current_dir().ok().as_deref()).await
}

/// Returns a sentence about a condition of an output directory.
pub fn describe_finding(kind: &FindingKind) -> String {
    match kind {
        FindingKind::Replaced(1) => "results replaced 1 different file".to_owned(),
        FindingKind::Replaced(count) => format!("results replaced {count} different files"),
        FindingKind::Changed(OtherFiles { count, example }) => {
            let example = escape::bytes(example);
            format!("results were deleted or changed after they had been saved ({count}), such as {example}")
        }
        FindingKind::Others(OtherFiles { count, example }) => {
            let bound = if *count == OtherFiles::COUNTED_MAX { "at least " } else { "" };
            let example = escape::bytes(example);
            format!(
                "the output directory keeps other files that are not results of this run ({bound}{count}), such as {example}"
            )
        }
    }
}

/// Refuses to save a step below `out` if its subdirectory there contains one of the pipeline's `inputs`.
pub fn check_step_output(inputs: &[PathBuf], step: &str, out: &Path) -> Result<(), BatchError> {
    let path = out.join(step);
    let Ok(real) = path.canonicalize() else { return Ok(()) };
    if inputs.iter().flat_map(|input| input.ancestors()).any(|above| is_same_directory(above, &real)) {
        return Err(invalid(format!(
            "the results of step {step} would replace the inputs in {}: use another output directory, or rename the step",
            path.display()
        )));
    }
    Ok(())
}

/// Refuses a URL, which would otherwise name a local directory such as `s3:`.
pub fn refuse_url(path: &Path) -> Result<(), BatchError> {
    let text = path.to_string_lossy();
    let is_scheme =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    match text.split_once("://") {
        // The rest of the URL may contain a password.
        Some((scheme, _)) if is_scheme(scheme) => Err(invalid(format!(
            "{scheme}://… is a URL, but only a local path works here: transfer the files with another tool, or \
             write ./{scheme}:/… for a local directory of that name"
        ))),
        _ => Ok(()),
    }
}
