//! What outlives the process: a few named values, whole or absent.

mod file;
mod held_file;
mod private;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

pub use file::{FileStore, FileStoreError};

/// Why a value could not be read or written. What was there before is still there.
#[derive(Debug, thiserror::Error)]
#[error("the store failed: {0}")]
pub struct StoreError(#[source] pub Box<dyn std::error::Error + Send + Sync>);

/// A few named values. A write that has returned survives the process.
///
/// A failure may pass: a node asks again later, and a store that could not write while its disk was full must write once there is room.
pub trait Store: Send + Sync + 'static {
    /// The value of a name, if there is one.
    ///
    /// # Errors
    /// [`StoreError`] when the store cannot be read.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError>;

    /// Sets the value of a name.
    ///
    /// # Errors
    /// [`StoreError`] when it was not written; the value before stays.
    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError>;

    /// Whether values survive the process. A node whose store is not durable refuses a persistent drain.
    fn is_durable(&self) -> bool {
        true
    }
}

/// A store that forgets when the process ends.
#[derive(Debug, Default)]
pub struct MemoryStore(Mutex<BTreeMap<String, Vec<u8>>>);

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
