//! Writes files atomically, and removes the temporary files of interrupted runs.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::process::{Pid, getpid, test_kill_process};

use crate::exit::Failure;
use crate::login::create;

pub(super) const PRIVATE: u32 = 0o600;
pub(super) const PUBLIC: u32 = 0o644;
pub(super) const EXECUTABLE: u32 = 0o755;

/// A complete file under a temporary name, which is deleted on drop.
pub(super) struct StagedFile {
    pub(super) temporary: PathBuf,
    path: PathBuf,
}

impl StagedFile {
    pub(super) fn new(path: &Path, mut contents: impl Read, mode: u32) -> Result<Self, Failure> {
        let name = path.file_name().unwrap_or_default().display();
        let temporary = path.with_file_name(format!(".{name}.{}", std::process::id()));
        let staged = Self { temporary, path: path.to_owned() };
        let mut write = || {
            path.parent().map(create_directory).transpose()?;
            let mut file = create(&staged.temporary)?;
            io::copy(&mut contents, &mut file)?;
            file.set_permissions(Permissions::from_mode(mode))?;
            file.sync_all()
        };
        write().map_err(|error| cannot_write(path, &error))?;
        Ok(staged)
    }

    /// Gives the file its final name, and reports that. Fails if the name exists.
    pub(super) fn commit(self) -> Result<(), Failure> {
        self.link().map(|()| errln!("wrote {}", self.path.display()))
    }

    /// Gives the file its final name. Fails if the name exists.
    pub(super) fn link(&self) -> Result<(), Failure> {
        self.sync_after(fs::hard_link(&self.temporary, &self.path))
    }

    /// Replaces the file that has the final name, and reports that.
    pub(super) fn replace(self) -> Result<(), Failure> {
        self.sync_after(fs::rename(&self.temporary, &self.path))?;
        errln!("replaced {}", self.path.display());
        Ok(())
    }

    fn sync_after(&self, named: io::Result<()>) -> Result<(), Failure> {
        named.map_err(|error| cannot_write(&self.path, &error))?;
        // Some file systems cannot sync a directory, and the file is already in place.
        let _ = self.path.parent().map(|directory| File::open(directory)?.sync_all());
        Ok(())
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // This fails only if the file could not be created, or was renamed.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Deletes the temporary files for `path` that killed processes have left, which may hold a credential. Call this
/// before staging the file, because a killed process may have had this one's ID.
pub(super) fn remove_leftovers(path: &Path) {
    let prefix = format!(".{}.", path.file_name().unwrap_or_default().display());
    let Some(Ok(entries)) = path.parent().map(fs::read_dir) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        if name.to_str().and_then(|name| name.strip_prefix(&prefix)?.parse().ok()).is_some_and(is_stale) {
            // A leftover that cannot be deleted does not prevent the setup.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Returns whether no other process has this ID.
fn is_stale(id: u32) -> bool {
    let pid = id.try_into().ok().and_then(Pid::from_raw);
    pid.is_none_or(|pid| pid == getpid() || test_kill_process(pid) == Err(Errno::SRCH))
}

/// Creates a file unless it exists. Returns whether it was created.
pub(super) fn create_once(path: &Path, contents: impl Read, mode: u32) -> Result<bool, Failure> {
    remove_leftovers(path);
    if path.exists() {
        return Ok(false);
    }
    StagedFile::new(path, contents, mode)?.commit().map(|()| true)
}

/// Creates a directory and its missing parents. Those of root are searchable by all users whatever the umask,
/// because a service and its programs do not run as root.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().map(create_directory).transpose()?;
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Ok(()) if rustix::process::geteuid().is_root() => {
            fs::set_permissions(path, Permissions::from_mode(EXECUTABLE))
        }
        created => created,
    }
}

pub(super) fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write {}: {error}", path.display()))
}
