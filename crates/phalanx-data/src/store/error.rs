//! Errors of the replica store.

use std::io;
use std::path::PathBuf;

/// The OS error number for an I/O error of the storage device.
pub(super) const EIO: i32 = 5;

/// An error from opening or using a replica store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaStoreError {
    /// Another process has the data directory open.
    #[error("{}: another process is using this data directory: stop that process, or choose another directory", path.display())]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "{}: this data directory belongs to the cluster {theirs}, but this node belongs to {ours}: \
         choose another directory, or move this one away",
        path.display()
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster that this node belongs to.
        ours: String,
        /// The cluster that the stored data belongs to.
        theirs: String,
    },
    /// A newer version of Phalanx has written the data directory.
    #[error("{}: this data directory has format {format}, but this version supports only formats up to \
         {known}: use a newer version", path.display())]
    Later {
        /// The data directory.
        path: PathBuf,
        /// The format number found in the directory.
        format: u8,
        /// The highest format number that this version supports.
        known: u8,
    },
    /// The index is corrupted.
    #[error(
        "{}: the index of this data directory is damaged ({reason}): check the disk; the worker rebuilds the index from the other replicas",
        path.display()
    )]
    Damaged {
        /// The data directory.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The operating system failed to read or write a file.
    #[error("{}: {error}", path.display())]
    Refused {
        /// The affected file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        error: io::Error,
    },
    /// The bytes of an object are missing or do not match its hash.
    #[error("this replica of {name} is damaged: read another replica")]
    ObjectDamaged {
        /// The name of the object.
        name: crate::name::ObjectName,
    },
    /// The index is being checked, rebuilt or compacted.
    #[error("{}: the index is being checked, rebuilt or compacted: try again later", path.display())]
    Busy {
        /// The data directory.
        path: PathBuf,
    },
    /// The index file disappeared while the store was open.
    #[error("{}: the data directory was emptied or unmounted: check the disk, and restart the agent", path.display())]
    Vanished {
        /// The data directory.
        path: PathBuf,
    },
}

impl ReplicaStoreError {
    /// Whether the disk is at fault, and not the configuration.
    pub(crate) fn is_disk_failure(&self) -> bool {
        let is_eio = matches!(self, Self::Refused { error, .. } if error.raw_os_error() == Some(EIO));
        is_eio || self.is_full() || matches!(self, Self::Damaged { .. })
    }

    /// Whether the error is a lack of disk space, an exceeded quota, or a file size limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        let kinds = [StorageFull, QuotaExceeded, FileTooLarge];
        matches!(self, Self::Refused { error, .. } if kinds.contains(&error.kind()))
    }
}
