//! Keeps a database that is only read from writing to its file.
//!
//! redb writes and syncs about 50 kB to open, verify and close a database. Its read-only mode does not verify.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};

/// A file whose changes stay in memory until [`persist`](Self::persist) is called. Clones share the file.
#[derive(Debug, Clone)]
pub(super) struct DeferredFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: Box<dyn StorageBackend>,
    /// `None` once changes go directly to the file.
    backlog: Mutex<Option<Backlog>>,
}

#[derive(Debug)]
struct Backlog {
    changes: Vec<Change>,
    /// The length of the file without the changes.
    stored_len: u64,
    /// The length of the file with them.
    len: u64,
}

#[derive(Debug)]
enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
}

impl Backlog {
    fn push(&mut self, change: Change) {
        match &change {
            Change::Write(offset, bytes) => self.len = self.len.max(offset + bytes.len() as u64),
            Change::SetLen(len) => self.len = *len,
            Change::Sync => {}
        }
        self.changes.push(change);
    }
}

impl Change {
    fn apply_to_file(&self, file: &dyn StorageBackend) -> io::Result<()> {
        match self {
            Self::Write(offset, bytes) => Ok(file.write(*offset, bytes)?),
            Self::SetLen(len) => Ok(file.set_len(*len)?),
            Self::Sync => Ok(file.sync_data()?),
        }
    }

    /// Applies the change to `part`, which holds the file's bytes from `start` on.
    fn apply_to_part(&self, start: u64, part: &mut [u8]) {
        let end = start + part.len() as u64;
        let position = |offset: u64| (offset.clamp(start, end) - start) as usize;

        match self {
            Self::Write(offset, bytes) => {
                let target = &mut part[position(*offset)..position(offset + bytes.len() as u64)];
                let skipped = start.saturating_sub(*offset).min(bytes.len() as u64) as usize;
                target.copy_from_slice(&bytes[skipped..skipped + target.len()]);
            }
            Self::SetLen(len) => part[position(*len)..].fill(0),
            Self::Sync => {}
        }
    }
}

impl DeferredFile {
    pub(super) fn new(file: impl StorageBackend) -> io::Result<Self> {
        let len = file.len()?;
        let backlog = Backlog { changes: Vec::new(), stored_len: len, len };
        Ok(Self(Arc::new(Shared { file: Box::new(file), backlog: Mutex::new(Some(backlog)) })))
    }

    fn backlog(&self) -> MutexGuard<'_, Option<Backlog>> {
        self.0.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies the deferred changes in their order, and all later ones at once. After an error, the file is as a crash
    /// would have left it, and the database must be closed.
    pub(super) fn persist(&self) -> io::Result<()> {
        let mut backlog = self.backlog();
        for change in backlog.iter().flat_map(|backlog| &backlog.changes) {
            change.apply_to_file(&*self.0.file)?;
        }
        *backlog = None;
        Ok(())
    }

    /// Adds a change to the backlog. Returns false if there is none.
    fn defer(&self, change: impl FnOnce() -> Change) -> bool {
        self.backlog().as_mut().map(|backlog| backlog.push(change())).is_some()
    }
}

impl StorageBackend for DeferredFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.backlog().as_ref().map_or_else(|| self.0.file.len(), |backlog| Ok(backlog.len))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let backlog = self.backlog();
        let Some(backlog) = &*backlog else { return self.0.file.read(offset, out) };
        if offset.saturating_add(out.len() as u64) > backlog.len {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }

        let stored_bytes = backlog.stored_len.saturating_sub(offset).min(out.len() as u64);
        let (stored, added) = out.split_at_mut(stored_bytes as usize);
        if !stored.is_empty() {
            self.0.file.read(offset, stored)?;
        }
        added.fill(0);

        for change in &backlog.changes {
            change.apply_to_part(offset, out);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        if self.defer(|| Change::SetLen(len)) { Ok(()) } else { self.0.file.set_len(len) }
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.defer(|| Change::Sync) { Ok(()) } else { self.0.file.sync_data() }
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.defer(|| Change::Write(offset, data.to_vec())) {
            Ok(())
        } else {
            self.0.file.write(offset, data)
        }
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;

    fn filled() -> InMemoryBackend {
        let file = InMemoryBackend::new();
        file.set_len(40).unwrap();
        file.write(0, &[7; 40]).unwrap();
        file
    }

    fn tail(file: &dyn StorageBackend, start: u64) -> Vec<u8> {
        let mut bytes = vec![9; (file.len().unwrap() - start) as usize];
        file.read(start, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn reads_like_a_plain_file_and_changes_nothing_until_it_persists() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let plain = filled();
            let deferred = DeferredFile::new(filled()).unwrap();

            for step in 0..10 {
                let len = plain.len().unwrap();
                let offset = random.u64(..=len);
                let change = match random.bool() {
                    true => Change::SetLen(random.u64(..80)),
                    false => Change::Write(offset, vec![step; random.u64(..=len - offset) as usize]),
                };
                change.apply_to_file(&plain).unwrap();
                change.apply_to_file(&deferred).unwrap();

                let start = random.u64(..=plain.len().unwrap());
                assert_eq!(tail(&deferred, start), tail(&plain, start), "seed {seed}");
            }
            assert_eq!(tail(&*deferred.0.file, 0), [7; 40]);

            deferred.persist().unwrap();
            assert_eq!(tail(&*deferred.0.file, 0), tail(&plain, 0), "seed {seed}");
        }
    }
}
