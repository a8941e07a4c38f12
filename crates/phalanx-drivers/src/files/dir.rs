//! Directory handles that can only be descended, one path component at a time.
//!
//! Each step opens one name relative to an already open directory and does not follow symbolic links. Neither
//! `..` nor a link swapped in concurrently can escape, because the handle that was checked is the one that is
//! used. `openat2` with `RESOLVE_BENEATH` would do this in one call, but it is Linux-only and blocked in many
//! containers.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use phalanx_base::sorted::SharedSort;
use rustix::fs::{self, AtFlags, FileType, FlockOperation, Mode, OFlags, RawMode, Stat};

use super::error::{At, FilesError};
use super::path::{DEPTH_MAX, is_name};
use crate::file_lock::FileLock;

/// The type of the file system object at a name, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    Missing,
    File,
    Directory,
    SymbolicLink,
    Other,
}

/// An open directory handle.
#[derive(Debug)]
pub(super) struct Dir(OwnedFd);

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);
/// The flags for opening a file. Non-blocking, because the name may turn out to be a FIFO without a writer.
const FILE: OFlags = OFlags::CLOEXEC.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

impl Dir {
    /// Opens a local directory. Follows symbolic links, because the path comes from the operator who runs the
    /// application.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(fs::openat(fs::CWD, path, flags, Mode::empty())?))
    }

    /// Duplicates the directory handle.
    pub(super) fn try_clone(&self) -> Result<Self, FilesError> {
        Ok(Self(self.0.try_clone().at("")?))
    }

    /// Opens the subdirectory `name`.
    pub(super) fn open_dir(&self, name: &str) -> Result<Self, FilesError> {
        let opened = fs::openat(&self.0, name, DIRECTORY, Mode::empty());
        self.refine_error(opened, name).map(Self)
    }

    /// Opens the subdirectory `name`, creating it if it does not exist.
    pub(super) fn create_dir(&self, name: &str, mode: u32) -> Result<Self, FilesError> {
        match fs::mkdirat(&self.0, name, mode_of(mode)) {
            Ok(()) => self.sync(name)?,
            Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error).at(name),
        }
        self.open_dir(name)
    }

    /// Opens the directory at the given path components.
    pub(super) fn walk(&self, names: &[String]) -> Result<Self, FilesError> {
        names.iter().try_fold(self.try_clone()?, |directory, name| directory.open_dir(name))
    }

    /// Opens the directory at the given path components, creating any that are missing.
    pub(super) fn create_dir_all(&self, names: &[String]) -> Result<Self, FilesError> {
        names.iter().try_fold(self.try_clone()?, |directory, name| directory.create_dir(name, 0o755))
    }

    /// Opens a file for reading.
    pub(super) fn file(&self, name: &str) -> Result<File, FilesError> {
        self.open_file(name, OFlags::RDONLY)
    }

    /// Opens a file for writing without truncating it. A missing file is created with mode 0600.
    pub(super) fn create_file(&self, name: &str) -> Result<File, FilesError> {
        self.open_file(name, OFlags::RDWR | OFlags::CREATE)
    }

    /// Opens an existing file for writing.
    pub(super) fn file_to_write(&self, name: &str) -> Result<File, FilesError> {
        self.open_file(name, OFlags::RDWR)
    }

    fn open_file(&self, name: &str, flags: OFlags) -> Result<File, FilesError> {
        let opened = fs::openat(&self.0, name, FILE | flags, mode_of(0o600));
        let file = File::from(self.refine_error(opened, name)?);
        let kind = file.metadata().at(name)?.file_type();
        match kind {
            _ if kind.is_file() => Ok(file),
            _ if kind.is_dir() => Err(FilesError::IsAFolder { path: name.to_owned() }),
            _ => Err(FilesError::NotAFile { path: name.to_owned() }),
        }
    }

    /// Makes a file writable by its owner (mode 0600).
    pub(super) fn make_writable(&self, name: &str) -> Result<(), FilesError> {
        fs::chmodat(&self.0, name, mode_of(0o600), AtFlags::empty()).at(name)
    }

    /// Refines an open error by checking the type of `name`, because the error code alone does not
    /// distinguish a link from a file.
    fn refine_error(&self, opened: rustix::io::Result<OwnedFd>, name: &str) -> Result<OwnedFd, FilesError> {
        let path = || name.to_owned();
        opened.at(name).map_err(|error| match self.find(name) {
            Ok(FileKind::SymbolicLink) => FilesError::SymbolicLink { path: path() },
            Ok(FileKind::Other) => FilesError::NotAFile { path: path() },
            _ => error,
        })
    }

    fn stat(&self, name: &str) -> Result<Option<Stat>, FilesError> {
        match fs::statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(rustix::io::Errno::NOENT) => Ok(None),
            Err(error) => Err(error).at(name),
        }
    }

    /// Returns the type of the object at `name`, without following links.
    pub(super) fn find(&self, name: &str) -> Result<FileKind, FilesError> {
        let Some(stat) = self.stat(name)? else { return Ok(FileKind::Missing) };
        Ok(match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => FileKind::File,
            FileType::Directory => FileKind::Directory,
            FileType::Symlink => FileKind::SymbolicLink,
            _ => FileKind::Other,
        })
    }

    /// Returns the target of the symbolic link `name`, or `None` if the target is not UTF-8.
    pub(super) fn read_link(&self, name: &str) -> Result<Option<String>, FilesError> {
        Ok(fs::readlinkat(&self.0, name, Vec::new()).at(name)?.into_string().ok())
    }

    /// Creates a symbolic link.
    pub(super) fn make_link(&self, name: &str, target: &str) -> Result<(), FilesError> {
        fs::symlinkat(target, &self.0, name).at(name)
    }

    /// Returns the directory's permission bits.
    pub(super) fn mode(&self) -> Result<u32, FilesError> {
        let mode: RawMode = fs::fstat(&self.0).at("")?.st_mode;
        #[allow(clippy::useless_conversion, reason = "modes have 16 bits on some systems")]
        Ok(u32::from(mode) & 0o777)
    }

    /// Sets the directory's permission bits.
    pub(super) fn set_mode(&self, mode: u32) -> Result<(), FilesError> {
        fs::fchmod(&self.0, mode_of(mode)).at("")
    }

    /// Grants the owner full access to the directory, so that entries can be added and removed.
    pub(super) fn let_owner_write(&self) -> Result<(), FilesError> {
        match self.mode()? {
            mode if mode & 0o700 == 0o700 => Ok(()),
            mode => self.set_mode(mode | 0o700),
        }
    }

    /// Returns the sorted names in the directory, without `.` and `..`.
    ///
    /// # Errors
    ///
    /// [`FilesError::TooMany`] if there are more than `names_max` names.
    pub(super) fn names(&self, names_max: usize) -> Result<Vec<Name>, FilesError> {
        let mut names = Vec::new();
        for entry in fs::Dir::read_from(&self.0).at("")? {
            let entry = entry.at("")?;
            let bytes = entry.file_name().to_bytes();
            if bytes == b"." || bytes == b".." {
                continue;
            }
            if names.len() >= names_max {
                return Err(FilesError::TooMany { entries_max: names_max as u64 });
            }
            let text = String::from_utf8_lossy(bytes);
            let is_plain = matches!(text, std::borrow::Cow::Borrowed(name) if is_name(name));
            names.push(Name { text: text.into_owned(), is_plain });
        }
        names.shared_sort();
        Ok(names)
    }

    /// Moves `name` to `to_name` in the directory `to`, replacing any existing entry. Both must be on the
    /// same file system.
    pub(super) fn rename(&self, name: &str, to: &Self, to_name: &str) -> Result<(), FilesError> {
        fs::renameat(&self.0, name, &to.0, to_name).at(to_name)
    }

    /// Removes a file if it exists.
    pub(super) fn remove_file(&self, name: &str) -> Result<(), FilesError> {
        match fs::unlinkat(&self.0, name, AtFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => Ok(()),
            Err(error) => Err(error).at(name),
        }
    }

    /// Removes an empty directory if it exists.
    pub(super) fn remove_dir(&self, name: &str) -> Result<(), FilesError> {
        match fs::unlinkat(&self.0, name, AtFlags::REMOVEDIR) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => Ok(()),
            Err(error) => Err(error).at(name),
        }
    }

    /// Removes `name` recursively. Links are removed, not followed.
    pub(super) fn remove_all(&self, name: &str) -> Result<(), FilesError> {
        self.remove_below(name, 2 * DEPTH_MAX)
    }

    fn remove_below(&self, name: &str, depth_left: usize) -> Result<(), FilesError> {
        if self.find(name)? != FileKind::Directory {
            return self.remove_file(name);
        }
        if depth_left == 0 {
            return Err(FilesError::TooMany { entries_max: 2 * DEPTH_MAX as u64 });
        }
        let directory = self.open_dir(name)?;
        // Entries cannot be removed from a read-only directory.
        directory.let_owner_write()?;
        for inner in directory.names(usize::MAX)? {
            if inner.is_plain {
                directory.remove_below(&inner.text, depth_left - 1)?;
            }
        }
        self.remove_dir(name)
    }

    /// Locks the directory exclusively until the result is dropped.
    ///
    /// # Errors
    ///
    /// [`FilesError::InUse`] if another handle holds the lock.
    pub(super) fn lock(&self) -> Result<FileLock, FilesError> {
        let file = File::from(self.try_clone()?.0);
        fs::flock(&file, FlockOperation::NonBlockingLockExclusive).at("")?;
        Ok(FileLock(file))
    }

    /// Creates and locks the file `name`. Unlike [`lock`](Self::lock), this also excludes other NFS clients.
    pub(super) fn lock_file(&self, name: &str) -> Result<FileLock, FilesError> {
        let file = self.create_file(name)?;
        fs::flock(&file, FlockOperation::NonBlockingLockExclusive).at("")?;
        Ok(FileLock(file))
    }

    /// Returns the directory's modification time in seconds, by the file system's clock.
    pub(super) fn changed_at(&self) -> Result<i64, FilesError> {
        Ok(fs::fstat(&self.0).at("")?.st_mtime as i64)
    }

    /// Flushes the directory's entries to disk.
    pub(super) fn sync(&self, name: &str) -> Result<(), FilesError> {
        fs::fsync(self.0.as_fd()).at(name)
    }
}

/// The name of a directory entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) text: String,
    /// Whether an entry with this name can be copied: the name is valid UTF-8 and is not reserved by this
    /// crate.
    pub(super) is_plain: bool,
}

/// Converts permission bits to a `Mode`, dropping the setuid, setgid and sticky bits.
pub(super) fn mode_of(mode: u32) -> Mode {
    Mode::from_raw_mode((mode & 0o777) as RawMode)
}
