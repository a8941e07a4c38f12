//! The *side directory*, which holds everything that belongs to an output directory and is not a result.
//!
//! It has the manifest, the displaced files, and the markers of in-place batches. Recursive readers see hidden files, so it is
//! beside the output directory if possible. A reader of the parent sees it too, so displaced files always get a numbered suffix.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, Dir, FileType, Mode, OFlags, accessat, unlinkat};

use super::names::{FirstName, move_to_free};
use super::whole_file::copy_acl;
use super::{
    Directory, REPLACED, STEPS, STEPS_MARKER, create_private, file_type, manifest, open_directory,
    storage_error,
};
use crate::model::error::BatchError;

/// The name of a side directory inside its output directory, and the end of the name of any other.
pub(super) const SUFFIX: &str = ".phalanx-kept";

/// The subdirectory of the displaced files.
pub(super) const FILES: &str = "files";

pub(super) struct Side {
    pub(super) path: PathBuf,
    pub(super) root: OwnedFd,
}

pub(super) fn is_side_directory(name: &OsStr) -> bool {
    name.as_bytes().starts_with(b".") && name.as_bytes().ends_with(SUFFIX.as_bytes())
}

/// Returns the directory that keeps the files which were displaced from the output directory `out`.
#[must_use]
pub fn replaced_path(out: &Path, side_directory: Option<&Path>) -> PathBuf {
    side_directory.map_or_else(|| out.join(REPLACED), |side| side.join(FILES))
}

/// Returns the canonical path of the side directory of `out`, and creates it if there is none.
pub fn create_side_directory(out: &Path) -> io::Result<PathBuf> {
    let out = out.canonicalize()?;
    let inside = out.join(SUFFIX);
    if inside.symlink_metadata().is_ok() {
        return Ok(inside);
    }

    let model = File::open(&out)?;
    if let Some(beside) = create_beside(&out, &model) {
        return Ok(beside);
    }
    create_private(&inside)?;
    copy_access(&model, &inside);
    Ok(inside)
}

/// Returns the side directory beside `out`, unless files cannot be moved there safely.
fn create_beside(out: &Path, model: &File) -> Option<PathBuf> {
    let name = [b".", out.file_name()?.as_bytes(), SUFFIX.as_bytes()].concat();
    let path = out.with_file_name(OsStr::from_bytes(&name));
    let parent = out.parent()?.metadata().ok()?;
    let metadata = model.metadata().ok()?;

    // The current directory holds other files anyway, and its parent is no part of the user's work.
    let is_current = std::env::current_dir().is_ok_and(|current| current.starts_with(out));
    if parent.dev() != metadata.dev() || is_mount_point(out) || (is_current && !path.exists()) {
        return None;
    }

    create_private(&path).ok()?;
    if !is_trusted(&path.symlink_metadata().ok()?, &metadata, &parent) {
        return None;
    }

    copy_access(model, &path);
    accessat(CWD, &path, Access::WRITE_OK, AtFlags::EACCESS).ok()?;
    Some(path)
}

/// Returns whether `side` is a directory that no unrelated user can have created, as one could in `/tmp`.
fn is_trusted(side: &Metadata, out: &Metadata, parent: &Metadata) -> bool {
    let is_public = parent.mode() & 0o002 != 0;
    let owners = [out.uid(), rustix::process::geteuid().as_raw()];
    side.is_dir() && (!is_public || owners.contains(&side.uid()))
}

/// Recognizes a bind mount, which has the device of its parent, but which a rename cannot leave.
#[cfg(target_os = "linux")]
fn is_mount_point(path: &Path) -> bool {
    use rustix::fs::{StatxAttributes, StatxFlags, statx};

    let status = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_point(_: &Path) -> bool {
    false
}

/// Gives the directory at `path` the owners, the mode and the access control lists of `model`, as far as this user may.
fn copy_access(model: &File, path: &Path) {
    let (Ok(directory), Ok(metadata)) = (File::open(path), model.metadata()) else { return };
    let _ = fchown(&directory, None, Some(metadata.gid()));
    let _ = directory.set_permissions(metadata.permissions());
    let _ = copy_acl(model, &directory);
    let _ = fchown(&directory, Some(metadata.uid()), None);
}

impl Directory {
    /// Uses the side directory at `path`, and moves there what earlier runs have kept inside the output directory.
    pub(crate) fn with_side_directory(self, path: &Path) -> Result<Self, BatchError> {
        let failure = |error: io::Error| {
            storage_error(format!(
                "cannot keep the earlier files of the output in {}: {error}",
                path.display()
            ))
        };
        let root =
            rustix::fs::open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
        let root = root.map_err(|error| failure(error.into()))?;

        let mut this = Self { side: Some(Side { path: path.to_owned(), root }), ..self };
        this.converted = this.convert().map_err(failure)?;
        Ok(this)
    }

    /// Returns the path of the side directory, if there is one.
    pub fn side_directory(&self) -> Option<&Path> {
        Some(&self.side.as_ref()?.path)
    }

    /// Returns the number of files that were moved to the side directory when it was opened.
    pub fn converted_files(&self) -> u64 {
        self.converted
    }

    /// Returns the directory of the manifest.
    pub(super) fn manifest_root(&self) -> &OwnedFd {
        self.side.as_ref().map_or(&self.root, |side| &side.root)
    }

    pub(super) fn first_name(&self) -> FirstName {
        if self.side.is_some() { FirstName::Numbered } else { FirstName::Plain }
    }

    fn convert(&self) -> io::Result<u64> {
        manifest::transfer(&self.root, self.manifest_root())?;

        let mut moved = 0;
        if file_type(&self.root, REPLACED.as_bytes())? == Some(FileType::Directory) {
            moved += self.move_tree(&self.root, REPLACED.as_bytes(), b"")?;
        }
        if self.descend(format!("{STEPS}/{STEPS_MARKER}").as_bytes(), open_directory).is_ok() {
            moved += self.move_tree(&self.root, STEPS.as_bytes(), b"steps")?;
        }
        Ok(moved)
    }

    /// Moves the files below the directory `name` to the path `target` among the displaced files, and returns their number.
    fn move_tree(&self, parent: &OwnedFd, name: &[u8], target: &[u8]) -> io::Result<u64> {
        // Another run may convert the directory at the same time.
        let unless_gone = |moved: io::Result<u64>| match moved {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            moved => moved,
        };
        let source = match open_directory(parent, name) {
            Ok(source) => source,
            Err(error) => return unless_gone(Err(error)),
        };
        let aside = self.create_aside(target)?;

        let mut moved = 0;
        for entry in Vec::from_iter(Dir::read_from(&source)?) {
            let entry = entry?;
            let entry = entry.file_name().to_bytes();
            moved += match file_type(&source, entry)? {
                _ if matches!(entry, b"." | b"..") => 0,
                Some(FileType::Directory) => {
                    self.move_tree(&source, entry, &[target, b"/", entry].concat())?
                }
                _ => unless_gone(
                    move_to_free((&source, entry), (&aside, entry), FirstName::Numbered).map(|_| 1),
                )?,
            };
        }

        unless_gone(unlinkat(parent, name, AtFlags::REMOVEDIR).map(|()| 0).map_err(io::Error::from))?;
        Ok(moved)
    }
}
