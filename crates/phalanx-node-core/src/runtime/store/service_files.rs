//! Numbered database files that a service keeps next to the node's store.

#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use redb::StorageBackend;
use redb::backends::FileBackend;

use super::held_file::HeldFile;
use super::state_disk::{Blocks, at};
use super::{Store, budget, permissions};

/// A service's files: a private directory next to a [`FileStore`](super::FileStore), or values of any other store.
/// Nothing is created before the first [`open`](Self::open). All methods block.
pub struct ServiceFiles {
    store: Arc<dyn Store>,
    name: String,
    directory: Option<PathBuf>,
}

phalanx_base::opaque_debug!(ServiceFiles);

impl ServiceFiles {
    /// Returns the files of the service `name`.
    pub fn new(store: Arc<dyn Store>, name: &str) -> Self {
        let directory = store.state_path().map(|path| path.with_extension(name));
        Self { store, name: name.to_owned(), directory }
    }

    /// Returns the numbers of the existing files.
    ///
    /// # Errors
    /// Returns the disk's error.
    pub fn list(&self) -> io::Result<Vec<u64>> {
        let Some(directory) = &self.directory else {
            return Ok(self.slots()?.into_iter().flatten().collect());
        };
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(at(directory))?,
        };
        Ok(entries.iter().filter_map(|it| u64::from_str_radix(it.file_name().to_str()?, 16).ok()).collect())
    }

    /// Opens or creates a file. A file whose creation was interrupted is emptied.
    ///
    /// # Errors
    /// Returns the disk's error.
    pub fn open(&self, number: u64) -> io::Result<impl StorageBackend + use<>> {
        let path = self.directory.as_ref().map(|directory| directory.join(format!("{number:016x}")));
        let backend: Box<dyn StorageBackend> = match &path {
            Some(path) => {
                let file = permissions::create(path, !self.store.is_scratch()).map_err(at(path))?;
                Box::new(FileBackend::new(file))
            }
            None => Box::new(self.blocks(self.take_slot(number)?)?),
        };

        let file = HeldFile::new(backend, path).of(&*self.store);
        // A bad sector at the start must not hide the rest of the file.
        if file.is_unused().unwrap_or(false) {
            file.clear()?;
        }
        Ok(file)
    }

    /// Returns the size of the file that the directory has now, which is 0 if it has none. Returns `None` if the store
    /// has no directory, or the file system fails.
    pub fn size(&self, number: u64) -> Option<u64> {
        match fs::metadata(self.directory.as_ref()?.join(format!("{number:016x}"))) {
            Ok(metadata) => Some(metadata.len()),
            Err(error) => (error.kind() == io::ErrorKind::NotFound).then_some(0),
        }
    }

    /// Returns the seconds and nanoseconds of a file's last change, or `None` if those are unknown.
    pub fn change_time(&self, number: u64) -> Option<(i64, i64)> {
        let metadata = fs::metadata(self.directory.as_ref()?.join(format!("{number:016x}"))).ok()?;
        #[cfg(unix)]
        return Some((MetadataExt::ctime(&metadata), MetadataExt::ctime_nsec(&metadata)));
        #[cfg(not(unix))]
        return None;
    }

    /// Returns the disk space that a file occupies, or `None` if the store has no directory.
    pub fn allocated(&self, number: u64) -> Option<u64> {
        Some(allocated(&self.directory.as_ref()?.join(format!("{number:016x}"))).unwrap_or(0))
    }

    /// Returns the space that the node's disk budget keeps free of these files, on a disk of `total` bytes.
    pub fn headroom(&self, total: u64) -> u64 {
        let state = self.store.state_path().filter(|_| !self.store.is_scratch());
        budget::headroom(total, state.as_deref().and_then(allocated))
    }

    /// Deletes a closed file, if it exists.
    ///
    /// # Errors
    /// Returns the disk's error.
    pub fn remove(&self, number: u64) -> io::Result<()> {
        if let Some(directory) = &self.directory {
            let path = directory.join(format!("{number:016x}"));
            return match fs::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.map_err(at(&path)),
            };
        }
        let mut slots = self.slots()?;
        let Some(slot) = slots.iter().position(|slot| *slot == Some(number)) else { return Ok(()) };
        let file = self.blocks(slot)?;
        file.set_len(0).and_then(|()| file.sync_data())?;
        slots[slot] = None;
        self.write_slots(&slots)
    }

    /// Returns the available and the total bytes, or `None` if the file system does not report them.
    pub fn space(&self) -> Option<(u64, u64)> {
        if let Some(directory) = &self.directory {
            return file_system(directory).or_else(|| file_system(directory.parent()?));
        }
        let lengths = (0..self.slots().ok()?.len()).map(|slot| self.blocks(slot)?.len());
        let used = lengths.sum::<Result<u64, _>>().ok()?;
        let capacity = self.store.file_capacity();
        Some((capacity.saturating_sub(used), capacity))
    }

    /// Returns the file in each slot. A store cannot delete values, so files reuse the names of removed ones.
    fn slots(&self) -> io::Result<Vec<Option<u64>>> {
        let bytes = self.store.read(&self.name).map_err(io::Error::other)?;
        bytes.map_or(Ok(Vec::new()), |bytes| {
            postcard::from_bytes(&bytes).map_err(|_| io::Error::other("the list of files is malformed"))
        })
    }

    fn write_slots(&self, slots: &[Option<u64>]) -> io::Result<()> {
        let bytes = postcard::to_vec(slots).map_err(io::Error::other)?;
        self.store.write(&self.name, &bytes).map_err(io::Error::other)
    }

    fn take_slot(&self, number: u64) -> io::Result<usize> {
        let mut slots = self.slots()?;
        if let Some(slot) = slots.iter().position(|slot| *slot == Some(number)) {
            return Ok(slot);
        }
        let slot = slots.iter().position(Option::is_none).unwrap_or(slots.len());
        slots.resize(slots.len().max(slot + 1), None);
        slots[slot] = Some(number);
        self.write_slots(&slots).map(|()| slot)
    }

    fn blocks(&self, slot: usize) -> io::Result<Blocks> {
        Blocks::open(self.store.clone(), format!("{}.{slot}", self.name))
    }
}

/// Returns the disk space of a file. A database is sparse, so its length overstates that.
pub(super) fn allocated(path: &std::path::Path) -> Option<u64> {
    #[cfg(unix)]
    let bytes = |file: fs::Metadata| file.blocks() * 512;
    #[cfg(not(unix))]
    let bytes = |file: fs::Metadata| file.len();
    path.metadata().ok().map(bytes)
}

#[cfg(unix)]
pub(super) fn file_system(path: &std::path::Path) -> Option<(u64, u64)> {
    let stats = rustix::fs::statvfs(path).ok().filter(|stats| stats.f_blocks > 0)?;
    Some((stats.f_bavail.saturating_mul(stats.f_frsize), stats.f_blocks.saturating_mul(stats.f_frsize)))
}

#[cfg(not(unix))]
pub(super) fn file_system(path: &std::path::Path) -> Option<(u64, u64)> {
    let (path, mut disks) = (std::path::absolute(path).ok()?, sysinfo::Disks::new().ok()?);
    disks.refresh(true);
    let mounts = (&disks).into_iter().filter(|disk| path.starts_with(disk.mount_point()));
    let disk = mounts.max_by_key(|disk| disk.mount_point().as_os_str().len())?;
    Some((disk.available_space(), disk.total_space()))
}
