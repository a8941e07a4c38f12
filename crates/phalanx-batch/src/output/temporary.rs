//! The hidden files that become results once they are complete.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use phalanx_base::Entropy;
use rustix::fs::{AtFlags, Mode, OFlags, RawMode, openat, unlinkat};

/// The number of the next temporary file. It starts at random, because several machines may write to one directory.
pub(super) struct TemporaryNames(Cell<u64>);

impl TemporaryNames {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        Self(entropy.bits64().into())
    }

    pub(super) fn create<'a>(&self, parent: &'a OwnedFd, mode: RawMode) -> io::Result<Temporary<'a>> {
        let name = format!(".phalanx-{:016x}.part", self.0.replace(self.0.get().wrapping_add(1)));
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(parent, &name, flags, Mode::from_raw_mode(mode))?;
        Ok(Temporary { parent, name, file: file.into() })
    }
}

/// A file that is deleted on drop, unless it has been renamed.
pub(super) struct Temporary<'a> {
    pub(super) parent: &'a OwnedFd,
    pub(super) name: String,
    pub(super) file: File,
}

impl Drop for Temporary<'_> {
    fn drop(&mut self) {
        let _ = unlinkat(self.parent, &self.name, AtFlags::empty());
    }
}
