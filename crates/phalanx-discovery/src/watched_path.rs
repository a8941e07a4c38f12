//! Detects changes to a file or directory by polling its metadata.
//!
//! Polling works on every file system and needs no setup. It misses a change that keeps the length and inode
//! and falls in the same tick of the file system's clock as the previous one. The next periodic lookup picks
//! up such a change.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// The metadata that identifies one version of a file or directory. The inode detects editors that replace a
/// file by renaming another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileVersion {
    modified: Option<SystemTime>,
    length_bytes: u64,
    device: u64,
    inode: u64,
}

impl FileVersion {
    /// Returns the current version of the file at `path`, or `None` if its metadata cannot be read.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        std::fs::metadata(path).ok().as_ref().map(Self::from)
    }
}

impl From<&Metadata> for FileVersion {
    fn from(metadata: &Metadata) -> Self {
        Self {
            modified: metadata.modified().ok(),
            length_bytes: metadata.len(),
            device: metadata.dev(),
            inode: metadata.ino(),
        }
    }
}

/// A polled path and its last seen version. An inner `None` means that the path did not exist.
#[derive(Debug)]
pub(crate) struct WatchedPath {
    path: PathBuf,
    seen: Mutex<Option<Option<FileVersion>>>,
}

impl WatchedPath {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, seen: Mutex::new(None) }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Stores `version` and returns whether it differs from the previous one. A reader must take the version
    /// *before* it reads the file, so that a write in between is detected as a change.
    pub(crate) fn update(&self, version: Option<FileVersion>) -> bool {
        let before = self.seen.lock().unwrap_or_else(PoisonError::into_inner).replace(version);
        before.is_some_and(|before| before != version)
    }

    /// Waits until the path's version differs from the stored one. Checks immediately, and then every
    /// `interval`.
    pub(crate) async fn changed(&self, interval: Duration) {
        loop {
            let path = self.path.clone();
            // The blocking task fails only when the runtime shuts down, and then there is no caller to
            // notify.
            if let Ok(version) = tokio::task::spawn_blocking(move || FileVersion::of(&path)).await
                && self.update(version)
            {
                return;
            }
            tokio::time::sleep(interval).await;
        }
    }
}
