//! Creates the files and subdirectories of an output directory, with the owners and permissions that its user expects.

use std::io;
use std::os::fd::OwnedFd;

use phalanx_base::sorted::Entry;
use rustix::fs::{Mode, RawMode, mkdirat};
use rustix::io::Errno;

use super::access::{Access, Inheritance};
use super::temporary::Temporary;
use super::{Directory, WholeFile, open_directory};

/// The terms on which a worker writes to the directory.
pub(crate) struct Delegation {
    /// The place of incomplete files. A worker that takes over deletes it, so that this one can save no further file.
    pub(crate) scratch: OwnedFd,
    pub(crate) umask: u32,
}

impl Directory {
    /// Creates a file that can be renamed into `parent`.
    pub(super) fn create_temporary<'a>(
        &'a self,
        parent: &'a OwnedFd,
        mode: RawMode,
    ) -> io::Result<Temporary<'a>> {
        let Some(Delegation { umask, .. }) = &self.delegation else { return self.names.create(parent, mode) };

        let inheritance = Inheritance::of(parent)?;
        let mode = if inheritance.uses_umask() { mode } else { limit_for_acl(mode, *umask) };
        let temporary = match self.scratch_for(parent)? {
            Some(scratch) if Inheritance::of(scratch)? == inheritance => self.names.create(scratch, mode)?,
            // A file gets its group and its ACL from the directory in which it is created.
            Some(scratch) => self.names.create(parent, mode)?.move_to(scratch)?,
            None => self.names.create(parent, mode)?,
        };

        if inheritance.uses_umask() {
            // Some file systems have no modes.
            let _ = rustix::fs::fchmod(&temporary.file, Mode::from_raw_mode(mode & !*umask as RawMode));
        }
        Ok(temporary)
    }

    /// Returns the delegation's scratch directory, if its files can be renamed into `parent`.
    fn scratch_for(&self, parent: &OwnedFd) -> io::Result<Option<&OwnedFd>> {
        let Some(Delegation { scratch, .. }) = &self.delegation else { return Ok(None) };
        let is_same_device = rustix::fs::fstat(scratch)?.st_dev == rustix::fs::fstat(parent)?.st_dev;
        Ok(is_same_device.then_some(scratch))
    }

    /// Like [`create_temporary`](Self::create_temporary), but the file is a link to `output`.
    pub(super) fn link_temporary<'a>(
        &'a self,
        output: &WholeFile,
        parent: &'a OwnedFd,
        mode: RawMode,
    ) -> io::Result<Temporary<'a>> {
        // Only a new file shows what the umask and the directory's default ACL make of the mode.
        let probe = || Access::of(&self.create_temporary(parent, mode)?.file);
        let Some(scratch) = self.scratch_for(parent)? else {
            let access = probe()?;
            return self.names.add(parent, |name| output.link(&access, parent, name));
        };

        // A probe for each file would cost as much as a copy of a small one.
        let mut known = self.scratch_access.borrow_mut();
        let access = match known.entry((Inheritance::of(parent)?, mode)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(probe()?),
        };
        self.names.add(scratch, |name| output.link(access, scratch, name))
    }

    /// Opens a subdirectory, which is created if necessary and must not be a link.
    pub(super) fn enter(&self, parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
        match open_directory(parent, name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            opened => return opened,
        }
        let Some(Delegation { umask, .. }) = &self.delegation else {
            return create_directory(parent, name, 0o777);
        };
        if !Inheritance::of(parent)?.uses_umask() {
            return create_directory(parent, name, limit_for_acl(0o777, *umask));
        }

        let directory = create_directory(parent, name, 0o777)?;
        let present = rustix::fs::fstat(&directory)?.st_mode;
        let wanted = 0o777 & !*umask as RawMode;

        // Any change of the mode clears the setgid bit, unless the user is in the directory's group.
        if present & 0o777 == wanted {
            return Ok(directory);
        }
        let inherited = present & Mode::SGID.bits();
        let set_mode = |special| rustix::fs::fchmod(&directory, Mode::from_raw_mode(special | wanted));

        // systemd's `RestrictSUIDSGID` refuses a mode with that bit. Some file systems refuse every change.
        let _ = set_mode(inherited).or_else(|_| set_mode(0));
        Ok(directory)
    }
}

/// Creates and opens a directory. Another writer may have created it first.
fn create_directory(parent: &OwnedFd, name: &[u8], mode: RawMode) -> io::Result<OwnedFd> {
    match mkdirat(parent, name, Mode::from_raw_mode(mode)) {
        Ok(()) | Err(Errno::EXIST) => open_directory(parent, name),
        Err(error) => Err(error.into()),
    }
}

/// Removes all permissions of the group, or of others, if `umask` forbids them to read.
///
/// A default ACL overrides the umask, and a worker cannot always see that an item has meant a file to be private. This
/// limit keeps the ACL from exposing such a file.
fn limit_for_acl(mut mode: RawMode, umask: u32) -> RawMode {
    let forbidden = Mode::from_raw_mode(umask as RawMode);

    if forbidden.contains(Mode::RGRP) {
        mode &= !Mode::RWXG.bits();
    }
    if forbidden.contains(Mode::ROTH) {
        mode &= !Mode::RWXO.bits();
    }
    mode
}
