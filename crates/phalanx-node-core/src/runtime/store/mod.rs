//! A node's persistent state: a few named values, each written atomically.

#[cfg(feature = "control")]
mod budget;
mod file;
mod format;
mod held_file;
mod permissions;
mod reserve;
#[cfg(feature = "control")]
mod service_files;
#[cfg(feature = "control")]
mod state_disk;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use phalanx_base::sorted::SortedMap;

#[cfg(feature = "control")]
pub(crate) use budget::{follow_disk, quota_floor};
pub use file::{FileStore, FileStoreError};
#[cfg(feature = "control")]
pub use service_files::ServiceFiles;
#[cfg(feature = "control")]
pub(crate) use state_disk::StateDisk;

/// An error reading or writing a value in a [`Store`]. The previous value is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("the store failed: {0}")]
pub struct StoreError(#[source] pub Box<dyn std::error::Error + Send + Sync>);

/// A node's persistent storage for a few named values. A successful write survives a restart of the process.
///
/// Failures may be temporary, and the node retries later. A store that failed to write because its disk was
/// full must work again once space is available.
pub trait Store: Send + Sync + 'static {
    /// Returns the value stored under `name`, if any.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the store cannot be read.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError>;

    /// Stores `value` under `name`.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the value was not written. The previous value is unchanged.
    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError>;

    /// Returns whether values survive a restart of the process. A node whose store is not durable does not
    /// vote in a quorum.
    fn is_durable(&self) -> bool {
        true
    }

    /// Returns the file in which a control node keeps the cluster state. Without one, it keeps that state in values
    /// of 16 KiB, and writes several of them for each change.
    #[doc(hidden)]
    fn state_path(&self) -> Option<PathBuf> {
        None
    }

    /// Returns whether the node serves one user's command, and ends with it. It then needs no disk budget and no sync.
    #[doc(hidden)]
    fn is_scratch(&self) -> bool {
        false
    }

    /// Returns the space that is assumed for the files of a store without a path, which may be in memory.
    #[doc(hidden)]
    fn file_capacity(&self) -> u64 {
        128 << 20
    }

    /// Closes and unlocks the store's file, because its node has stopped. Any later use opens it again. Blocks.
    #[doc(hidden)]
    fn release(&self) {}

    /// Makes versions before 0.1.13 refuse this store, because they would ignore the cluster state. If
    /// `keeps_backup`, first saves a copy that they can open. Does nothing the second time. Blocks.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the format may be unchanged. The store remains usable.
    #[doc(hidden)]
    fn raise_format(&self, _keeps_backup: bool) -> Result<(), StoreError> {
        Ok(())
    }
}

/// An in-memory [`Store`]. Its values are lost when the process exits.
#[derive(Debug, Default)]
pub struct MemoryStore(Mutex<SortedMap<String, Vec<u8>>>);

impl Store for MemoryStore {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.0.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned())
    }

    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), value.to_vec());
        Ok(())
    }

    fn is_durable(&self) -> bool {
        false
    }
}
