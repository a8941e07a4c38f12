//! A checksum for each page of the index, verified on every read.
//!
//! redb verifies its own checksums only in a full pass over the file, and may panic or return wrong rows when
//! it reads a damaged page. This backend keeps a CRC-32 per page in a second file. A mismatch does not prove
//! damage: that file is not synced with commits, so it can be outdated after a power loss, or after an
//! earlier version has written the index. In those cases redb's full check decides, and the checksums are
//! recomputed.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;
use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};

use super::open_private;

/// redb's page size. It reads and writes whole pages, except for the header, which has checksums of its own.
const PAGE_BYTES: usize = 4_096;

/// The number of page checksums that are buffered before they are flushed.
const BUFFERED_MAX: usize = 16_384;

/// The first byte of a B-tree leaf in redb.
const LEAF: u8 = 1;

/// How the backend treats reads and writes of index pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// A page that does not match its checksum is an error.
    Verify,
    /// redb is checking the file itself, so page checksums are not verified until [`Pages::recompute`] is
    /// called.
    Check,
    /// The mode for salvaging a damaged index. Writes are discarded, and a damaged page can be read if it
    /// still looks like a B-tree leaf page. The caller must validate each row.
    Salvage,
}

/// The index file and its checksum file.
#[derive(Debug)]
pub(super) struct Pages {
    index: FileBackend,
    checksums: Mutex<Checksums>,
    /// Set when a page does not match its checksum.
    suspect: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Checksums {
    file: File,
    mode: Mode,
    buffered: SortedMap<u64, u32>,
}

/// Returns the CRC-32 of a page, but never 0, which marks a page without a checksum.
fn checksum(page: &[u8]) -> u32 {
    crc32fast::hash(page).max(1)
}

/// Splits bytes at a page-aligned `offset` into numbered pages, omitting the header page.
fn pages(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let bytes = if offset.is_multiple_of(PAGE_BYTES as u64) { bytes } else { &[] };
    (offset / PAGE_BYTES as u64..).zip(bytes.chunks(PAGE_BYTES)).filter(|(number, _)| *number > 0)
}

impl Checksums {
    fn get(&mut self, first: u64, count: usize) -> io::Result<Vec<u32>> {
        let mut stored = Vec::with_capacity(count * 4);
        self.file.seek(SeekFrom::Start(first * 4))?;
        (&self.file).take(count as u64 * 4).read_to_end(&mut stored)?;
        stored.resize(count * 4, 0);
        let stored = (first..).zip(stored.as_chunks().0);
        Ok(stored
            .map(|(page, sum)| self.buffered.get(&page).map_or(u32::from_le_bytes(*sum), |sum| *sum))
            .collect())
    }

    fn record(&mut self, sums: Vec<(u64, u32)>) {
        let before = self.buffered.len() / BUFFERED_MAX;
        self.buffered.extend(sums);
        if self.buffered.len() / BUFFERED_MAX > before {
            self.flush();
        }
    }

    /// Writes the buffered checksums to their file. On a full disk they stay buffered, and the index remains
    /// usable.
    fn flush(&mut self) {
        let buffered: Vec<(u64, u32)> = self.buffered.iter().map(|(page, sum)| (*page, *sum)).collect();
        let written = buffered.chunk_by(|one, next| one.0 + 1 == next.0).try_for_each(|run| {
            let bytes: Vec<u8> = run.iter().flat_map(|(_, sum)| sum.to_le_bytes()).collect();
            self.file.seek(SeekFrom::Start(run[0].0 * 4))?;
            self.file.write_all(&bytes)
        });
        if written.is_ok() {
            self.buffered.clear();
        }
    }
}

impl Pages {
    pub(super) fn open(
        path: &Path,
        mode: Mode,
        suspect: Arc<AtomicBool>,
    ) -> Result<Arc<Self>, DatabaseError> {
        let index = FileBackend::new(open_private(path)?);
        let file = open_private(&checksum_path(path))?;
        let checksums = Mutex::new(Checksums { file, mode, buffered: SortedMap::new() });
        Ok(Arc::new(Self { index, checksums, suspect }))
    }

    fn checksums(&self) -> MutexGuard<'_, Checksums> {
        self.checksums.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Recomputes the checksums of all index pages, and verifies every read from then on. The index must have
    /// passed redb's integrity check.
    pub(super) fn recompute(&self) -> io::Result<()> {
        let (length, mut buffer) = (self.index.len()?, vec![0; 256 * PAGE_BYTES]);
        let mut checksums = self.checksums();
        for offset in (0..length).step_by(buffer.len()) {
            buffer.truncate(usize::try_from(length - offset).unwrap_or(usize::MAX));
            self.index.read(offset, &mut buffer)?;
            checksums.record(pages(offset, &buffer).map(|(number, page)| (number, checksum(page))).collect());
        }
        checksums.flush();
        checksums.mode = Mode::Verify;
        Ok(())
    }

    fn is_read_only(&self) -> bool {
        self.checksums().mode == Mode::Salvage
    }
}

/// Returns the path of an index file's checksum file.
pub(super) fn checksum_path(index: &Path) -> std::path::PathBuf {
    index.with_added_extension("crc")
}

/// Adapts [`Pages`] to redb's storage backend.
#[derive(Debug)]
pub(super) struct Backend(pub(super) Arc<Pages>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.index.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.index.read(offset, out)?;
        let found: Vec<(u64, u32)> =
            pages(offset, out).map(|(number, page)| (number, checksum(page))).collect();
        let Some((first, _)) = found.first() else { return Ok(()) };
        let mut checksums = self.0.checksums();
        let expected = checksums.get(*first, found.len())?;
        let mut mismatches = found.iter().zip(expected).filter(|((_, found), expected)| found != expected);
        let is_readable = match checksums.mode {
            Mode::Verify => mismatches.next().is_none(),
            Mode::Check => true,
            Mode::Salvage => out[0] == LEAF || (out[0] != 0 && mismatches.all(|(_, expected)| expected == 0)),
        };
        if is_readable {
            return Ok(());
        }
        self.0.suspect.store(true, Ordering::SeqCst);
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the page at byte {offset} fails its checksum"),
        )
        .into())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.0.is_read_only() {
            return Ok(());
        }
        self.0.index.write(offset, data)?;
        let sums = pages(offset, data).map(|(number, page)| (number, checksum(page))).collect();
        self.0.checksums().record(sums);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        if self.0.is_read_only() { Ok(()) } else { self.0.index.set_len(len) }
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.checksums().flush();
        self.0.index.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.0.checksums().flush();
        self.0.index.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.index.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.index.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.index.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.index.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.index.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.index.query_lock_range(start, end)
    }
}
