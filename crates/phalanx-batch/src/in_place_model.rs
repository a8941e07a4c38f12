//! The settings and the recorded progress of a batch that reads and writes its files on a shared file system.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

const MARKER_PREFIX: &str = ".phalanx-run-";

/// The file in the marker that lists the inputs below the output directory. A zero byte ends each absolute path.
pub const PROTECTED_INPUTS: &str = "inputs";

/// Makes workers read and write the batch's files on a shared file system. All steps of a pipeline have it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InPlace {
    /// The real path of the output directory.
    pub directory: Bytes,
    /// The random number in the name of the [marker](Self::marker_path).
    pub marker: u64,
    /// The submitter's umask.
    pub umask: u32,
    /// The file system's time at the submission, in Unix seconds. A schedule has none, because its inputs may be replaced.
    pub submitted_at: Option<i64>,
    /// A directory with input files of this batch or step.
    pub input_directory: Option<Bytes>,
    /// The submitter's current directory, if it is in the output directory.
    pub current_directory: Option<Bytes>,
    /// Whether outputs are named by their hashes alone, because the batch is cached or has steps.
    pub is_hashed: bool,
    /// Whether the cluster stores the outputs too, because a control node must split them into lines.
    pub stores_chunks: bool,
}

impl Extension for InPlace {
    const TAG: u16 = 30;
    const IS_CRITICAL: bool = true;
}

impl InPlace {
    /// Returns the output directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        OsStr::from_bytes(&self.directory).as_ref()
    }

    /// Returns the hidden directory that the submitter has created. A worker that sees it shares the file system.
    #[must_use]
    pub fn marker_path(&self) -> PathBuf {
        self.path().join(format!("{MARKER_PREFIX}{:016x}", self.marker))
    }

    /// Returns the settings on which a cached result depends.
    pub(crate) fn for_cache_key(&self) -> Self {
        Self { directory: self.directory.clone(), stores_chunks: self.stores_chunks, ..Self::default() }
    }
}

pub(crate) fn is_marker(name: &OsStr) -> bool {
    name.as_bytes().starts_with(MARKER_PREFIX.as_bytes())
}

/// Marks a success that must not be cached, because an input file has changed since it was hashed.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChangedInput;

impl Extension for ChangedInput {
    const TAG: u16 = 15;
    const IS_CRITICAL: bool = false;
}

/// The numbers of saved files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTotals {
    /// The files that are now in the directory.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The files among them that were already there.
    pub unchanged: u64,
    /// The different files that were moved to `.replaced`.
    pub replaced: u64,
    /// The replaced files that were unchanged results of earlier runs.
    pub superseded: u64,
    /// The results of earlier runs that this one does not have, and that were moved to `.replaced` too.
    pub obsolete: u64,
}

/// Files in an output directory that deserve the user's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherFiles {
    /// Their number, up to [`COUNTED_MAX`](Self::COUNTED_MAX).
    pub count: u64,
    /// The path of the first one.
    pub example: Bytes,
}

impl OtherFiles {
    /// The number at which counting stops, because the directory may be huge.
    pub const COUNTED_MAX: u64 = 10_000;
}

/// The contents of an output directory at the end of an in-place batch. A field of the totals of each step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryReport {
    /// The batch's files.
    pub totals: SavedTotals,
    /// The remaining files.
    pub others: Option<OtherFiles>,
    /// The results that were deleted or resized after they had been saved.
    pub changed: Option<OtherFiles>,
}

impl Extension for DirectoryReport {
    const TAG: u16 = 8;
    const IS_CRITICAL: bool = false;
}

/// The outputs of a batch or step that can never get their names, or another permanent fault of its directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unsaved {
    pub(crate) count: u64,
    /// The message about the first one.
    pub(crate) first: String,
}
