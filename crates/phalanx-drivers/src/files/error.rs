//! The errors of the files driver.

use std::io;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::path::shown;

/// An error from copying a file or directory. Unless a variant says otherwise, the destination is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FilesError {
    /// The worker has no root with this name.
    #[error("the worker has no root {root:?}: use a root from its policy, or add this one to it")]
    NoSuchRoot {
        /// The requested root name.
        root: String,
    },
    /// The worker's policy does not allow this kind of access to the root.
    #[error("the worker's policy does not allow {access} access to root {root:?}")]
    NotAllowed {
        /// The root's name.
        root: String,
        /// The requested access: `read` or `write`.
        access: String,
    },
    /// The path is malformed or leads outside its root.
    #[error("invalid path {path:?}: {why}")]
    Path {
        /// The rejected path, possibly truncated.
        path: String,
        /// The reason why the path is invalid.
        why: String,
    },
    /// The file or directory does not exist.
    #[error("{path:?} does not exist")]
    NotFound {
        /// The missing path.
        path: String,
    },
    /// A component of the path is a symbolic link, which is never followed.
    #[error("{path:?} is a symbolic link, which is not followed: specify its target instead")]
    SymbolicLink {
        /// The path of the link.
        path: String,
    },
    /// The path is neither a regular file nor a directory.
    #[error("{path:?} is neither a file nor a directory: exclude it")]
    NotAFile {
        /// The path of the special file.
        path: String,
    },
    /// A directory was expected, but the path is a file.
    #[error("{path:?} is not a directory: choose another name, or move it away")]
    NotAFolder {
        /// The path of the file.
        path: String,
    },
    /// A file was expected, but the path is a directory.
    #[error("{path:?} is a directory: choose another name, or move it away")]
    IsAFolder {
        /// The path of the directory.
        path: String,
    },
    /// The operating system denied access.
    #[error("permission denied for {path:?}: check its owner and mode")]
    Denied {
        /// The inaccessible path.
        path: String,
    },
    /// A file or the whole copy is larger than the worker's policy allows.
    #[error(
        "{path:?} exceeds the size limit ({bytes} bytes, limit {bytes_max}): send less, or raise the \
         limit on the worker"
    )]
    TooLarge {
        /// The path at which the limit was exceeded.
        path: String,
        /// The size in bytes that exceeded the limit: either the file's own size, or the total size of the
        /// copy up to that file.
        bytes: u64,
        /// The size limit in bytes.
        bytes_max: u64,
    },
    /// A directory has too many entries.
    #[error("the directory has more than {entries_max} entries: copy it in smaller parts")]
    TooMany {
        /// The maximum number of entries.
        entries_max: u64,
    },
    /// The disk is full. The data received so far has been deleted.
    #[error("the disk is full at {path:?}: free some space and try again")]
    DiskFull {
        /// The path that could not be written.
        path: String,
    },
    /// The destination is on a different file system than its root, so staged files cannot be renamed into
    /// it.
    #[error("{path:?} is on a different file system than its root: configure it as a separate root")]
    OtherFileSystem {
        /// The destination path.
        path: String,
    },
    /// The file changed while it was being read.
    #[error("{path:?} changed during the copy: try again when nothing is writing to it")]
    Changed {
        /// The path of the changed file.
        path: String,
    },
    /// The hash of a received file differs from the sender's. The received data has been deleted.
    #[error("{path:?} does not match the sender's hash: copy it again")]
    Corrupt {
        /// The path of the corrupt file.
        path: String,
    },
    /// The manifest of the copy is invalid.
    #[error("invalid file list: {why}")]
    List {
        /// The reason why the manifest is invalid.
        why: String,
    },
    /// The transfer was interrupted. The received data is kept, and the next attempt resumes from it.
    #[error("the transfer was interrupted: try again to resume it")]
    Interrupted,
    /// A later call took over sending to the same destination.
    #[error("superseded by a later copy to the same destination")]
    Superseded,
    /// The destination is locked, either by another process or by an earlier call that has not released it
    /// yet.
    #[error("the destination is busy with another operation: try again later")]
    InUse,
    /// The worker already runs the maximum number of transfers.
    #[error("the worker has reached its limit of concurrent transfers ({transfers_max}): try again later")]
    Busy {
        /// The maximum number of concurrent transfers.
        transfers_max: u64,
    },
    /// A command or reply arrived that is not valid at this stage of the copy.
    #[error("unexpected message in the file transfer protocol: run the same version on both ends")]
    OutOfTurn,
    /// Any other operating system error. A directory may have been partly copied.
    #[error("{path:?}: {text}")]
    System {
        /// The path on which the operation failed.
        path: String,
        /// The operating system's error message.
        text: String,
    },
}

impl FilesError {
    /// Converts an I/O error on `path`.
    pub(super) fn from_io(path: &str, error: &io::Error) -> Self {
        let path = shown(path);
        let errno = error.raw_os_error().map(Errno::from_raw_os_error);
        match errno {
            Some(Errno::NOENT) => Self::NotFound { path },
            Some(Errno::LOOP) => Self::SymbolicLink { path },
            Some(Errno::NOTDIR) => Self::NotAFolder { path },
            Some(Errno::ISDIR) => Self::IsAFolder { path },
            Some(Errno::ACCESS | Errno::PERM | Errno::ROFS) => Self::Denied { path },
            Some(Errno::NOSPC | Errno::DQUOT) => Self::DiskFull { path },
            Some(Errno::XDEV) => Self::OtherFileSystem { path },
            Some(Errno::WOULDBLOCK) => Self::InUse,
            _ => Self::System { path, text: error.to_string() },
        }
    }

    /// Sets the error's path to `name` if the path is empty. This is needed for errors about the top-level
    /// file or directory being copied, whose path in the manifest is empty.
    #[must_use]
    pub(super) fn with_default_path(mut self, name: &str) -> Self {
        if let Some(path) = self.path_mut()
            && path.is_empty()
        {
            *path = shown(name);
        }
        self
    }

    /// Replaces the error's path, to report the entry's real name instead of its staging name.
    #[must_use]
    pub(super) fn with_path(mut self, name: &str) -> Self {
        if let Some(path) = self.path_mut() {
            *path = shown(name);
        }
        self
    }

    fn path_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Path { path, .. }
            | Self::NotFound { path }
            | Self::SymbolicLink { path }
            | Self::NotAFile { path }
            | Self::NotAFolder { path }
            | Self::IsAFolder { path }
            | Self::Denied { path }
            | Self::TooLarge { path, .. }
            | Self::DiskFull { path }
            | Self::OtherFileSystem { path }
            | Self::Changed { path }
            | Self::Corrupt { path }
            | Self::System { path, .. } => Some(path),
            _ => None,
        }
    }

    /// Returns whether a later attempt may succeed by resuming from the received data.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::Interrupted | Self::InUse | Self::Busy { .. })
    }
}

/// An extension that converts an I/O error into a [`FilesError`] for a path.
pub(super) trait At<T> {
    fn at(self, path: &str) -> Result<T, FilesError>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &str) -> Result<T, FilesError> {
        self.map_err(|error| FilesError::from_io(path, &error))
    }
}

impl<T> At<T> for rustix::io::Result<T> {
    fn at(self, path: &str) -> Result<T, FilesError> {
        self.map_err(|error| FilesError::from_io(path, &error.into()))
    }
}
