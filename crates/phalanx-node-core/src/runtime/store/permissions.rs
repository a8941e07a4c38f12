//! Restricts a store file to its owner, because it contains job specs, which may hold passwords.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// Opens or creates the file so that only its owner can read it, regardless of the umask. If access cannot be
/// restricted (the file belongs to another user, or the file system has no permissions), logs a warning and
/// returns the file anyway.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, unix::MODE);
    let file = options.open(path)?;
    #[cfg(unix)]
    if let Err(error) = unix::restrict(&file) {
        tracing::warn!(
            store = %path.display(), %error,
            "other users of this machine can read the store; make this user its owner, and keep it on a \
             file system that supports permissions"
        );
    }
    Ok(file)
}

/// Like [`open`], but also creates the file's directory for its owner only. With `is_durable`, both survive a power cut.
pub(super) fn create(path: &Path, is_durable: bool) -> io::Result<File> {
    let is_new = !path.try_exists()?;
    let mut directory = std::fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut directory, 0o700);
    directory.recursive(true).create(path.parent().unwrap_or(path))?;
    let file = open(path)?;
    if cfg!(unix) && is_new && is_durable {
        for directory in path.ancestors().skip(1).take(2) {
            File::open(directory)?.sync_all()?;
        }
    }
    Ok(file)
}

#[cfg(unix)]
mod unix {
    use std::fs::{File, Permissions};
    use std::io;
    use std::os::unix::fs::PermissionsExt;

    /// Read and write permission for the owner only.
    pub(super) const MODE: u32 = 0o600;
    /// The permission bits for group and others.
    const OTHERS: u32 = 0o077;

    /// Removes any group and other permissions that an earlier version or the umask left on the file.
    pub(super) fn restrict(file: &File) -> io::Result<()> {
        let mode = || Ok::<_, io::Error>(file.metadata()?.permissions().mode());
        if mode()? & OTHERS == 0 {
            return Ok(());
        }
        file.set_permissions(Permissions::from_mode(MODE))?;
        // A file system without permissions may accept the change and ignore it.
        match mode()? & OTHERS {
            0 => Ok(()),
            _ => Err(io::Error::other("the file system does not support permissions")),
        }
    }
}
