//! Detects writes to a file that has a hard link in each slot.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Mutex;

use phalanx_jobs::items::ChunkHash;

use super::directory::Directory;
use super::lock;
use super::source::digest;

/// The expected state of a regular file or a symbolic link in a shared tree.
#[derive(Debug)]
pub(super) struct SharedFile {
    version: Version,
    /// `None` for a link or an empty file.
    hash: Option<ChunkHash>,
    /// The last change time at which the bytes were known to be intact.
    verified: Mutex<(i64, i64)>,
}

/// The metadata that a new hard link leaves unchanged.
type Version = (u64, u64, u32, i64, i64);

fn version(it: &Metadata) -> Version {
    (it.ino(), it.len(), it.mode(), it.mtime(), it.mtime_nsec())
}

fn change_time(it: &Metadata) -> (i64, i64) {
    (it.ctime(), it.ctime_nsec())
}

impl SharedFile {
    /// Records the file at `path` below `top`, and hashes it unless its `hash` is known.
    pub(super) fn new(
        top: &Directory,
        path: &Path,
        metadata: &Metadata,
        mut hash: Option<ChunkHash>,
    ) -> io::Result<Self> {
        if hash.is_none() && metadata.is_file() && metadata.len() > 0 {
            hash = Some(
                digest(&top.read(path, None)?, metadata.len(), None)?.ok_or(io::ErrorKind::UnexpectedEof)?,
            );
        }
        Ok(Self { version: version(metadata), hash, verified: change_time(metadata).into() })
    }

    pub(super) fn has_inode(&self, metadata: &Metadata) -> bool {
        self.version.0 == metadata.ino()
    }

    /// Hashes the file if only its change time is new, because a writer may have restored the modification time.
    pub(super) fn is_intact(&self, top: &Directory, path: &Path, metadata: &Metadata) -> io::Result<bool> {
        let (mut verified, is_same) = (lock(&self.verified), version(metadata) == self.version);
        if !is_same || self.hash.is_none() || change_time(metadata) == *verified {
            return Ok(is_same);
        }
        // Another slot may have been linked since the caller read the metadata.
        let file = top.read(path, None)?;
        let now = file.metadata()?;
        let is_intact = version(&now) == self.version
            && (change_time(&now) == *verified || digest(&file, now.len(), None)? == self.hash);
        if is_intact {
            *verified = change_time(&now);
        }
        Ok(is_intact)
    }

    /// Calls `change`, which adds or removes a hard link to `original`, and accepts the resulting change time.
    pub(super) fn relink(&self, original: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let time = || {
            original
                .symlink_metadata()
                .ok()
                .filter(|it| version(it) == self.version)
                .map(|it| change_time(&it))
        };
        let mut verified = lock(&self.verified);
        let was_verified = time() == Some(*verified);
        change()?;
        *verified = time().filter(|_| was_verified).unwrap_or(*verified);
        Ok(())
    }
}
