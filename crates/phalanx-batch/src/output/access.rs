//! The owners, the mode and the access control lists of files and directories.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, fchown};

use rustix::fs::Mode;

/// The extended attribute that holds the list which a directory passes on to new files.
const DEFAULT_ACL: &str = "system.posix_acl_default";

/// The extended attributes that hold access control lists.
const ACL_NAMES: [&str; 3] = ["system.posix_acl_access", DEFAULT_ACL, "system.nfs4_acl"];

/// The value of each attribute in [`ACL_NAMES`].
type Acl = [Option<Vec<u8>>; ACL_NAMES.len()];

#[derive(Clone)]
pub(super) struct Access {
    identity: Identity,
    permissions: Permissions,
    acl: Acl,
}

/// A file's device, user and group.
type Identity = (u64, u32, u32);

fn identity(file: &Metadata) -> Identity {
    (file.dev(), file.uid(), file.gid())
}

impl Access {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self { identity: identity(&metadata), permissions: metadata.permissions(), acl: read_acl(file)? })
    }

    /// Gives `file` this mode and these lists. Fails if it is on another file system, or has other owners.
    pub(super) fn apply_to(&self, file: &File) -> io::Result<()> {
        if identity(&file.metadata()?) != self.identity {
            return Err(io::ErrorKind::Unsupported.into());
        }

        file.set_permissions(self.permissions.clone())?;
        write_acl(file, &self.acl)
    }
}

/// The group and the access control list that a directory passes on to the files that are created in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Inheritance {
    /// The directory's group, if the directory is setgid.
    group: Option<u32>,
    default_acl: Option<Vec<u8>>,
}

impl Inheritance {
    pub(super) fn of(directory: &OwnedFd) -> io::Result<Self> {
        let status = rustix::fs::fstat(directory)?;
        let is_setgid = Mode::from_raw_mode(status.st_mode).contains(Mode::SGID);

        let default_acl = match read_attribute(directory.as_fd(), DEFAULT_ACL) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => None,
            read => read?,
        };
        Ok(Self { group: is_setgid.then_some(status.st_gid), default_acl })
    }

    /// Returns whether the umask limits the mode of a new file. A default ACL takes the umask's place.
    pub(super) fn uses_umask(&self) -> bool {
        self.default_acl.is_none()
    }
}

/// If only its owner may use the directory `model`, restricts `directory` to that user too, as far as this process may.
///
/// Other permissions are not copied. Several users can share such a directory, and a copy that belongs to one of them
/// could lock out the others.
pub(super) fn copy_privacy(model: &OwnedFd, directory: &OwnedFd) -> io::Result<()> {
    let status = rustix::fs::fstat(model)?;

    if status.st_mode & 0o077 == 0 {
        let _ = rustix::fs::fchmod(directory, Mode::RWXU);
        let _ = fchown(directory, Some(status.st_uid), None);
    }
    Ok(())
}

/// Gives `file` the access control lists of `model`, or removes its own if `model` has none.
pub(super) fn copy_acl(model: &File, file: &File) -> io::Result<()> {
    write_acl(file, &read_acl(model)?)
}

fn read_acl(file: &File) -> io::Result<Acl> {
    let mut acl = Acl::default();
    for (name, list) in ACL_NAMES.into_iter().zip(&mut acl) {
        *list = read_attribute(file.as_fd(), name)?;
    }
    Ok(acl)
}

#[cfg(target_os = "linux")]
fn read_attribute(file: BorrowedFd<'_>, name: &str) -> io::Result<Option<Vec<u8>>> {
    use rustix::io::Errno;

    /// The limit on the value of an extended attribute.
    const BYTES_MAX: usize = 64 << 10;

    let mut value = Vec::with_capacity(BYTES_MAX);
    match rustix::fs::fgetxattr(file, name, rustix::buffer::spare_capacity(&mut value)) {
        Ok(_) => Ok(Some(value)),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(target_os = "linux")]
fn write_acl(file: &File, acl: &Acl) -> io::Result<()> {
    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr};

    for ((name, wanted), present) in ACL_NAMES.into_iter().zip(acl).zip(read_acl(file)?) {
        match wanted {
            _ if *wanted == present => {}
            Some(wanted) => fsetxattr(file, name, wanted, XattrFlags::empty())?,
            None => fremovexattr(file, name)?,
        }
    }
    Ok(())
}

/// Fails, so that an output is copied, and inherits its lists as any new file does.
#[cfg(not(target_os = "linux"))]
fn read_attribute(_: BorrowedFd<'_>, _: &str) -> io::Result<Option<Vec<u8>>> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn write_acl(_: &File, _: &Acl) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
