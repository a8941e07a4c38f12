//! An abstraction of the index file, for simulators that lose unsynced writes.

use std::fmt;
use std::io;

use redb::{BackendError, StorageBackend};

/// A random-access file that stores an index. Everything written before the last sync survives a power loss.
pub trait IndexFile: Send + Sync + 'static {
    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills `bytes` from the file, starting at `offset`. The range lies within the file.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Writes `bytes` at `offset`. The range lies within the file.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn set_len(&self, length: u64) -> io::Result<()>;

    /// Blocks until all earlier writes are on disk.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn sync(&self) -> io::Result<()>;
}

/// Adapts an [`IndexFile`] to redb's storage backend.
pub(super) struct Backend(pub(super) Box<dyn IndexFile>);

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, data)?)
    }
}
