//! Detects pages of the database that change on disk while it is open.
//!
//! redb verifies its own checksums only while it opens the file, and reads every page in use to do so. Each later read
//! is compared with that first one, or with the last write. The checksums are therefore kept only in memory.

use std::io;
use std::num::NonZeroU32;
use std::sync::Mutex;

use redb::{BackendError, StorageBackend};

use super::lock;
use super::wal::PAGE_BYTES;

/// A database file whose reads fail if a page is damaged.
#[derive(Debug)]
pub struct VerifiedFile {
    file: Box<dyn StorageBackend>,
    /// The CRC-32 of each page that has been read or written.
    checksums: Mutex<Vec<Option<NonZeroU32>>>,
}

impl VerifiedFile {
    /// Wraps a file. The first read of each page is trusted, unless redb checks the database while opening it.
    #[must_use]
    pub fn new(file: Box<dyn StorageBackend>) -> Self {
        Self { file, checksums: Mutex::default() }
    }

    /// Passes the recorded and the actual checksum of each page in `bytes` to `visit`.
    fn each_page(
        &self,
        offset: u64,
        bytes: &[u8],
        mut visit: impl FnMut(&mut Option<NonZeroU32>, NonZeroU32),
    ) {
        // redb accesses whole pages, except for the header, which has its own checksums.
        let first = (offset / PAGE_BYTES as u64) as usize;
        if first == 0 {
            return;
        }

        let mut checksums = lock(&self.checksums);
        let len = checksums.len().max(first + bytes.len() / PAGE_BYTES);
        checksums.resize(len, None);
        for (recorded, page) in checksums[first..].iter_mut().zip(bytes.as_chunks::<PAGE_BYTES>().0) {
            visit(recorded, NonZeroU32::new(crc32fast::hash(page)).unwrap_or(NonZeroU32::MIN));
        }
    }
}

impl StorageBackend for VerifiedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)?;

        let mut is_intact = true;
        self.each_page(offset, out, |recorded, actual| {
            is_intact &= *recorded.get_or_insert(actual) == actual
        });
        if is_intact || phalanx_base::planted!("page-not-verified") {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the page at byte {offset} has changed on disk"),
        )
        .into())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)?;
        lock(&self.checksums).truncate((len / PAGE_BYTES as u64) as usize);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.file.write(offset, data)?;
        self.each_page(offset, data, |recorded, actual| *recorded = Some(actual));
        Ok(())
    }
}
