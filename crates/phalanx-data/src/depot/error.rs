//! Why a worker's disk does not keep or give something.

use std::io;
use std::path::PathBuf;

/// The error number of a failed access to the medium.
pub(super) const EIO: i32 = 5;

/// Why a folder cannot keep copies, or did not this time.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DepotError {
    /// Another process has it open.
    #[error("{}: another process has this folder of data open: end that one, or name another folder", path.display())]
    InUse {
        /// Which folder.
        path: PathBuf,
    },
    /// It belongs to another cluster.
    #[error(
        "{}: the data in this folder is of the cluster {theirs}, and this node is of {ours}: name another folder, or move this one away",
        path.display()
    )]
    OtherCluster {
        /// Which folder.
        path: PathBuf,
        /// This node's cluster.
        ours: String,
        /// The cluster of the data.
        theirs: String,
    },
    /// A later version of the program has written it.
    #[error("{}: this folder of data has format {format}, and this version knows up to {known}: use the later version", path.display())]
    Later {
        /// Which folder.
        path: PathBuf,
        /// Its format.
        format: u8,
        /// The greatest that this version knows.
        known: u8,
    },
    /// What was written is not there, or not as it was.
    #[error(
        "{}: the index of this data directory is damaged ({reason}): check the disk; the worker rebuilds the index from the other replicas",
        path.display()
    )]
    Damaged {
        /// Which folder.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The system refuses to read or write.
    #[error("{}: {error}", path.display())]
    Refused {
        /// Which file or folder.
        path: PathBuf,
        /// What the system says.
        #[source]
        error: io::Error,
    },
    /// The bytes of an object are missing or do not match its hash.
    #[error("this replica of {name} is damaged: read another replica")]
    ObjectDamaged {
        /// The object.
        name: crate::name::ObjectName,
    },
    /// The index is being checked, rebuilt or compacted.
    #[error("{}: the index is being checked, rebuilt or compacted: try again later", path.display())]
    Busy {
        /// The directory.
        path: PathBuf,
    },
    /// The index file disappeared while the store was open.
    #[error("{}: the data directory was emptied or unmounted: check the disk, and restart the agent", path.display())]
    Vanished {
        /// The directory.
        path: PathBuf,
    },
}

impl DepotError {
    /// Whether the disk is at fault, and not the configuration.
    pub(crate) fn is_disk_failure(&self) -> bool {
        let is_eio = matches!(self, Self::Refused { error, .. } if error.raw_os_error() == Some(EIO));
        is_eio || self.is_full() || matches!(self, Self::Damaged { .. })
    }

    /// Whether there is no room on the disk.
    #[must_use]
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        let kinds = [StorageFull, QuotaExceeded, FileTooLarge];
        matches!(self, Self::Refused { error, .. } if kinds.contains(&error.kind()))
    }
}
