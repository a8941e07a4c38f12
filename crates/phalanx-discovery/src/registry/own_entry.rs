//! This process's registry entry: a file that is exclusively locked while the node is published.
//!
//! The kernel releases the lock when the process exits for any reason. The file is locked and written under a
//! temporary name and then renamed, so a reader only ever sees a complete, locked entry.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use phalanx_base::Entropy;

use super::entry::{Entry, EntryName};

/// The maximum number of attempts to publish an entry. An attempt fails if another process cleans up the file
/// in the moment between its creation and its locking.
const TRIES_MAX: usize = 8;

/// The mode of an entry file. It contains no secrets, so anyone who can enter the directory may read it.
const MODE: u32 = 0o644;

/// This process's published registry entry. Dropping it releases the lock, and the next lookup removes the
/// file.
#[derive(Debug)]
pub(super) struct OwnEntry {
    file: File,
    path: PathBuf,
}

impl OwnEntry {
    /// Publishes an entry in a directory that has already been checked.
    pub(super) fn publish(directory: &Path, entry: &Entry, entropy: &dyn Entropy) -> io::Result<Self> {
        let mut last = io::Error::from(io::ErrorKind::WouldBlock);
        for _ in 0..TRIES_MAX {
            let name = EntryName::new(entry.boot.clone(), entropy.bits64());
            match Self::try_publish(directory, &name, entry) {
                Ok(own) => return Ok(own),
                // The file was removed, another node locked it to check whether it is stale, or the name is
                // taken.
                Err(error) if is_race(&error) => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    fn try_publish(directory: &Path, name: &EntryName, entry: &Entry) -> io::Result<Self> {
        let unfinished = directory.join(name.unfinished().to_string());
        let mut file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&unfinished)?;
        let path = directory.join(name.to_string());
        let published = (|| {
            file.try_lock()?;
            file.write_all(entry.to_text().as_bytes())?;
            std::fs::rename(&unfinished, &path)
        })();
        match published {
            Ok(()) => Ok(Self { file, path }),
            Err(error) => {
                let _ = std::fs::remove_file(&unfinished);
                Err(error)
            }
        }
    }

    /// Returns whether the entry's file still exists. A person or a cleaner of temporary files may have
    /// deleted it.
    pub(super) fn exists(&self) -> bool {
        let same = |on_disk: std::fs::Metadata, own: std::fs::Metadata| {
            (on_disk.dev(), on_disk.ino()) == (own.dev(), own.ino())
        };
        match (std::fs::symlink_metadata(&self.path), self.file.metadata()) {
            (Ok(on_disk), Ok(own)) => same(on_disk, own),
            _ => false,
        }
    }

    /// Deletes the entry's file. Its name is unique, so this cannot remove another entry.
    pub(super) fn remove(self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Drop for OwnEntry {
    /// Closing the file would not release its lock while a child that another thread is starting shares it.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

fn is_race(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::WouldBlock | io::ErrorKind::AlreadyExists)
}
