//! Creates names atomically, because another run or the user may write to the same directory.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{
    AtFlags, Mode, OFlags, RenameFlags, linkat, openat, renameat, renameat_with, statat, unlinkat,
};
use rustix::io::Errno;

/// A name in an open directory.
pub(super) type Name<'a> = (&'a OwnedFd, &'a [u8]);

/// The first name that a file tries to get, before those with higher numbers.
#[derive(Clone, Copy)]
pub(super) enum FirstName {
    Plain,
    /// The name with the suffix `.~1~`, which no pattern for its extension matches.
    Numbered,
}

impl FirstName {
    pub(super) fn of(self, name: &[u8]) -> Vec<u8> {
        match self {
            Self::Plain => name.to_vec(),
            Self::Numbered => numbered(name, 1),
        }
    }
}

/// Renames a private temporary file. Fails with [`Errno::EXIST`] if the new name is taken.
pub(super) fn rename_to_new((source, from): Name<'_>, (target, to): Name<'_>) -> Result<(), Errno> {
    match renameat_with(source, from, target, to, RenameFlags::NOREPLACE) {
        // NFS and many FUSE file systems lack this flag, but have hard links.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP | Errno::PERM) => {}
        renamed => return renamed,
    }

    match linkat(source, from, target, to, AtFlags::empty()) {
        Ok(()) => unlinkat(source, from, AtFlags::empty()),
        Err(Errno::EXIST) => Err(Errno::EXIST),
        // The file system has neither, so only a check is left.
        Err(_) if statat(target, to, AtFlags::SYMLINK_NOFOLLOW).is_ok() => Err(Errno::EXIST),
        Err(_) => renameat(source, from, target, to),
    }
}

/// Moves a file to the first free version of the name `to`, and returns that name.
pub(super) fn move_to_free(
    (source, from): Name<'_>,
    (target, to): Name<'_>,
    first: FirstName,
) -> io::Result<Vec<u8>> {
    // An empty file reserves the name. With a link, the removal of the old name could hit a file that has replaced this one.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let free = first_free(to, first, |name| openat(target, name, flags, Mode::RUSR).map(drop))?;

    let renamed = renameat(source, from, target, &free[..]);
    renamed.inspect_err(|_| _ = unlinkat(target, &free[..], AtFlags::empty()))?;
    Ok(free)
}

/// Links a file as the first free version of the name `to`, and returns that name.
pub(super) fn link_to_free(
    (source, from): Name<'_>,
    (target, to): Name<'_>,
    first: FirstName,
) -> io::Result<Vec<u8>> {
    first_free(to, first, |name| linkat(source, from, target, name, AtFlags::empty()))
}

/// Returns a numbered version of a name.
fn numbered(name: &[u8], version: u64) -> Vec<u8> {
    // A name has at most 255 bytes.
    [&name[..name.len().min(240)], format!(".~{version}~").as_bytes()].concat()
}

/// Calls `take` with the versions of `name`, until it does not fail with [`Errno::EXIST`].
pub(super) fn first_free(
    name: &[u8],
    first: FirstName,
    take: impl Fn(&[u8]) -> Result<(), Errno>,
) -> io::Result<Vec<u8>> {
    let mut version = 1;
    let mut free = first.of(name);
    loop {
        match take(&free) {
            Ok(()) => return Ok(free),
            Err(Errno::EXIST) => version += 1,
            Err(error) => return Err(error.into()),
        }
        free = numbered(name, version);
    }
}
