//! Reasons to doubt the result of an item that did not fail.

use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

use super::ItemEnd;

/// The length limit of a warning's detail, in characters.
const DETAIL_MAX: usize = 80;

/// The category by which warnings are grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WarningKind {
    /// The command has `{out}` or `{outdir}`, and wrote nothing there.
    NoFile,
    /// The item wrote a file that was not collected.
    DiscardedFile,
    /// A background process that had no output open was killed.
    KilledProcess,
    /// The kernel killed a process for lack of memory, and no cgroup shows whose it was.
    MemoryKill,
    /// A pooled process wrote an extra line. Its results may be messages, or belong to other items.
    ExtraLine,
    /// A pooled process kept working after the line that was taken as its result.
    BusyProcess,
    /// The item's `out/`, or a file beside its directory, was deleted.
    Cleanup,
    /// A pooled process with provisional results ended before its check.
    UncheckedProcess,
    /// A kind that a later version has added.
    #[serde(other)]
    Unknown,
}

/// A reason to doubt a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemWarning {
    /// The category.
    pub kind: WarningKind,
    /// The file or program that the warning is about, or an empty string.
    pub detail: String,
}

impl Extension for ItemWarning {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

impl ItemWarning {
    /// Creates a warning, and truncates its detail.
    #[must_use]
    pub fn new(kind: WarningKind, detail: &str) -> Self {
        Self { kind, detail: detail.chars().take(DETAIL_MAX).collect() }
    }

    /// Returns the problem and its remedy, as a sentence about `subject`, such as `2 items`.
    #[must_use]
    pub fn describe(&self, subject: &str) -> String {
        let (problem, remedy) = match self.kind {
            WarningKind::NoFile => (
                "wrote no file to {out} or {outdir}",
                "check the command, or write an empty file if that is the result",
            ),
            WarningKind::DiscardedFile => (
                "wrote files that were discarded",
                "write results to {out} or {outdir}, and delete temporary files",
            ),
            WarningKind::KilledProcess => {
                ("left background processes that were killed", "make the command wait for them, or stop them")
            }
            WarningKind::MemoryKill => (
                "ran while the kernel killed a process on the worker for lack of memory",
                "check those results, and reserve enough with --memory",
            ),
            WarningKind::ExtraLine => (
                "got an extra line from a pooled process",
                "any of its results may be wrong, so correct the program and submit a new batch",
            ),
            WarningKind::BusyProcess => (
                "got a line from a pooled process that then kept working",
                "check that the line is the result, or use --pool frames",
            ),
            WarningKind::UncheckedProcess => (
                "used a pool in which a process ended before it was checked for extra lines",
                "check the batch's results, or use --pool frames",
            ),
            WarningKind::Cleanup => (
                "ran while {outdir} or other files of the worker were deleted",
                "check those results, and keep cleanup jobs and the command from deleting them",
            ),
            WarningKind::Unknown => ("had a warning of a later version", "upgrade Phalanx to read it"),
        };

        let example = if self.detail.is_empty() { "" } else { ", such as " };
        format!("{subject} {problem}{example}{}: {remedy}", self.detail)
    }
}

#[derive(Serialize, Deserialize)]
struct Provisional;

impl Extension for Provisional {
    const TAG: u16 = 7;
    const IS_CRITICAL: bool = false;
}

#[derive(Serialize, Deserialize)]
struct Unfit;

impl Extension for Unfit {
    const TAG: u16 = 8;
    const IS_CRITICAL: bool = false;
}

impl ItemEnd {
    /// Returns whether the attempt failed because its worker cannot provide the batch's Python environment.
    #[must_use]
    pub fn is_unfit(&self) -> bool {
        matches!(self.fields.get(), Ok(Some(Unfit)))
    }

    /// Blames the failure on an [unfit](Self::is_unfit) worker.
    pub fn set_unfit(&mut self) {
        // Without the mark, the attempt counts like any other failure.
        let _ = self.fields.set(&Unfit);
    }

    /// Returns whether only a later check of the pooled process can show that this line was the item's result.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        matches!(self.fields.get(), Ok(Some(Provisional)))
    }

    /// Marks the result as [provisional](Self::is_provisional).
    pub fn set_provisional(&mut self) {
        // The result of a pooled process has no large fields.
        let _ = self.fields.set(&Provisional);
    }

    /// Returns the attempt's warning, if it has one.
    #[must_use]
    pub fn warning(&self) -> Option<ItemWarning> {
        let warning = self.fields.get::<ItemWarning>().ok()??;
        Some(ItemWarning::new(warning.kind, &warning.detail))
    }

    /// Sets the attempt's warning.
    pub fn set_warning(&mut self, warning: &ItemWarning) {
        // A warning is far below the size limit of the fields.
        let _ = self.fields.set(warning);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_results_match_the_released_vectors() {
        use crate::items::outputs::{Ages, PartialFiles};
        use crate::items::probe::ItemUsage;

        test_kit::check_extension_vectors!("result-fields":
            ItemWarning, ItemUsage, PartialFiles, Ages, Provisional, Unfit
        );
    }
}
