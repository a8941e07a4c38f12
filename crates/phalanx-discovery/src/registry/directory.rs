//! Locates the registry directory and checks that it can be trusted.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The mode of a directory that a node creates: accessible only to its user. To share a registry between
/// users, an administrator creates the directory with the sticky bit.
const MODE: u32 = 0o700;
const WORLD_WRITABLE: u32 = 0o002;
const STICKY: u32 = 0o1000;
const ROOT: u32 = 0;

/// The reason why a registry directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum DirectoryError {
    #[error(
        "cannot use the registry directory {0}: {1}; choose one that this user can write to with \
         phalanx:///path;discover=registry"
    )]
    Io(PathBuf, #[source] io::Error),
    #[error(
        "{0} is a symbolic link or not a directory: remove it, or choose another registry directory \
         with phalanx:///path;discover=registry"
    )]
    NotADirectory(PathBuf),
    #[error(
        "the registry directory {0} belongs to another user (uid {1}): choose another with \
         phalanx:///path;discover=registry"
    )]
    Foreign(PathBuf, u32),
    #[error("any user can delete files from the registry directory {0}: run chmod o-w or chmod +t on it")]
    WorldWritable(PathBuf),
}

/// Returns the default registry directories. A node is published in the first writable one.
pub(super) fn defaults() -> Vec<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    defaults_for(std::env::var_os("XDG_RUNTIME_DIR"), &std::env::temp_dir(), user)
}

fn defaults_for(runtime: Option<OsString>, temporary: &Path, user: u32) -> Vec<PathBuf> {
    // The XDG Base Directory Specification says to ignore a relative path.
    let runtime =
        runtime.map(PathBuf::from).filter(|path| path.is_absolute()).map(|path| path.join("phalanx"));
    let others = [PathBuf::from("/run/phalanx"), temporary.join(format!("phalanx-{user}"))];
    runtime.into_iter().chain(others).collect()
}

/// Creates the registry directory if it is missing, and checks that it is safe.
pub(super) fn create(directory: &Path) -> Result<(), DirectoryError> {
    let created = std::fs::DirBuilder::new().recursive(true).mode(MODE).create(directory);
    // Run `check` before looking at the creation result, because it has a more specific error for a path that
    // is not a directory.
    match check(directory)? {
        true => Ok(()),
        false => created.map_err(|error| DirectoryError::Io(directory.to_owned(), error)),
    }
}

/// Returns whether the directory exists. Fails if another user could replace or delete this user's entries in
/// it. Under a world-writable parent such as the temporary directory, any user may have created it first.
pub(super) fn check(directory: &Path) -> Result<bool, DirectoryError> {
    let metadata = match std::fs::symlink_metadata(directory) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(DirectoryError::Io(directory.to_owned(), error)),
    };
    if !metadata.is_dir() {
        return Err(DirectoryError::NotADirectory(directory.to_owned()));
    }
    let directory = || directory.to_owned();
    match classify(metadata.mode(), metadata.uid(), rustix::process::geteuid().as_raw()) {
        Safety::Safe => Ok(true),
        Safety::Foreign => Err(DirectoryError::Foreign(directory(), metadata.uid())),
        Safety::WorldWritable => Err(DirectoryError::WorldWritable(directory())),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Safety {
    Safe,
    Foreign,
    WorldWritable,
}

/// Decides whether a directory with this mode and owner protects `user`'s files from other users. Group
/// permissions are left to the owner's discretion.
fn classify(mode: u32, owner: u32, user: u32) -> Safety {
    match (owner == user || owner == ROOT, mode & WORLD_WRITABLE != 0, mode & STICKY != 0) {
        (false, ..) => Safety::Foreign,
        (true, true, false) => Safety::WorldWritable,
        (true, ..) => Safety::Safe,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtime_directory_comes_first() {
        let paths = |runtime: Option<&str>| {
            let found = defaults_for(runtime.map(OsString::from), Path::new("/var/tmp"), 7);
            found.iter().map(|path| path.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(paths(Some("/run/user/7")), ["/run/user/7/phalanx", "/run/phalanx", "/var/tmp/phalanx-7"]);
        assert_eq!(paths(Some("user")), ["/run/phalanx", "/var/tmp/phalanx-7"]);
        assert_eq!(paths(None), paths(Some("")));
    }

    #[test]
    fn only_the_owner_and_root_are_trusted() {
        assert_eq!(classify(0o700, 7, 7), Safety::Safe);
        assert_eq!(classify(0o755, ROOT, 7), Safety::Safe);
        assert_eq!(classify(0o1777, ROOT, 7), Safety::Safe);
        assert_eq!(classify(0o2770, 7, 7), Safety::Safe);
        assert_eq!(classify(0o777, ROOT, 7), Safety::WorldWritable);
        assert_eq!(classify(0o702, 7, 7), Safety::WorldWritable);
        assert_eq!(classify(0o1777, 8, 7), Safety::Foreign);
        assert_eq!(classify(0o700, 8, ROOT), Safety::Foreign);
    }
}
