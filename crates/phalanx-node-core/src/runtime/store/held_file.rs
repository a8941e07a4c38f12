//! A database file that stays open and locked while the database is closed and reopened.

use std::fmt::Debug;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use redb::{BackendError, StorageBackend};

use super::Store;
use super::reserve::Reserve;

/// The size of a database page. The first page holds the header.
const PAGE_BYTES: usize = 4_096;

/// The length of the magic number at the start of every database.
const MAGIC_BYTES: usize = 9;

type Range = (Bound<u64>, Bound<u64>);

/// A database file that stays open while the database is closed and reopened. The file is closed when the
/// last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct HeldFile {
    inner: Arc<Inner>,
    reserve: Option<Reserve>,
    /// Whether nothing reads the file after a power cut, so that it needs no sync.
    is_scratch: bool,
}

#[derive(Debug)]
struct Inner {
    file: Box<dyn StorageBackend>,
    /// `None` if the file is not on a file system.
    path: Option<PathBuf>,
    /// The byte ranges of the file that were locked when the database was first opened. They stay locked, so
    /// that no other process can take the file while the database is being reopened.
    locked: Mutex<Vec<Range>>,
}

impl HeldFile {
    pub(super) fn new(file: Box<dyn StorageBackend>, path: Option<PathBuf>) -> Self {
        Self {
            inner: Arc::new(Inner { file, path, locked: Mutex::default() }),
            reserve: None,
            is_scratch: false,
        }
    }

    /// Makes this a file of `store`. Its writes may use the reserve next to the [state file](Store::state_path).
    pub(super) fn of(self, store: &dyn Store) -> Self {
        let reserve = store.state_path().map(|path| Reserve::new(&path));
        Self { reserve, is_scratch: store.is_scratch(), ..self }
    }

    fn frees_space_for(&self, error: &io::Error) -> bool {
        self.reserve.as_ref().is_some_and(|reserve| reserve.release_for(error))
    }

    fn retry_if_full(&self, write: impl Fn() -> Result<(), BackendError>) -> Result<(), BackendError> {
        loop {
            match write() {
                Err(BackendError::Io(error)) if self.frees_space_for(&error) => {}
                result => return result,
            }
        }
    }

    /// Returns whether the file has never held a value, as when a full disk or a crash interrupted its
    /// creation. redb writes the magic number last when it creates a database, and stores values in later
    /// pages.
    pub(super) fn is_unused(&self) -> io::Result<bool> {
        let len = self.inner.file.len()?;
        let mut page = [0; PAGE_BYTES];
        for at in (0..len).step_by(PAGE_BYTES) {
            let page = &mut page[..usize::try_from(len - at).unwrap_or(PAGE_BYTES).min(PAGE_BYTES)];
            self.inner.file.read(at, page)?;
            let is_first = at == 0 && len > PAGE_BYTES as u64;
            let blank = if is_first { &page[..MAGIC_BYTES] } else { page };
            if blank.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Truncates the file to zero length.
    pub(super) fn clear(&self) -> io::Result<()> {
        Ok(self.inner.file.set_len(0)?)
    }
}

/// Makes further reads of a file come from the disk. After a failed sync, Linux keeps the unwritten pages and marks them
/// as clean, so their data would seem to be stored until the next reboot.
#[cfg(target_os = "linux")]
fn evict_from_page_cache(path: &Path) {
    use rustix::fs::{Advice, fadvise};

    let evicted = std::fs::File::open(path).and_then(|file| Ok(fadvise(file, 0, None, Advice::DontNeed)?));
    if let Err(error) = evicted {
        tracing::error!(path = %path.display(), %error, "cannot discard the data of a failed sync; reboot this machine");
    }
}

#[cfg(not(target_os = "linux"))]
fn evict_from_page_cache(_: &Path) {}

impl Drop for Inner {
    fn drop(&mut self) {
        // The OS releases the file and its locks even if this fails.
        let _ = self.file.close();
    }
}

impl StorageBackend for HeldFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.inner.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.retry_if_full(|| self.inner.file.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.is_scratch {
            return Ok(());
        }

        // A second sync could succeed although the data is lost, so the space serves the reopened database.
        let synced = self.inner.file.sync_data().map_err(io::Error::from).inspect_err(|error| {
            self.frees_space_for(error);
            if let Some(path) = &self.inner.path {
                evict_from_page_cache(path);
            }
        });
        Ok(synced?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.retry_if_full(|| self.inner.file.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        let mut locked = self.inner.locked.lock().unwrap_or_else(PoisonError::into_inner);
        if locked.contains(&(start, end)) {
            return Ok(true);
        }
        let is_taken = self.inner.file.try_lock_range(start, end)?;
        if is_taken {
            locked.push((start, end));
        }
        Ok(is_taken)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner
            .locked
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|range| *range != (start, end));
        self.inner.file.unlock_range(start, end)
    }
}
