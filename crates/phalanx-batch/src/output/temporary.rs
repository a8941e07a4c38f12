//! The hidden files that become results once they are complete.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use phalanx_base::Entropy;
use rustix::fs::{AtFlags, Mode, OFlags, RawMode, openat, renameat, unlinkat};

const PREFIX: &str = ".phalanx-";
const SUFFIX: &str = ".part";

/// The number of the next temporary file. It starts at random, because several machines may write to one directory.
pub(super) struct TemporaryNames(Cell<u64>);

impl TemporaryNames {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        Self(entropy.bits64().into())
    }

    pub(super) fn create<'a>(&self, parent: &'a OwnedFd, mode: RawMode) -> io::Result<Temporary<'a>> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        self.add(parent, |name| Ok(openat(parent, name, flags, Mode::from_raw_mode(mode))?.into()))
    }

    /// Calls `make` to create or link a file in `parent` under the next name.
    pub(super) fn add<'a>(
        &self,
        parent: &'a OwnedFd,
        make: impl FnOnce(&str) -> io::Result<File>,
    ) -> io::Result<Temporary<'a>> {
        let name = format!("{PREFIX}{:016x}{SUFFIX}", self.0.replace(self.0.get().wrapping_add(1)));
        let file = make(&name)?;
        Ok(Temporary { parent, name, file })
    }
}

/// Deletes the file at `path` if it is a temporary file that a killed run has left before the time `start`.
pub(super) fn remove_if_abandoned(path: &Path, start: SystemTime) {
    let name = path.file_name().and_then(|name| name.to_str()?.strip_prefix(PREFIX)?.strip_suffix(SUFFIX));
    if !name.is_some_and(|number| number.len() == 16 && u64::from_str_radix(number, 16).is_ok()) {
        return;
    }

    let Ok(file) = File::open(path) else { return };
    let Ok(metadata) = file.metadata() else { return };
    let changed = Duration::new(metadata.ctime().cast_unsigned(), metadata.ctime_nsec() as u32);
    if start.duration_since(UNIX_EPOCH).is_ok_and(|start| changed < start) && file.try_lock_shared().is_ok() {
        let _ = fs::remove_file(path);
    }
}

/// A file that is deleted on drop, unless it has been renamed.
pub(super) struct Temporary<'a> {
    pub(super) parent: &'a OwnedFd,
    pub(super) name: String,
    pub(super) file: File,
}

impl<'a> Temporary<'a> {
    /// Moves the file to another directory, under the same name.
    pub(super) fn move_to(mut self, directory: &'a OwnedFd) -> io::Result<Self> {
        renameat(self.parent, &self.name, directory, &self.name)?;
        self.parent = directory;
        Ok(self)
    }

    /// Shows other runs that the file is in use, however long it stays unchanged. Some file systems have no locks.
    pub(super) fn lock(&self) {
        let _ = self.file.try_lock();
    }
}

impl Drop for Temporary<'_> {
    fn drop(&mut self) {
        let _ = unlinkat(self.parent, &self.name, AtFlags::empty());
    }
}
