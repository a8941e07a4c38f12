//! Chunk-by-chunk verification of large objects.
//!
//! BLAKE3 is a tree hash. The chaining value of each 256 KiB subtree is a by-product of hashing an upload, and is stored with the entry. A
//! reader verifies one chunk against one value, from any offset.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::sync::PoisonError;

use blake3::hazmat::{self, ChainingValue, HasherExt, Mode};
use bytes::Bytes;

use redb::ReadableTable;

use super::error::EIO;
use super::tables::{CHUNK_HASHES, FILES, optional};
use super::write::{IndexUpdate, content_id};
use super::{DbResult, ReplicaStore, ReplicaStoreError, io_error};
use crate::digest::ObjectDigest;
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::shard::PartOf;

/// The size of a chunk in bytes. Changing it would change the stored format.
pub(super) const CHUNK_BYTES: u64 = 256 << 10;

/// The number of hashes in a row of [`CHUNK_HASHES`], chosen so that a row fits in one database page.
const ROW_HASHES: u64 = 120;

/// Computes the BLAKE3 hash of an object and the hashes of its chunks in one pass.
#[derive(Default)]
pub(super) struct ChunkHasher {
    /// The hashes of all chunks except the last.
    complete: Vec<ChainingValue>,
    last: blake3::Hasher,
}

fn hasher_at(chunk: u64) -> blake3::Hasher {
    let mut hasher = blake3::Hasher::new();
    hasher.set_input_offset(chunk * CHUNK_BYTES);
    hasher
}

/// Builds the BLAKE3 hash tree over `hashes`, and returns the chaining values of the root's two children.
/// `hashes` must cover at least two chunks.
fn children(hashes: &[ChainingValue]) -> [ChainingValue; 2] {
    let (left, right) = hashes.split_at(hashes.len().next_power_of_two() / 2);
    [left, right].map(|side| match side {
        [only] => *only,
        _ => {
            let [left, right] = children(side);
            hazmat::merge_subtrees_non_root(&left, &right, Mode::Hash)
        }
    })
}

impl ChunkHasher {
    /// Hashes a file from its current position to its end.
    pub(super) fn from_file(file: &mut File) -> io::Result<Self> {
        let (mut hasher, mut buffer) = (Self::default(), vec![0; CHUNK_BYTES as usize]);
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(hasher),
                read => hasher.update(&buffer[..read]),
            }
        }
    }

    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.last.count() == CHUNK_BYTES {
                self.complete.push(self.last.finalize_non_root());
                self.last = hasher_at(self.complete.len() as u64);
            }
            let (now, later) = bytes.split_at(bytes.len().min((CHUNK_BYTES - self.last.count()) as usize));
            self.last.update(now);
            bytes = later;
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.complete.len() as u64 * CHUNK_BYTES + self.last.count()
    }

    pub(super) fn hashes(&self) -> Vec<ChainingValue> {
        let last = (self.last.count() > 0).then(|| self.last.finalize_non_root());
        self.complete.iter().copied().chain(last).collect()
    }

    pub(super) fn digest(&self) -> ObjectDigest {
        if self.complete.is_empty() {
            return self.last.finalize().into();
        }
        let [left, right] = children(&self.hashes());
        hazmat::merge_subtrees_root(&left, &right, Mode::Hash).into()
    }
}

/// The open file of a large object. It stays readable if the object is deleted meanwhile.
pub(crate) struct ObjectFile {
    shard_id: PartOf,
    name: ObjectName,
    entry: Entry,
    id: u128,
    file: File,
    /// The number of a chunk, and the hashes of the consecutive chunks that start with it.
    hashes: (u64, Vec<ChainingValue>),
}

impl ReplicaStore {
    /// Opens a large object for [`read_chunk`](Self::read_chunk); `None` if this version is no longer stored.
    pub(crate) fn open_object(
        &self,
        shard_id: &PartOf,
        name: &ObjectName,
        entry: &Entry,
    ) -> Result<Option<ObjectFile>, ReplicaStoreError> {
        // Quarantine the object only if this store has the requested entry. Otherwise a request for an
        // unknown entry could make an intact file look damaged.
        let is_stored = || Ok(self.history(shard_id, name)?.iter().any(|version| version.entry == *entry));
        if entry.is_small() || !is_stored()? {
            return Ok(None);
        }
        let id = content_id(shard_id, name.as_str(), entry.stamp);
        let path = self.objects.path(id);
        match File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file))) {
            Ok((length, file)) if length == entry.bytes() => {
                let (shard_id, name) = (shard_id.clone(), name.clone());
                Ok(Some(ObjectFile { shard_id, name, entry: *entry, id, file, hashes: (0, Vec::new()) }))
            }
            Ok(_) => Err(self.quarantine(shard_id, name, entry, "its file has the wrong length")),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error(&path, error)),
            Err(_) if is_stored()? => Err(self.quarantine(shard_id, name, entry, "its file is missing")),
            Err(_) => Ok(None),
        }
    }

    /// Reads and verifies the bytes from an offset to the end of its chunk. Returns no bytes at the end of
    /// the object.
    pub(crate) fn read_chunk(&self, object: &mut ObjectFile, from: u64) -> Result<Bytes, ReplicaStoreError> {
        if from >= object.entry.bytes() {
            return Ok(Bytes::new());
        }
        let (chunk, start) = (from / CHUNK_BYTES, from - from % CHUNK_BYTES);
        let expected = self.chunk_hash(object, chunk)?;
        let length = CHUNK_BYTES.min(object.entry.bytes() - start);
        let mut bytes = Vec::with_capacity(length as usize);
        let read = object.file.seek(SeekFrom::Start(start));
        let read = read.and_then(|_| (&object.file).take(length).read_to_end(&mut bytes));
        read.map_err(|error| self.unreadable(object, error))?;
        let matches = || hasher_at(chunk).update(&bytes).finalize_non_root() == expected;
        if bytes.len() as u64 != length || !(phalanx_base::planted!("data-unverified") || matches()) {
            return Err(self.quarantine(
                &object.shard_id,
                &object.name,
                &object.entry,
                "a chunk has the wrong hash",
            ));
        }
        Ok(Bytes::from(bytes).slice((from - start) as usize..))
    }

    fn unreadable(&self, object: &ObjectFile, error: io::Error) -> ReplicaStoreError {
        match error.raw_os_error() {
            Some(EIO) => {
                self.quarantine(&object.shard_id, &object.name, &object.entry, "its file is unreadable")
            }
            _ => io_error(&self.objects.path(object.id), error),
        }
    }

    fn chunk_hash(&self, object: &mut ObjectFile, chunk: u64) -> Result<ChainingValue, ReplicaStoreError> {
        let cached = |(first, hashes): &(u64, Vec<ChainingValue>)| {
            hashes.get(usize::try_from(chunk.checked_sub(*first)?).ok()?).copied()
        };
        if let Some(hash) = cached(&object.hashes) {
            return Ok(hash);
        }
        object.hashes = self.stored_hashes(object.id, chunk)?;
        if object.hashes.1.is_empty() {
            // Hash one file at a time, so that a caller that timed out and retries finds the stored result.
            let _hashing = self.hashing.lock().unwrap_or_else(PoisonError::into_inner);
            object.hashes = self.stored_hashes(object.id, chunk)?;
            if object.hashes.1.is_empty() {
                object.hashes = (0, self.compute_hashes(object)?);
            }
        }
        let missing =
            || self.quarantine(&object.shard_id, &object.name, &object.entry, "a chunk has no hash");
        cached(&object.hashes).ok_or_else(missing)
    }

    fn stored_hashes(&self, id: u128, chunk: u64) -> Result<(u64, Vec<ChainingValue>), ReplicaStoreError> {
        let row = chunk / ROW_HASHES;
        let hashes = self.read(|transaction| {
            let Some(table) = optional(transaction, CHUNK_HASHES)? else { return Ok(None) };
            Ok(table.get((id, row))?.map(|hashes| hashes.value().as_chunks().0.to_vec()))
        })?;
        Ok((row * ROW_HASHES, hashes.unwrap_or_default()))
    }

    /// Verifies a whole file that has no chunk hashes, such as one written by an earlier version, and stores them.
    fn compute_hashes(&self, object: &mut ObjectFile) -> Result<Vec<ChainingValue>, ReplicaStoreError> {
        let hasher = object.file.rewind().and_then(|()| ChunkHasher::from_file(&mut object.file));
        let hasher = hasher.map_err(|error| self.unreadable(object, error))?;
        if Some(hasher.digest()) != object.entry.digest() {
            return Err(self.quarantine(
                &object.shard_id,
                &object.name,
                &object.entry,
                "its file has the wrong hash",
            ));
        }
        let hashes = hasher.hashes();
        let stored = self.transact(0, |update| {
            let exists = redb::ReadableTable::get(&update.tables.files, object.id)?.is_some();
            if exists { update.store_hashes(object.id, &hashes) } else { Ok(()) }
        });
        if let Err(error) = stored {
            tracing::debug!(%error, "cannot store chunk hashes; the next read computes them again");
        }
        Ok(hashes)
    }

    /// Whether the index refers to the object file with this content ID.
    pub(super) fn has_file(&self, id: u128) -> Result<bool, ReplicaStoreError> {
        self.read(|transaction| Ok(transaction.open_table(FILES)?.get(id)?.is_some()))
    }
}

impl IndexUpdate<'_, '_> {
    pub(super) fn store_hashes(&mut self, id: u128, hashes: &[ChainingValue]) -> DbResult<()> {
        for (row, hashes) in (0..).zip(hashes.chunks(ROW_HASHES as usize)) {
            self.tables.chunk_hashes.insert((id, row), hashes.as_flattened())?;
        }
        Ok(())
    }

    pub(super) fn drop_hashes(&mut self, id: u128, bytes: u64) -> DbResult<()> {
        for row in 0..bytes.div_ceil(CHUNK_BYTES * ROW_HASHES) {
            self.tables.chunk_hashes.remove((id, row))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunk_hashes_combine_to_the_blake3_hash() {
        let chunk = CHUNK_BYTES as usize;
        let bytes: Vec<u8> = (0..7 * chunk + 1).map(|at| (at % 251) as u8).collect();
        for length in (0..=7).flat_map(|chunks| [chunks * chunk, chunks * chunk + 1]) {
            let mut hasher = ChunkHasher::default();
            bytes[..length].chunks(100_003).for_each(|piece| hasher.update(piece));
            assert_eq!(
                (hasher.digest(), hasher.bytes()),
                (ObjectDigest::of(&bytes[..length]), length as u64)
            );
            assert_eq!(hasher.hashes().len(), length.div_ceil(chunk));
        }
    }
}
