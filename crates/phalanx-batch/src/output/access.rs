//! The owners, the mode and the access control lists of a file, which a linked output takes from a new file.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::MetadataExt;

/// The extended attributes that hold access control lists.
const ACL_NAMES: [&str; 3] = ["system.posix_acl_access", "system.posix_acl_default", "system.nfs4_acl"];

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

/// Gives `file` the access control lists of `model`, or removes its own if `model` has none.
pub(super) fn copy_acl(model: &File, file: &File) -> io::Result<()> {
    write_acl(file, &read_acl(model)?)
}

#[cfg(target_os = "linux")]
fn read_acl(file: &File) -> io::Result<Acl> {
    use rustix::io::Errno;

    /// The limit on the value of an extended attribute.
    const BYTES_MAX: usize = 64 << 10;

    let mut acl = Acl::default();
    for (name, list) in ACL_NAMES.into_iter().zip(&mut acl) {
        let mut value = Vec::with_capacity(BYTES_MAX);
        match rustix::fs::fgetxattr(file, name, rustix::buffer::spare_capacity(&mut value)) {
            Ok(_) => *list = Some(value),
            Err(Errno::NODATA | Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(acl)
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
fn read_acl(_: &File) -> io::Result<Acl> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn write_acl(_: &File, _: &Acl) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
