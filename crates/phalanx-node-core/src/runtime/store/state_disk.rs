//! The storage for a control node's replica of the cluster state: a file next to a [`FileStore`](super::FileStore), or
//! the named values of any other store.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use phalanx_base::sorted::SortedMap;
use phalanx_consensus::internal::Disk;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use super::held_file::HeldFile;
use super::{Store, file, permissions};

/// The name of the file in a store without a path.
const NAME: &str = "state";

/// The size of a block. A block that was never written, or is shorter, continues with zeros.
const BLOCK_BYTES: u64 = 16 << 10;

/// Holding the store keeps its file locked, which also guards the state file.
pub(crate) struct StateDisk(pub(crate) Arc<dyn Store>);

impl StateDisk {
    fn file(&self) -> io::Result<HeldFile> {
        self.file_at(self.0.state_path(), NAME)
    }

    fn file_at(&self, path: Option<PathBuf>, name: &str) -> io::Result<HeldFile> {
        let backend: Box<dyn StorageBackend> = match &path {
            Some(path) => Box::new(FileBackend::new(permissions::open(path).map_err(at(path))?)),
            None => Box::new(Blocks::open(self.0.clone(), name.to_owned())?),
        };
        Ok(HeldFile::new(backend, path).of(&*self.0))
    }

    /// Syncs the directory of a new file, which otherwise may not survive a power cut.
    fn sync_directory(&self, file: Option<&Path>) -> io::Result<()> {
        if !cfg!(unix) || self.0.is_scratch() {
            return Ok(());
        }
        let Some(directory) = file.and_then(Path::parent) else { return Ok(()) };
        std::fs::File::open(directory).and_then(|directory| directory.sync_all()).map_err(at(directory))
    }
}

pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

impl Disk for StateDisk {
    fn is_durable(&self) -> bool {
        self.0.is_durable()
    }

    fn exists(&self) -> io::Result<bool> {
        match self.0.state_path() {
            Some(path) if !path.try_exists().map_err(at(&path))? => Ok(false),
            _ => Ok(!self.file()?.is_unused()?),
        }
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        let file = self.file()?;
        if file.is_unused()? {
            file.clear()?;
            self.sync_directory(self.0.state_path().as_deref())?;
        }
        Ok(Box::new(file))
    }

    fn open_wal(&self) -> io::Result<Box<dyn StorageBackend>> {
        let path = self.0.state_path().map(|path| path.with_added_extension("wal"));
        let file = self.file_at(path.clone(), "state-wal")?;
        if file.len()? == 0 {
            self.sync_directory(path.as_deref())?;
        }
        Ok(Box::new(file))
    }

    fn set_aside(&self) -> io::Result<()> {
        match self.0.state_path() {
            Some(path) => file::move_aside(&path).map(drop),
            None => self.file().and_then(|file| file.clear().and_then(|()| Ok(file.sync_data()?))),
        }
    }

    fn save(&self, name: &str, bytes: &mut dyn Iterator<Item = io::Result<Vec<u8>>>) -> io::Result<String> {
        let Some(state) = self.0.state_path() else {
            fill(&Blocks::open(self.0.clone(), name.to_owned())?, bytes)?;
            return Ok(format!("the store's values {name}-0, {name}-1 and so on"));
        };
        let (partial, path) = (state.with_added_extension("partial"), state.with_added_extension(name));
        let saved = permissions::open(&partial)
            .and_then(|file| fill(&FileBackend::new(file), bytes))
            .and_then(|()| std::fs::rename(&partial, &path));
        // A partial file would keep a full disk full.
        saved.inspect_err(|_| drop(std::fs::remove_file(&partial))).map_err(at(&path))?;
        self.sync_directory(Some(&path))?;
        Ok(path.display().to_string())
    }
}

/// Replaces the contents of a file. Syncs each chunk, because [`Blocks`] holds unsynced writes in memory.
fn fill(file: &dyn StorageBackend, chunks: &mut dyn Iterator<Item = io::Result<Vec<u8>>>) -> io::Result<()> {
    file.set_len(0)?;
    for chunk in chunks {
        file.write(file.len()?, &chunk?)?;
        file.sync_data()?;
    }
    Ok(())
}

/// A file made of a store's values. Writes reach the store at the next sync, one block at a time.
pub(super) struct Blocks {
    store: Arc<dyn Store>,
    /// The name of the value that holds the length of the file. Block `n` is the value `NAME-n`.
    name: String,
    unsynced: Mutex<Unsynced>,
}

struct Unsynced {
    blocks: SortedMap<u64, Vec<u8>>,
    length: u64,
    stored_length: u64,
}

impl Blocks {
    pub(super) fn open(store: Arc<dyn Store>, name: String) -> io::Result<Self> {
        let length = match store.read(&name).map_err(io::Error::other)? {
            Some(bytes) => u64::from_le_bytes(bytes.try_into().map_err(|_| io::ErrorKind::InvalidData)?),
            None => 0,
        };
        Ok(Self {
            store,
            name,
            unsynced: Mutex::new(Unsynced { blocks: SortedMap::new(), length, stored_length: length }),
        })
    }

    fn unsynced(&self) -> MutexGuard<'_, Unsynced> {
        self.unsynced.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn block(&self, unsynced: &Unsynced, number: u64) -> io::Result<Vec<u8>> {
        let block = match unsynced.blocks.get(&number) {
            Some(block) => Some(block.clone()),
            None => self.store.read(&format!("{}-{number}", self.name)).map_err(io::Error::other)?,
        };
        let block = block.unwrap_or_default();
        Ok([block.as_slice(), &vec![0; (BLOCK_BYTES as usize).saturating_sub(block.len())]].concat())
    }

    fn store_length(&self, unsynced: &mut Unsynced) -> io::Result<()> {
        self.store.write(&self.name, &unsynced.length.to_le_bytes()).map_err(io::Error::other)?;
        unsynced.stored_length = unsynced.length;
        Ok(())
    }
}

/// Splits a range of the file at the block boundaries. Yields each block's number, the offset in the block, and the
/// part of the range.
fn pieces(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let end = offset + length as u64;
    (offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).map(move |number| {
        let (from, to) = (offset.max(number * BLOCK_BYTES), end.min((number + 1) * BLOCK_BYTES));
        (number, (from % BLOCK_BYTES) as usize, (from - offset) as usize..(to - offset) as usize)
    })
}

impl StorageBackend for Blocks {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.unsynced().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let unsynced = self.unsynced();
        if offset + out.len() as u64 > unsynced.length {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        for (number, start, part) in pieces(offset, out.len()) {
            out[part.clone()].copy_from_slice(&self.block(&unsynced, number)?[start..][..part.len()]);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut unsynced = self.unsynced();
        for (number, start, part) in pieces(offset, data.len()) {
            let mut block = self.block(&unsynced, number)?;
            block[start..][..part.len()].copy_from_slice(&data[part]);
            unsynced.blocks.insert(number, block);
        }
        unsynced.length = unsynced.length.max(offset + data.len() as u64);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut unsynced = self.unsynced();
        // A store cannot delete a value, so the blocks that are cut off become empty.
        for (number, start, _) in pieces(length, unsynced.length.saturating_sub(length) as usize) {
            let kept = if start == 0 { Vec::new() } else { self.block(&unsynced, number)?[..start].to_vec() };
            unsynced.blocks.insert(number, kept);
        }
        unsynced.length = length;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut unsynced = self.unsynced();
        // In this order, no block beyond the stored length is ever non-empty.
        if unsynced.length > unsynced.stored_length {
            self.store_length(&mut unsynced)?;
        }
        // Block 0 has the header, which makes the other blocks valid.
        while let Some((number, block)) = unsynced.blocks.last_key_value() {
            self.store.write(&format!("{}-{number}", self.name), block).map_err(io::Error::other)?;
            unsynced.blocks.pop_last();
        }
        if unsynced.length < unsynced.stored_length {
            self.store_length(&mut unsynced)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Blocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Blocks").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{FileStore, MemoryStore};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn blocks_behave_like_a_file(steps in prop::collection::vec((0..60_000usize, 0..40_000usize, 0..4u8), 0..12)) {
            let (store, mut model) = (Arc::new(MemoryStore::default()), Vec::new());
            let file = Blocks::open(store.clone(), NAME.to_owned()).unwrap();
            for (offset, length, byte) in steps {
                if byte == 0 {
                    file.set_len(offset as u64).unwrap();
                    file.sync_data().unwrap();
                    model.resize(offset, 0);
                } else {
                    file.write(offset as u64, &vec![byte; length]).unwrap();
                    model.resize(model.len().max(offset + length), 0);
                    model[offset..][..length].fill(byte);
                }
            }
            file.sync_data().unwrap();
            let reopened = Blocks::open(store, NAME.to_owned()).unwrap();
            let mut bytes = vec![9; reopened.len().unwrap() as usize];
            reopened.read(0, &mut bytes).unwrap();
            prop_assert!(bytes == model);
        }
    }

    #[test]
    fn file_whose_creation_was_interrupted_does_not_count() {
        let directory = tempfile::tempdir().unwrap();
        let disk = StateDisk(Arc::new(FileStore::open(directory.path().join("node.store")).unwrap()));
        let path = directory.path().join("node.store.state");
        assert!(!disk.exists().unwrap() && !path.exists());
        std::fs::write(&path, [0; 10_000]).unwrap();
        assert!(!disk.exists().unwrap());
        assert_eq!(disk.open().unwrap().len().unwrap(), 0);

        std::fs::write(&path, [1; 10_000]).unwrap();
        assert!(disk.exists().unwrap());
        disk.set_aside().unwrap();
        assert!(!path.exists() && directory.path().join("node.store.state.damaged-1").exists());
    }
}
