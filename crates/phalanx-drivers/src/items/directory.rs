//! File operations below an open directory that never follow a symbolic link.
//!
//! A program that runs as another user can replace any entry of its directory at any time. A privileged
//! worker therefore resolves one name at a time, relative to a descriptor.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat, symlinkat};
use rustix::io::Errno;

/// The depth limit of a walk, which bounds its stack and its open files.
const DEPTH_MAX: usize = 128;

/// The user and group that own new files, if they differ from the worker's.
pub(crate) type Owner = Option<(u32, u32)>;

/// Receives an entry's directory, relative path and metadata. Returns whether to descend into the entry.
pub(crate) type Visitor<'a> = dyn FnMut(&Directory, &Path, &Metadata) -> io::Result<bool> + 'a;

/// The metadata by which a change of a staged entry is detected.
pub(crate) type Fingerprint = (u64, u32, Option<[i64; 5]>);

pub(crate) fn fingerprint(metadata: &Metadata) -> Fingerprint {
    let (size, modified, changed) = (metadata.size() as i64, metadata.mtime(), metadata.ctime());
    let content = [size, modified, metadata.mtime_nsec(), changed, metadata.ctime_nsec()];
    (metadata.ino(), metadata.mode(), (!metadata.is_dir()).then_some(content))
}

#[derive(Debug)]
pub(crate) struct Directory(pub(crate) File);

impl Directory {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        open_at(CWD, path, OFlags::DIRECTORY, Mode::empty()).map(Self)
    }

    /// Returns whether the directory is still at `path`.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        matches!((path.symlink_metadata(), self.0.metadata()), (Ok(named), Ok(open)) if named.ino() == open.ino())
    }

    /// Returns a path of the entry `name` that is valid while this directory is open, even if it is renamed.
    pub(crate) fn entry(&self, name: impl AsRef<Path>) -> PathBuf {
        #[cfg(target_vendor = "apple")]
        if let Ok(path) = rustix::fs::getpath(&self.0) {
            return as_path(path.as_bytes()).join(name);
        }
        Path::new(&format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&self.0))).join(name)
    }

    /// Opens the directory at the relative `path`. With `create`, missing directories are created for that
    /// owner.
    pub(crate) fn descend(&self, path: &Path, create: Option<Owner>) -> io::Result<Self> {
        let mut directory = None;
        for name in path {
            directory = Some(directory.as_ref().unwrap_or(self).child(name.as_ref(), create)?);
        }
        directory.map_or_else(|| self.0.try_clone().map(Self), Ok)
    }

    fn child(&self, name: &Path, create: Option<Owner>) -> io::Result<Self> {
        let open = || open_at(&self.0, name, OFlags::DIRECTORY, Mode::empty()).map(Self);
        match (open(), create) {
            (Err(error), Some(owner)) if error.kind() == ErrorKind::NotFound => {
                match mkdirat(&self.0, name, Mode::RWXU) {
                    Ok(()) => open().and_then(|child| give(&child.0, owner).map(|()| child)),
                    Err(Errno::EXIST) => open(),
                    Err(error) => Err(error.into()),
                }
            }
            (opened, _) => opened,
        }
    }

    /// Like [`descend`](Self::descend), but new directories get the usual mode 755, for use inside a private one.
    pub(crate) fn create_readable(&self, path: &Path, owner: Owner) -> io::Result<Self> {
        let mut directory = Self(self.0.try_clone()?);
        for name in path {
            directory = match directory.child(name.as_ref(), None) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    let child = directory.child(name.as_ref(), Some(None))?;
                    // A concurrent call may already have set the mode, and given the directory away.
                    let _ = child.0.set_permissions(Permissions::from_mode(0o755));
                    give(&child.0, owner).map(|()| child)?
                }
                opened => opened?,
            };
        }
        Ok(directory)
    }

    /// Calls `act` with the parent directory and the last component of `path`. See [`descend`](Self::descend).
    pub(crate) fn at<T>(
        &self,
        path: &Path,
        create: Option<Owner>,
        act: impl FnOnce(&Self, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.map(|parent| self.descend(parent, create)).transpose()?;
        act(parent.as_ref().unwrap_or(self), name(path).as_ref())
    }

    /// Creates a new file and its missing parents.
    pub(crate) fn create(&self, path: &Path, is_executable: bool, owner: Owner) -> io::Result<File> {
        let mode = if is_executable { Mode::RWXU } else { Mode::RUSR | Mode::WUSR };
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        let file = self.at(path, Some(owner), |parent, name| open_at(&parent.0, name, flags, mode))?;
        give(&file, owner).map(|()| file)
    }

    /// Creates a symbolic link and its missing parents.
    pub(crate) fn link(&self, path: &Path, target: &Path, owner: Owner) -> io::Result<()> {
        self.at(path, Some(owner), |parent, name| Ok(symlinkat(target, &parent.0, name)?))
    }

    /// Opens a regular file. A file that `owner` does not own is refused, since it may be a hard link to a
    /// secret.
    pub(crate) fn read(&self, path: &Path, owner: Owner) -> io::Result<File> {
        let file =
            self.at(path, None, |parent, name| open_at(&parent.0, name, OFlags::NONBLOCK, Mode::empty()))?;
        let metadata = file.metadata()?;
        if !metadata.is_file() || owner.is_some_and(|(user, _)| metadata.uid() != user) {
            return Err(io::Error::other(format!(
                "{path:?} is not a regular file that the item's user owns"
            )));
        }
        Ok(file)
    }

    /// Visits the entries below this directory, parents first.
    pub(crate) fn walk(&self, visit: &mut Visitor<'_>) -> io::Result<()> {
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
                    true => self.child(name(&path).as_ref(), None)?.walk_from(&path, depth + 1, visit),
                    false => Ok(()),
                }
            });
            // A running program may delete an entry at any time.
            visited.or_else(ignore_absence)?;
        }
        Ok(())
    }

    /// Removes the last component of `path` from this directory, with everything below it.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        if let Ok(()) | Err(Errno::NOENT) =
            rustix::fs::unlinkat(&self.0, name(path), rustix::fs::AtFlags::empty())
        {
            return Ok(());
        }
        let entry = self.entry(name(path));
        let removed = match fs::remove_file(&entry) {
            Err(error) if error.kind() == ErrorKind::IsADirectory => fs::remove_dir_all(&entry),
            removed => removed,
        };
        match removed {
            // Tools such as Go leave read-only directories. Changing a mode follows links, so root never does
            // it.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied
                    && !rustix::process::geteuid().is_root()
                    && entry.symlink_metadata()?.is_dir() =>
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

    /// Fails if `bytes` exceed the size of the disk, so that an item does not wait for free space.
    pub(crate) fn check_capacity(&self, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.0)?;
        match disk.f_blocks.saturating_mul(disk.f_frsize) {
            // Some file systems report no sizes.
            capacity if capacity == 0 || bytes <= capacity => Ok(()),
            capacity => {
                Err(io::Error::other(format!("they have {bytes} bytes, but the disk holds only {capacity}")))
            }
        }
    }

    /// Returns the disk space of the entries that `counts` accepts, as far as they are readable.
    pub(crate) fn usage(&self, counts: impl Fn(&Path) -> bool) -> u64 {
        let mut used = 0;
        let _ = self.walk(&mut |_, path, metadata| {
            let is_counted = counts(path);
            used += if is_counted { metadata.blocks() * 512 } else { 0 };
            Ok(is_counted)
        });
        used
    }

    pub(crate) fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::fstatvfs(&self.0)?;
        // Some file systems report no sizes.
        Ok(if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) })
    }
}

fn open_at(parent: impl std::os::fd::AsFd, name: &Path, flags: OFlags, mode: Mode) -> io::Result<File> {
    Ok(openat(parent, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, mode)?.into())
}

/// Opens a directory of the worker. `is_exposed` means that another user could have supplied it.
pub(crate) fn open_base(path: &Path, is_exposed: bool) -> io::Result<Directory> {
    let base = Directory::open(path)?;
    if is_exposed && base.0.metadata()?.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other("the directory belongs to another user: remove it"));
    }
    Ok(base)
}

/// Like [`open_base`], but creates a missing directory. If items run as a `user`, they can pass through it.
pub(crate) fn create_base(path: &Path, is_exposed: bool, user: Owner) -> io::Result<Directory> {
    let base = match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => open_base(path, is_exposed),
    };
    let base =
        base.map_err(|error| crate::fault::described(format!("{}: {error}", path.display()), error))?;
    if user.is_some() {
        base.0.set_permissions(Permissions::from_mode(0o711))?;
    }
    Ok(base)
}

pub(crate) fn give(file: impl std::os::fd::AsFd, owner: Owner) -> io::Result<()> {
    owner.map_or(Ok(()), |(user, group)| fchown(file, Some(user), Some(group)))
}

pub(crate) fn as_path(bytes: &[u8]) -> &Path {
    OsStr::from_bytes(bytes).as_ref()
}

fn name(path: &Path) -> &OsStr {
    path.file_name().unwrap_or(path.as_os_str())
}

fn ignore_absence(error: io::Error) -> io::Result<()> {
    if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
