//! A file-backed store that lets workers keep their state when their shared process is killed.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::{fs, io};

use phalanx::{Store, StoreError};

/// A store that keeps each value in its own file. The file names start with the worker's name. Writes need
/// not be atomic, because the files are only read after the writing process has been killed.
pub(super) struct Disk {
    directory: PathBuf,
    worker: String,
}

impl Disk {
    pub(super) fn new(directory: PathBuf, worker: &str) -> Self {
        Self { directory, worker: worker.to_owned() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{}.{name}", self.worker))
    }
}

impl Store for Disk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match fs::read(self.path(name)) {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        fs::write(self.path(name), value).map_err(failed)
    }
}

fn failed(error: io::Error) -> StoreError {
    StoreError(Box::new(error))
}
