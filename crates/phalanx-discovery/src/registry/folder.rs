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
pub(super) enum FolderError {
    #[error(
        "cannot use the registry directory {0}: {1}; choose one that this user can write to with \
         phalanx:///path;discover=registry"
    )]
    Io(PathBuf, #[source] io::Error),
    #[error(
        "{0} is a symbolic link or not a directory: remove it, or choose another registry directory \
         with phalanx:///path;discover=registry"
    )]
    NotAFolder(PathBuf),
    #[error(
        "the registry directory {0} belongs to another user (uid {1}): choose another with \
         phalanx:///path;discover=registry"
    )]
    Foreign(PathBuf, u32),
    #[error("any user can delete files from the registry directory {0}: run chmod o-w or chmod +t on it")]
    Open(PathBuf),
}

/// Returns the default registry directories. A node is published in the first writable one.
pub(super) fn defaults() -> Vec<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    defaults_of(std::env::var_os("XDG_RUNTIME_DIR"), &std::env::temp_dir(), user)
}

fn defaults_of(runtime: Option<OsString>, temporary: &Path, user: u32) -> Vec<PathBuf> {
    // The XDG Base Directory Specification says to ignore a relative path.
    let runtime =
        runtime.map(PathBuf::from).filter(|path| path.is_absolute()).map(|path| path.join("phalanx"));
    let others = [PathBuf::from("/run/phalanx"), temporary.join(format!("phalanx-{user}"))];
    runtime.into_iter().chain(others).collect()
}

/// Creates the registry directory if it is missing, and checks that it is safe.
pub(super) fn make(folder: &Path) -> Result<(), FolderError> {
    let made = std::fs::DirBuilder::new().recursive(true).mode(MODE).create(folder);
    // Check first, because `check` has a more specific error for a path that is not a directory.
    match check(folder)? {
        true => Ok(()),
        false => made.map_err(|error| FolderError::Io(folder.to_owned(), error)),
    }
}

/// Returns whether the directory exists. Fails if another user could replace or delete this user's entries in
/// it. Under a world-writable parent such as the temporary directory, any user may have created it first.
pub(super) fn check(folder: &Path) -> Result<bool, FolderError> {
    let metadata = match std::fs::symlink_metadata(folder) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(FolderError::Io(folder.to_owned(), error)),
    };
    if !metadata.is_dir() {
        return Err(FolderError::NotAFolder(folder.to_owned()));
    }
    let folder = || folder.to_owned();
    match judge(metadata.mode(), metadata.uid(), rustix::process::geteuid().as_raw()) {
        Judgement::Safe => Ok(true),
        Judgement::Foreign => Err(FolderError::Foreign(folder(), metadata.uid())),
        Judgement::Open => Err(FolderError::Open(folder())),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Judgement {
    Safe,
    Foreign,
    Open,
}

/// Decides whether a directory with this mode and owner protects `user`'s files from other users. Group
/// permissions are left to the owner's discretion.
fn judge(mode: u32, owner: u32, user: u32) -> Judgement {
    match (owner == user || owner == ROOT, mode & WORLD_WRITABLE != 0, mode & STICKY != 0) {
        (false, ..) => Judgement::Foreign,
        (true, true, false) => Judgement::Open,
        (true, ..) => Judgement::Safe,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_own_folder_comes_first() {
        let of = |runtime: Option<&str>| {
            let found = defaults_of(runtime.map(OsString::from), Path::new("/var/tmp"), 7);
            found.iter().map(|path| path.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(of(Some("/run/user/7")), ["/run/user/7/phalanx", "/run/phalanx", "/var/tmp/phalanx-7"]);
        assert_eq!(of(Some("user")), ["/run/phalanx", "/var/tmp/phalanx-7"]);
        assert_eq!(of(None), of(Some("")));
    }

    #[test]
    fn only_the_owner_and_root_are_trusted() {
        assert_eq!(judge(0o700, 7, 7), Judgement::Safe);
        assert_eq!(judge(0o755, ROOT, 7), Judgement::Safe);
        assert_eq!(judge(0o1777, ROOT, 7), Judgement::Safe);
        assert_eq!(judge(0o2770, 7, 7), Judgement::Safe);
        assert_eq!(judge(0o777, ROOT, 7), Judgement::Open);
        assert_eq!(judge(0o702, 7, 7), Judgement::Open);
        assert_eq!(judge(0o1777, 8, 7), Judgement::Foreign);
        assert_eq!(judge(0o700, 8, ROOT), Judgement::Foreign);
    }
}
