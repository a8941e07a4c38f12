//! A machine's simulated disk, which outlives its processes and can fill up, fail, or be erased or restored.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx::{MemoryStore, Store, StoreError};

/// The current condition of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Health {
    #[default]
    Good,
    /// Reads succeed and writes fail.
    Full,
    /// Reads and writes fail.
    Failing,
}

/// The values on a disk, by name.
pub(crate) type Image = BTreeMap<String, Vec<u8>>;

/// An in-memory [`Store`] that simulates a node's disk.
#[derive(Debug, Default)]
pub(crate) struct Disk(Mutex<State>);

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) image: Image,
    /// Whether each process gets an empty in-memory store instead of this disk.
    pub(crate) is_unused: bool,
    /// The number of further writes that succeed. The one after them is torn, and the disk then fails.
    pub(crate) writes_left: Option<u32>,
    /// The space for files, if it differs from that of other stores without a path.
    pub(crate) file_capacity: Option<u64>,
    /// The number of values that were written.
    pub(crate) writes: u64,
    health: Health,
}

impl State {
    /// Writes only the first half of a block of a file. The node's other values are written atomically.
    fn tear(&mut self, name: &str, value: &[u8]) {
        const BLOCK_BYTES: usize = 16 << 10;

        if value.len() == BLOCK_BYTES {
            let block = self.image.entry(name.to_owned()).or_default();
            block.resize(BLOCK_BYTES, 0);
            block[..BLOCK_BYTES / 2].copy_from_slice(&value[..BLOCK_BYTES / 2]);
        }
        self.health = Health::Failing;
    }
}

impl Disk {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_health(&self, health: Health) {
        self.lock().health = health;
    }

    /// Erases the disk, as when a machine is replaced.
    pub(crate) fn wipe(&self) {
        self.lock().image.clear();
    }
}

impl Store for Disk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let disk = self.lock();
        match disk.health {
            Health::Failing => Err(StoreError(Box::new(io::Error::other("simulated disk failure")))),
            Health::Good | Health::Full => Ok(disk.image.get(name).cloned()),
        }
    }

    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        let mut disk = self.lock();
        if disk.writes_left == Some(0) {
            disk.tear(name, value);
        }
        disk.writes_left = disk.writes_left.and_then(|count| count.checked_sub(1));

        match disk.health {
            Health::Good => {
                disk.image.insert(name.to_owned(), value.to_vec());
                disk.writes += 1;
                Ok(())
            }
            Health::Full => Err(StoreError(Box::new(io::Error::from(io::ErrorKind::StorageFull)))),
            Health::Failing => Err(StoreError(Box::new(io::Error::other("simulated disk failure")))),
        }
    }

    fn file_capacity(&self) -> u64 {
        self.lock().file_capacity.unwrap_or_else(|| MemoryStore::default().file_capacity())
    }
}
