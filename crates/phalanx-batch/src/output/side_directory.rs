//! The *side directory*, which holds everything that belongs to an output directory and is not a result.
//!
//! It has the manifest, the displaced files, and the markers of in-place batches. Recursive readers see hidden files, so it is
//! beside the output directory if possible. A reader of the parent sees it too, so displaced files always get a numbered suffix.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, Dir, FileType, Mode, OFlags, accessat, unlinkat};
use rustix::process::geteuid;

use super::access::copy_acl;
use super::names::{FirstName, move_to_free};
use super::{
    Directory, REPLACED, STEPS, STEPS_MARKER, as_path, create_private, file_type, manifest, open_directory,
    storage_error,
};
use crate::model::error::BatchError;

/// The name of a side directory that is inside its output directory. The name of one beside it has this suffix.
pub(super) const SUFFIX: &str = ".phalanx-kept";

/// The subdirectory of the displaced files.
const FILES: &str = "files";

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

/// Returns the paths of the results that earlier runs have saved in the canonical directory `out`. Changes nothing.
#[must_use]
pub fn recorded_results(out: &Path) -> BTreeSet<PathBuf> {
    let beside = path_beside(out).filter(|side| is_trusted(side, out).unwrap_or(false));
    let roots =
        [out.to_owned(), out.join(SUFFIX)].into_iter().chain(beside).flat_map(|root| open_side(&root));
    roots.flat_map(|root| manifest::paths(&root)).map(|path| out.join(as_path(&path))).collect()
}

fn path_beside(out: &Path) -> Option<PathBuf> {
    let name = [b".", out.file_name()?.as_bytes(), SUFFIX.as_bytes()].concat();
    Some(out.with_file_name(as_path(&name)))
}

/// Returns the side directory beside `out`, unless files cannot be moved there safely.
fn create_beside(out: &Path, model: &File) -> Option<PathBuf> {
    let path = path_beside(out)?;
    let parent = out.parent()?.metadata().ok()?;
    let metadata = model.metadata().ok()?;
    if parent.dev() != metadata.dev() || is_mount_point(out) {
        return None;
    }

    // The current directory holds other files anyway, and its parent is no part of the user's work.
    let is_current = std::env::current_dir().is_ok_and(|current| current.starts_with(out));
    // In a public directory, the other users would not trust one that this user owns.
    let is_guest = is_public(&parent) && ![0, metadata.uid()].contains(&geteuid().as_raw());
    if (is_current || is_guest) && !path.exists() {
        return None;
    }

    create_private(&path).ok()?;
    if !is_trusted(&path, out).ok()? {
        return None;
    }

    if path.join(FILES).exists() {
        // The displaced files must not become accessible to more users.
        let mode = path.metadata().ok()?.mode() & (metadata.mode() | !0o077);
        let _ = fs::set_permissions(&path, Permissions::from_mode(mode));
    } else {
        copy_access(model, &path);
    }
    accessat(CWD, &path, Access::WRITE_OK, AtFlags::EACCESS).ok()?;
    Some(path)
}

fn is_public(directory: &Metadata) -> bool {
    directory.mode() & 0o002 != 0
}

/// Returns whether `side` is a directory that no unrelated user can have created, as one could in `/tmp`.
fn is_trusted(side: &Path, out: &Path) -> io::Result<bool> {
    let parent = side.with_file_name(".").metadata()?;
    let side = side.symlink_metadata()?;
    let owners = [out.metadata()?.uid(), geteuid().as_raw()];
    Ok(side.is_dir() && (!is_public(&parent) || owners.contains(&side.uid())))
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

fn open_side(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

impl Directory {
    /// Keeps every displaced file in the side directory, without a manifest.
    #[must_use]
    pub fn with_side_directory_on_demand(self) -> Self {
        Self { has_side_on_demand: true, ..self }
    }

    /// Creates and opens the top directory of the displaced files.
    pub(super) fn open_aside(&self) -> io::Result<OwnedFd> {
        match &self.side {
            Some(side) => self.enter(&side.root, FILES.as_bytes()),
            None if self.has_side_on_demand => {
                self.enter(&open_side(&create_side_directory(&self.path)?)?, FILES.as_bytes())
            }
            None => self.enter(&self.root, REPLACED.as_bytes()),
        }
    }

    /// Returns the path of the directory that [`open_aside`](Self::open_aside) has opened.
    pub(super) fn aside_path(&self) -> PathBuf {
        let on_demand = self.has_side_on_demand.then(|| create_side_directory(&self.path).ok()).flatten();
        replaced_path(&self.path, self.side_directory().or(on_demand.as_deref()))
    }

    /// Uses the side directory at `path`, and moves the files that earlier runs have kept in the output directory into it.
    pub(crate) fn with_side_directory(self, path: &Path) -> Result<Self, BatchError> {
        let failure = |error: io::Error| {
            storage_error(format!(
                "cannot keep the earlier files of the output in {}: {error}",
                path.display()
            ))
        };
        let root = open_side(path).map_err(failure)?;

        let mut this =
            Self { side: Some(Side { path: path.to_owned(), root }), drops_superseded: true, ..self };
        this.converted = this.convert().map_err(|error| {
            storage_error(format!(
                "cannot move the files of earlier runs from {} to {}: {error}; these are hidden entries such as {REPLACED}, \
                 so let their owner run the batch once, or move them away",
                this.path.display(),
                path.display()
            ))
        })?;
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
        if self.side.is_some() || self.has_side_on_demand { FirstName::Numbered } else { FirstName::Plain }
    }

    fn convert(&self) -> io::Result<u64> {
        let mut moved = 0;
        if file_type(&self.root, REPLACED.as_bytes())? == Some(FileType::Directory) {
            moved += self.move_tree(&self.root, REPLACED.as_bytes(), b"")?;
        }
        if self.descend(format!("{STEPS}/{STEPS_MARKER}").as_bytes(), open_directory).is_ok() {
            moved += self.move_tree(&self.root, STEPS.as_bytes(), b"steps")?;
        }

        manifest::transfer(&self.root, self.manifest_root())?;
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
