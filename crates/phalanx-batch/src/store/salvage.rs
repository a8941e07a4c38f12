//! Finds the intact chunks in a damaged database, which redb refuses to open.
//!
//! A leaf page of the table of chunks has a type byte, a spare byte, the number of entries, the end offset of each
//! value, the keys and the values. A key is the hash of its value, so nothing else can be mistaken for a chunk.

use phalanx_jobs::items::CHUNK_BYTES;
use redb::StorageBackend;

/// The alignment of pages.
pub(super) const PAGE_BYTES: usize = 4_096;

const LEAF: u8 = 1;
const HASH_BYTES: usize = 32;

/// Returns the intact chunks of the leaf at `offset`, if there is one. Skips what cannot be read.
pub(super) fn chunks_at(file: &impl StorageBackend, offset: u64, file_len: u64) -> Vec<Vec<u8>> {
    let read = |start: usize, end: usize| {
        let is_plausible = end <= 2 * CHUNK_BYTES && offset + end as u64 <= file_len;
        let mut bytes = vec![0; end.checked_sub(start).filter(|_| is_plausible)?];
        file.read(offset + start as u64, &mut bytes).ok().map(|()| bytes)
    };
    let Some(page) = read(0, PAGE_BYTES).filter(|page| page[0] == LEAF) else { return Vec::new() };
    let count = usize::from(u16::from_le_bytes([page[2], page[3]]));
    let (keys_at, mut start) = (4 + 4 * count, 4 + (4 + HASH_BYTES) * count);
    let Some(keys) = page.get(keys_at..start) else { return Vec::new() };
    let mut chunks = Vec::new();
    for (key, end) in keys.chunks(HASH_BYTES).zip(page[4..].chunks(4)) {
        let end = u32::from_le_bytes([end[0], end[1], end[2], end[3]]) as usize;
        let Some(chunk) = read(start, end) else { break };
        if blake3::hash(&chunk) == *key {
            chunks.push(chunk);
        }
        start = end;
    }
    chunks
}
