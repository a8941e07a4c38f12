//! A machine's simulated disk, which outlives its processes and can fill up, fail, or be erased or restored.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx::{Store, StoreError};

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
    health: Health,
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
        match disk.health {
            Health::Good => {
                disk.image.insert(name.to_owned(), value.to_vec());
                Ok(())
            }
            Health::Full => Err(StoreError(Box::new(io::Error::from(io::ErrorKind::StorageFull)))),
            Health::Failing => Err(StoreError(Box::new(io::Error::other("simulated disk failure")))),
        }
    }
}
