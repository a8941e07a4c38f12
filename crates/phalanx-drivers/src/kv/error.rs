//! The errors of the key-value store's disk storage.

use std::io;
use std::path::PathBuf;

use crate::compat::kv::{REFUSED, UNCONFIRMED};

/// An error from opening a key-value store's directory. The stored data is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvOpenError {
    /// Another process is using the directory.
    #[error("{}: another process is using this key-value store: give each node its own directory", path.display())]
    #[non_exhaustive]
    InUse {
        /// The path of the directory.
        path: PathBuf,
    },
    /// A file of the store is corrupt.
    #[error(
        "{}: corrupt key-value file ({reason}): restore it from a backup, or move it away to continue \
         without its key",
        path.display()
    )]
    #[non_exhaustive]
    Damaged {
        /// The path of the corrupt file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// A file was written by a later version of Phalanx.
    #[error("{}: this file was written by a later version: run that version, or move the file away to \
         continue without its key", path.display())]
    #[non_exhaustive]
    Later {
        /// The path of the file.
        path: PathBuf,
    },
    /// An I/O operation on a file or the directory failed.
    #[error("{}: {error}", path.display())]
    #[non_exhaustive]
    Refused {
        /// The path of the file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
}

/// A disk failure during a change to a worker's key-value store.
///
/// Callers extract it from a [`KvClient`](super::KvClient) error with [`of`](Self::of).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KvDiskError {
    /// The change could not be written, for example because the disk is full. The key is unchanged.
    #[error("{REFUSED}{0}")]
    Refused(String),
    /// The change was made but could not be synced, so it may be lost after a restart.
    #[error("{UNCONFIRMED}{0}")]
    Unconfirmed(String),
}
