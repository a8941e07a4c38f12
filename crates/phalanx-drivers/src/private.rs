//! Creates files that only the worker's user can read, to protect callers' data and programs' output.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// Returns options that create a file readable only by its owner, regardless of the umask.
pub(crate) fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Creates an owner-only file, truncating an existing one.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    options().write(true).create(true).truncate(true).open(path)
}

/// Creates an owner-only directory and its missing parents. An existing directory keeps its permissions.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    let mut builder = std::fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

/// Removes other users' access from a file that an earlier version or the umask left readable. Logs a warning
/// if that fails, for example because another user owns the file or the file system has no permissions.
#[cfg(any(feature = "kv", feature = "wasm"))]
pub(crate) fn restrict(file: &File, path: &Path) {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let is_open = || Ok::<_, io::Error>(file.metadata()?.permissions().mode() & 0o077 != 0);
        let narrowed = || match is_open()? {
            true => file.set_permissions(std::fs::Permissions::from_mode(0o600)).and_then(|()| is_open()),
            false => Ok(false),
        };
        match narrowed() {
            Ok(false) => {}
            Ok(true) => {
                tracing::warn!(file = %path.display(), "the file is readable by other users: its file system does not support permissions");
            }
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "cannot restrict the file's permissions; other users may be able to read it")
            }
        }
    }
    #[cfg(not(unix))]
    let _ = (file, path);
}
