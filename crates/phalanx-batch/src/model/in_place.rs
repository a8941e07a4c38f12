//! The settings and the recorded progress of an *in-place* batch, which reads and writes its files on a shared file
//! system.
//!
//! The *marker* is a hidden directory, `.phalanx-run-*`, that the submitting client creates in the output directory, or
//! in its side directory. Its name is random, so a worker that sees it must share that file system with the client.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

const MARKER_PREFIX: &str = ".phalanx-run-";

/// The name of a file in the marker directory. The file lists the batch's inputs that are inside the output directory, so
/// that no result replaces them. Each entry is an absolute path, terminated by a zero byte.
pub const PROTECTED_INPUTS: &str = "inputs";

/// The field of a spec that makes workers read and write the batch's files on a shared file system. If a pipeline runs in
/// place, each of its steps has this field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InPlace {
    /// The canonical path of the output directory.
    pub directory: Bytes,
    /// The random number in the name of the [marker](Self::marker_path).
    pub marker: u64,
    /// The submitter's umask.
    pub umask: u32,
    /// The time of the submission by the shared file system's clock, in Unix seconds.
    ///
    /// If an input file differs from the submitted one, a worker uses this time to distinguish a later edit, which is
    /// allowed, from an unrelated file at the same path. `None` turns that check off. A schedule has `None`, because its
    /// input files may be replaced between runs.
    pub submitted_at: Option<i64>,
    /// A directory that contains input files of this batch or step. A worker checks that it sees this directory.
    pub input_directory: Option<Bytes>,
    /// The submitter's current directory, if that is the output directory or is inside it. The search for files that are
    /// not results skips this directory.
    pub current_directory: Option<Bytes>,
    /// Whether the hidden copy of an output is named by its hash alone, instead of getting a partly random name. This is
    /// set if the batch is cached or has several steps.
    pub is_hashed: bool,
    /// Whether the outputs are also stored in the cluster as chunks. This is set if a later step takes each line of the
    /// outputs as an item, because a control node must then read them.
    pub stores_chunks: bool,
    /// The canonical path of the output directory's side directory, if the batch uses one. Another field stores it.
    #[serde(skip)]
    pub side_directory: Option<Bytes>,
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

    /// Returns the output directory's side directory, if the batch uses one.
    #[must_use]
    pub fn side_path(&self) -> Option<&Path> {
        Some(OsStr::from_bytes(self.side_directory.as_ref()?).as_ref())
    }

    /// Returns the path of the marker, the hidden directory that the submitter has created. A worker that sees the marker
    /// shares the file system with the submitter.
    #[must_use]
    pub fn marker_path(&self) -> PathBuf {
        self.side_path().unwrap_or(self.path()).join(format!("{MARKER_PREFIX}{:016x}", self.marker))
    }

    /// Returns the path of a file inside the marker directory. A worker creates that file, so its owner is the Unix user
    /// who will own the results.
    #[must_use]
    pub fn owner_path(&self) -> PathBuf {
        self.marker_path().join("owner")
    }

    /// Returns the settings on which a cached result depends.
    pub(crate) fn for_cache_key(&self) -> Self {
        Self { directory: self.directory.clone(), stores_chunks: self.stores_chunks, ..Self::default() }
    }
}

pub(crate) fn is_marker(name: &OsStr) -> bool {
    name.as_bytes().starts_with(MARKER_PREFIX.as_bytes())
}

/// Makes each run of a schedule wait until workers have listed its input directories. If one step has a directory, all steps
/// have the field.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListedInput(pub Option<InputDirectory>);

impl Extension for ListedInput {
    const TAG: u16 = 37;
    const IS_CRITICAL: bool = true;
}

/// A directory on the shared file system whose files are the items of a batch or step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InputDirectory {
    /// The absolute path.
    pub path: Bytes,
    /// The patterns of `--include`.
    pub include: Vec<String>,
    /// The patterns of `--exclude`.
    pub exclude: Vec<String>,
    /// Whether symbolic links are followed.
    pub follows_links: bool,
}

/// Marks a success that must not be cached, because an input file has changed since it was hashed.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChangedInput;

impl Extension for ChangedInput {
    const TAG: u16 = 15;
    const IS_CRITICAL: bool = false;
}

/// Statistics on the result files that were saved to an output directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTotals {
    /// The number of result files that are now in the directory.
    pub files: u64,
    /// The total size of those files.
    pub bytes: u64,
    /// The number of result files that were already there with the same content.
    pub unchanged: u64,
    /// The number of existing files that a result with other content has replaced. In a directory, the old files were
    /// moved aside.
    pub replaced: u64,
    /// The number of replaced files that were results of earlier runs, and had not been edited since. A directory with a
    /// side directory does not keep those.
    pub superseded: u64,
    /// The number of results of earlier runs that this run has not produced. These were also moved aside.
    pub obsolete: u64,
}

impl SavedTotals {
    /// Returns the totals with one more file of this size.
    pub(crate) fn with_file(self, bytes: u64) -> Self {
        Self { files: self.files + 1, bytes: self.bytes.saturating_add(bytes), ..self }
    }
}

/// Files in an output directory that deserve the user's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherFiles {
    /// The number of such files, up to [`COUNTED_MAX`](Self::COUNTED_MAX).
    pub count: u64,
    /// The path of the first such file.
    pub example: Bytes,
}

impl OtherFiles {
    /// The number at which counting stops, because the directory may be huge.
    pub const COUNTED_MAX: u64 = 10_000;
}

/// A summary of the output directory or prefix at the end of a batch. It is stored as a field in the totals of each step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryReport {
    /// Statistics on the batch's result files.
    pub totals: SavedTotals,
    /// The files in the directory that are neither hidden nor results of this run.
    pub others: Option<OtherFiles>,
    /// The results that were deleted or resized after they had been saved.
    pub changed: Option<OtherFiles>,
}

impl Extension for DirectoryReport {
    const TAG: u16 = 8;
    const IS_CRITICAL: bool = false;
}

/// The permanent failures to save the results of a batch or step. Each is an output that can never be saved under its
/// final name, or another permanent problem with the output directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unsaved {
    pub(crate) count: u64,
    /// The error message of the first failure.
    pub(crate) first: String,
}
