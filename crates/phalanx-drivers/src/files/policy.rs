//! The policy that limits callers' access to a worker's files.

use std::path::{Path, PathBuf};

use phalanx_base::sorted::SortedMap;

use super::dir::Dir;
use super::error::FilesError;
use super::manifest::{ENTRIES_MAX, Limits};
use super::path::shown;

/// The default limit on concurrent transfers. Each holds an open file and a few chunks in memory.
const TRANSFERS_MAX: usize = 16;

/// The access that callers have to a root, which is a directory that the worker exposes for file transfers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Files and directories may be downloaded.
    Read,
    /// Files and directories may be uploaded, replacing existing ones.
    Write,
    /// Both downloads and uploads are allowed.
    ReadWrite,
}

impl Access {
    fn allows(self, wanted: Self) -> bool {
        self == wanted || self == Self::ReadWrite
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::ReadWrite => "read and write",
        }
    }
}

/// The named root directories that callers may access on a worker, and the limits on copies. Without a root,
/// nothing is allowed.
#[derive(Debug, Clone)]
pub struct FilesPolicy {
    roots: SortedMap<String, (PathBuf, Access)>,
    limits: Limits,
    transfers_max: usize,
}

impl Default for FilesPolicy {
    fn default() -> Self {
        Self { roots: SortedMap::new(), limits: Limits::NONE, transfers_max: TRANSFERS_MAX }
    }
}

impl FilesPolicy {
    /// Creates a policy with no roots and no size limits.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a local directory as the root `name`, replacing any root with that name. Nothing outside the
    /// directory is reachable through it.
    #[must_use]
    pub fn root(mut self, name: &str, folder: impl Into<PathBuf>, access: Access) -> Self {
        self.roots.insert(name.to_owned(), (folder.into(), access));
        self
    }

    /// Sets the maximum size of one file in bytes.
    #[must_use]
    pub fn file_bytes_max(mut self, bytes: u64) -> Self {
        self.limits.file_bytes_max = bytes;
        self
    }

    /// Sets the maximum total size of one copy in bytes.
    #[must_use]
    pub fn call_bytes_max(mut self, bytes: u64) -> Self {
        self.limits.bytes_max = bytes;
        self
    }

    /// Sets the maximum number of files and directories in one copy, capped at [`ENTRIES_MAX`].
    #[must_use]
    pub fn entries_max(mut self, entries: usize) -> Self {
        self.limits.entries_max = entries.min(ENTRIES_MAX);
        self
    }

    /// Sets the maximum number of concurrent transfers. Default: 16.
    #[must_use]
    pub fn transfers_max(mut self, transfers: usize) -> Self {
        self.transfers_max = transfers;
        self
    }

    /// Opens each root directory that the policy gives access to.
    pub(super) fn open(&self) -> Result<OpenedPolicy, FilesPolicyError> {
        let mut roots = SortedMap::new();
        for (name, (path, access)) in &self.roots {
            let opened = Dir::open(path);
            let dir = opened.map_err(|error| FilesPolicyError::new(name, path, &error))?;
            roots.insert(name.clone(), (dir, *access));
        }
        Ok(OpenedPolicy { roots, limits: self.limits, transfers_max: self.transfers_max })
    }
}

/// An error from opening a root of a [`FilesPolicy`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot open the root {name:?} at {path:?}: {text}")]
pub struct FilesPolicyError {
    /// The root's name.
    pub name: String,
    /// The root's directory.
    pub path: PathBuf,
    /// The operating system's error message.
    pub text: String,
}

impl FilesPolicyError {
    fn new(name: &str, path: &Path, error: &std::io::Error) -> Self {
        Self { name: name.to_owned(), path: path.to_owned(), text: error.to_string() }
    }
}

/// A files policy whose roots have been opened.
#[derive(Debug)]
pub(super) struct OpenedPolicy {
    roots: SortedMap<String, (Dir, Access)>,
    pub(super) limits: Limits,
    pub(super) transfers_max: usize,
}

impl OpenedPolicy {
    /// Returns a new handle to the root `name` if the policy allows the `wanted` access.
    pub(super) fn root(&self, name: &str, wanted: Access) -> Result<Dir, FilesError> {
        let root = shown(name);
        let Some((dir, access)) = self.roots.get(name) else { return Err(FilesError::NoSuchRoot { root }) };
        if !access.allows(wanted) {
            return Err(FilesError::NotAllowed { root, access: wanted.as_str().to_owned() });
        }
        dir.try_clone()
    }
}
