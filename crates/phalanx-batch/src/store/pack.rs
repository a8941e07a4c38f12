//! The file that holds the bytes of a holder's chunks.
//!
//! Each chunk follows a header with a marker, its length and its hash, so the index can be rebuilt from the pack.

use std::cell::Cell;
use std::io;

use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash};
use redb::StorageBackend;

const MARKER: [u8; 4] = *b"\xffPX2";
pub(super) const HEADER_BYTES: usize = 40;

/// The size below which a chunk is copied, so that it shares a write with its neighbours.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// The offset and the length of a chunk in a pack.
pub(super) type Extent = (u64, u32);

/// A chunk, its place in the pack, and the offset of the gap to which it moves.
pub(super) type Move = (ChunkHash, Extent, u64);

#[derive(Default)]
pub(super) struct Scan {
    pub(super) chunks: Vec<(ChunkHash, Extent)>,
    /// The last failed read, which may have hidden further chunks.
    pub(super) error: Option<io::Error>,
}

pub(super) struct Pack {
    file: Box<dyn StorageBackend>,
    is_synced: Cell<bool>,
}

impl Pack {
    pub(super) fn new(file: impl StorageBackend) -> Self {
        Self { file: Box::new(file), is_synced: Cell::new(true) }
    }

    /// Appends chunks. After an error they are cut off again, so that no scan finds them in the page cache.
    pub(super) fn append(&self, chunks: &[(ChunkHash, &[u8])], needs_sync: bool) -> io::Result<Vec<Extent>> {
        let start = self.file.len()?;
        let append = || {
            let extents = self.write(start, chunks)?;
            if needs_sync && !phalanx_base::planted!("pack-not-synced") {
                self.sync()?;
            }
            Ok(extents)
        };
        append().inspect_err(|_| drop(self.file.set_len(start)))
    }

    pub(super) fn write(&self, mut end: u64, chunks: &[(ChunkHash, &[u8])]) -> io::Result<Vec<Extent>> {
        self.is_synced.set(false);
        let (mut buffer, mut extents) = (Vec::new(), Vec::new());
        for (hash, chunk) in chunks {
            let len = chunk.len() as u32;
            buffer.extend(MARKER.iter().chain(&len.to_le_bytes()).chain(hash));
            let offset = end + buffer.len() as u64;
            extents.push((offset, len));
            if chunk.len() < COPIED_BYTES_MAX && buffer.len() < CHUNK_BYTES {
                buffer.extend_from_slice(chunk);
                continue;
            }
            self.file.write(end, &buffer)?;
            self.file.write(offset, chunk)?;
            end = offset + u64::from(len);
            buffer.clear();
        }
        Ok(self.file.write(end, &buffer).map(|()| extents)?)
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        Ok(self.file.len()?)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        if !self.is_synced.get() {
            self.file.sync_data()?;
            self.is_synced.set(true);
        }
        Ok(())
    }

    /// Returns unverified bytes, or `None` if the pack cannot contain such a chunk.
    pub(super) fn read(&self, (offset, len): Extent) -> io::Result<Option<Vec<u8>>> {
        if len as usize > CHUNK_BYTES || offset.saturating_add(len.into()) > self.file.len()? {
            return Ok(None);
        }
        let mut bytes = vec![0; len as usize];
        Ok(self.file.read(offset, &mut bytes).map(|()| Some(bytes))?)
    }

    pub(super) fn truncate(&self, len: u64) -> io::Result<()> {
        self.is_synced.set(false);
        Ok(self.file.set_len(len.min(self.file.len()?))?)
    }

    /// Finds the intact chunks from the offset `at` on. After a damaged part, the scan continues at the next marker.
    pub(super) fn scan(&self, mut at: u64) -> io::Result<Scan> {
        // A killed process may have left its last chunks in the page cache.
        self.file.sync_data()?;

        let end = self.file.len()?;
        let mut scan = Scan::default();
        let mut read = |extent| self.read(extent).map_err(|error| scan.error = Some(error)).ok().flatten();
        while end.saturating_sub(at) >= HEADER_BYTES as u64 {
            if let Some((hash, (offset, len))) = chunk_at(at, &mut read) {
                scan.chunks.push((hash, (offset, len)));
                at = offset + u64::from(len);
                continue;
            }

            let len = (end - at - 1).min(4_096) as usize;
            let bytes = read((at + 1, len as u32)).unwrap_or_default();
            let marker = bytes.windows(MARKER.len()).position(|it| it == MARKER);
            at += 1 + marker.unwrap_or(len - MARKER.len()) as u64;
        }
        Ok(scan)
    }
}

fn chunk_at(at: u64, mut read: impl FnMut(Extent) -> Option<Vec<u8>>) -> Option<(ChunkHash, Extent)> {
    let header = read((at, HEADER_BYTES as u32))?;
    let (len, expected) = header.strip_prefix(&MARKER)?.split_first_chunk()?;
    let extent = (at + HEADER_BYTES as u64, u32::from_le_bytes(*len));
    let hash = blake3::hash(&read(extent)?);
    (hash == *expected).then_some((hash.into(), extent))
}

impl Drop for Pack {
    fn drop(&mut self) {
        // An error loses only chunks that were not acknowledged as durable.
        drop(self.sync());
    }
}
