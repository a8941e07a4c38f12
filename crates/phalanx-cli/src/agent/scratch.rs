//! The temporary directory of a node that lasts for one command.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx::{Entropy, SystemEntropy};
use phalanx_commands::local_files::machine_tag;
use rustix::process::geteuid;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::personal::ITEMS;
use crate::exit::Failure;

/// The name of the node's data directory.
const DATA: &str = "local";

/// The start of the temporary directory's name. Version 0.1.13 ignores [`LOCK`], and would delete a directory
/// whose name starts with `phalanx-local-`.
const PREFIX: &str = "phalanx-run-";

/// The lock file. NFS shares an exclusive lock between machines only on a regular file that is open for writing.
const LOCK: &str = "lock";

/// The start of the name of the worker's cache, which is beside the items' directories and outlives them.
const CACHE: &[u8] = b".phalanx-cache-";

/// How often to check that the last items are gone, and to try to remove the directory.
const CLEANUP_ATTEMPTS: usize = 1_000;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(super) fn unusable(parent: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!(
        "cannot create a directory in {}: {error}; set TMPDIR to another",
        parent.display()
    ))
}

/// Returns whether only this user can list and change a directory. Items that run as another user may traverse it.
fn is_own(path: &Path) -> bool {
    fs::symlink_metadata(path)
        .is_ok_and(|it| it.is_dir() && it.uid() == geteuid().as_raw() && it.mode() & 0o066 == 0)
}

/// Removes a tree, even if it has read-only directories, as the copy of `--share` does.
fn remove_tree(root: &Path) -> io::Result<()> {
    fs::remove_dir_all(root).or_else(|_| {
        let mut directories = vec![root.to_owned()];
        while let Some(directory) = directories.pop() {
            fs::set_permissions(&directory, fs::Permissions::from_mode(0o700)).ok();
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            directories
                .extend(entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path()));
        }
        fs::remove_dir_all(root)
    })
}

/// A private temporary directory, which is locked while it is in use.
pub(crate) struct Scratch {
    pub(crate) path: PathBuf,
    lock: Mutex<Option<File>>,
}

impl Scratch {
    pub(crate) fn create(parent: &Path) -> Result<Self, Failure> {
        let open_lock =
            |directory: &Path| File::options().append(true).create(true).open(directory.join(LOCK));
        let prefix = format!("{PREFIX}{}-", machine_tag());

        // Remove what killed processes of this machine have left. The node's directory is created only under the lock.
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let path = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes())
                && is_own(&path)
                && path.join(DATA).join(ITEMS).is_dir()
                && open_lock(&path).is_ok_and(|lock| lock.try_lock().is_ok())
            {
                let _ = remove_tree(&path);
            }
        }

        let path = parent.join(format!("{prefix}{:010x}", SystemEntropy::new().bits64() >> 24));
        let lock = DirBuilder::new().mode(0o700).create(&path).and_then(|()| open_lock(&path));
        let lock = lock.map_err(|error| unusable(parent, &error))?;
        if let Err(error) = lock.lock() {
            drop(lock);
            let _ = remove_tree(&path);
            return Err(Failure::failed(format!(
                "the file system of {} does not support locks ({error}); set TMPDIR to a directory on another",
                parent.display()
            )));
        }
        Ok(Self { path, lock: Mutex::new(Some(lock)) })
    }

    /// Returns the node's data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.path.join(DATA)
    }

    pub(crate) fn items(&self) -> PathBuf {
        self.data().join(ITEMS)
    }

    /// Returns whether an item has a directory. The node removes it once the item's processes are dead.
    pub(super) fn has_items(&self) -> bool {
        let entries =
            |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let holds_slots =
            |path: &PathBuf| path.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(CACHE));
        entries(self.items()).filter(holds_slots).flat_map(entries).next().is_some()
    }

    pub(crate) async fn remove(&self) -> io::Result<()> {
        for _ in 0..CLEANUP_ATTEMPTS {
            if !self.has_items() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        // NFS cannot remove a directory that contains an open file.
        *self.lock.lock().await = None;
        for _ in 0..CLEANUP_ATTEMPTS {
            match remove_tree(&self.path) {
                Err(error) if error.kind() != ErrorKind::NotFound => sleep(POLL_INTERVAL).await,
                _ => return Ok(()),
            }
        }
        fs::remove_dir_all(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_removed_only_if_its_lock_file_is_free() {
        let parent = tempfile::tempdir().unwrap();
        let mut first = Scratch::create(parent.path()).unwrap();
        fs::create_dir_all(first.items()).unwrap();
        Scratch::create(parent.path()).unwrap();
        assert!(File::open(first.path.join(LOCK)).unwrap().try_lock_shared().is_err());
        first.lock.get_mut().take().unwrap().unlock().unwrap();
        Scratch::create(parent.path()).unwrap();
        assert!(!first.path.exists());
    }

    #[test]
    fn directory_of_another_machine_stays_although_its_lock_is_free() {
        let parent = tempfile::tempdir().unwrap();
        let foreign = parent.path().join(format!("{PREFIX}00000000-0123456789"));
        DirBuilder::new().recursive(true).mode(0o700).create(foreign.join(DATA).join(ITEMS)).unwrap();

        Scratch::create(parent.path()).unwrap();
        assert!(foreign.exists());
    }
}
