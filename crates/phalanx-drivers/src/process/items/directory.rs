//! File operations below an open directory that never follow a symbolic link.
//!
//! A program that runs as another user can replace any entry of its directory at any time. A privileged
//! worker therefore resolves one name at a time, relative to a descriptor.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::libc::{O_DIRECTORY, O_NOFOLLOW, O_NONBLOCK};

/// The depth limit of a walk, which bounds its stack and its open files.
const DEPTH_MAX: usize = 128;

/// The user and group that own new files, if they differ from the worker's.
pub(super) type Owner = Option<(u32, u32)>;

/// Receives an entry's directory, relative path and metadata. Returns whether to descend into the entry.
type Visitor<'a> = dyn FnMut(&Directory, &Path, &Metadata) -> io::Result<bool> + 'a;

#[derive(Debug)]
pub(super) struct Directory(pub(super) File);

impl Directory {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        File::options().read(true).custom_flags(O_DIRECTORY | O_NOFOLLOW).open(path).map(Self)
    }

    /// Returns a path of the entry `name` that is valid while this directory is open, even if it is renamed.
    pub(super) fn entry(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new(&format!("/proc/self/fd/{}", self.0.as_raw_fd())).join(name)
    }

    /// Opens the directory at the relative `path`. With `create`, missing directories are created for that
    /// owner.
    pub(super) fn descend(&self, path: &Path, create: Option<Owner>) -> io::Result<Self> {
        let mut directory = Self(self.0.try_clone()?);
        for name in path {
            let entry = directory.entry(name);
            let is_new = match create.map(|_| DirBuilder::new().mode(0o700).create(&entry)) {
                Some(Err(error)) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                created => matches!(created, Some(Ok(()))),
            };
            directory = Self::open(&entry)?;
            give(&directory.0, create.flatten().filter(|_| is_new))?;
        }
        Ok(directory)
    }

    /// Creates a new file and its missing parents.
    pub(super) fn create(&self, path: &Path, is_executable: bool, owner: Owner) -> io::Result<File> {
        let parent = self.descend(path.parent().unwrap_or(path), Some(owner))?;
        let mode = if is_executable { 0o700 } else { 0o600 };
        let file = File::options().write(true).create_new(true).mode(mode).open(parent.entry(name(path)))?;
        give(&file, owner).map(|()| file)
    }

    /// Opens a regular file. A file that `owner` does not own is refused, since it may be a hard link to a
    /// secret.
    pub(super) fn read(&self, path: &Path, owner: Owner) -> io::Result<File> {
        let parent = self.descend(path.parent().unwrap_or(path), None)?;
        let file = File::options()
            .read(true)
            .custom_flags(O_NOFOLLOW | O_NONBLOCK)
            .open(parent.entry(name(path)))?;
        let metadata = file.metadata()?;
        if !metadata.is_file() || owner.is_some_and(|(user, _)| metadata.uid() != user) {
            return Err(io::Error::other(format!(
                "{path:?} is not a regular file that the item's user owns"
            )));
        }
        Ok(file)
    }

    /// Visits the entries below this directory, parents first.
    pub(super) fn walk(&self, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.walk_from(Path::new(""), 0, visit)
    }

    fn walk_from(&self, prefix: &Path, depth: usize, visit: &mut Visitor<'_>) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }
        for entry in fs::read_dir(self.entry(""))? {
            let entry = entry?;
            let path = prefix.join(entry.file_name());
            let visited = entry.metadata().and_then(|metadata| {
                match visit(self, &path, &metadata)? && metadata.is_dir() {
                    true => Self::open(&self.entry(name(&path)))?.walk_from(&path, depth + 1, visit),
                    false => Ok(()),
                }
            });
            // A running program may delete an entry at any time.
            visited.or_else(ignore_absence)?;
        }
        Ok(())
    }

    /// Removes the last component of `path` from this directory, with everything below it.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let entry = self.entry(name(path));
        let removed = match fs::remove_file(&entry) {
            Err(error) if error.kind() == ErrorKind::IsADirectory => fs::remove_dir_all(&entry),
            removed => removed,
        };
        match removed {
            // Tools such as Go leave read-only directories. Changing a mode follows links, so root never does
            // it.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied && !rustix::process::geteuid().is_root() =>
            {
                let unlock = |path: &Path| fs::set_permissions(path, Permissions::from_mode(0o700));
                unlock(&entry)?;
                Self::open(&entry)?.walk(&mut |parent, path, metadata| {
                    Ok(metadata.is_dir() && unlock(&parent.entry(name(path))).is_ok())
                })?;
                fs::remove_dir_all(&entry)
            }
            removed => removed.or_else(ignore_absence),
        }
    }

    /// Returns the disk space that the entries use, as far as they are readable, and the space that is still
    /// free.
    pub(super) fn usage(&self) -> io::Result<(u64, u64)> {
        let mut used = 0;
        let _ = self.walk(&mut |_, _, metadata| {
            used += metadata.blocks() * 512;
            Ok(true)
        });
        let disk = rustix::fs::fstatvfs(&self.0)?;
        // Some file systems report no sizes.
        Ok((used, if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) }))
    }
}

/// Sets the modification time of a staged file to the past, so that a write changes it despite a coarse
/// clock.
pub(super) fn backdate(file: &File) -> io::Result<()> {
    let written = file.metadata()?.modified()?;
    file.set_modified(
        written.checked_sub(std::time::Duration::from_secs(2)).unwrap_or(SystemTime::UNIX_EPOCH),
    )
}

pub(super) fn give(file: impl std::os::fd::AsFd, owner: Owner) -> io::Result<()> {
    owner.map_or(Ok(()), |(user, group)| fchown(file, Some(user), Some(group)))
}

pub(super) fn as_path(bytes: &[u8]) -> &Path {
    OsStr::from_bytes(bytes).as_ref()
}

fn name(path: &Path) -> &OsStr {
    path.file_name().unwrap_or(path.as_os_str())
}

fn ignore_absence(error: io::Error) -> io::Result<()> {
    if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
