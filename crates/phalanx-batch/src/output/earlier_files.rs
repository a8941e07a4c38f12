//! The files that an output directory had before a run: the batch's inputs, its earlier results, and all others.

use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use phalanx_base::planted;
use phalanx_base::sorted::SharedSort;
use rustix::fs::{AtFlags, FileType, renameat, statat, unlinkat};
use rustix::io::Errno;

use super::access::copy_privacy;
use super::manifest::{Manifest, Version};
use super::names::{FirstName, first_free, link_to_free, move_to_free};
use super::side_directory::create_side_directory;
use super::temporary::remove_if_abandoned;
use super::{
    Delegation, Directory, as_path, check_path, file_type, open_directory, split_path, storage_error,
};
use crate::model::error::BatchError;
use crate::model::in_place::{OtherFiles, SavedTotals};
use crate::model::options::{SideDirectory, TrackedOutput};
use crate::model::{Spec, Status};

/// The name in a session's scratch directory through which a replaced file is removed.
const DISPLACED: &[u8] = b"displaced";

/// Returns a relative path and its parents, from the longest.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(path), |path| Some(split_path(path).0)).take_while(|path| !path.is_empty())
}

impl Directory {
    /// Keeps a manifest of the results, and a side directory, if the spec of the batch or of any of its steps asks for them.
    pub fn tracking(self, spec: &Spec) -> Result<Self, BatchError> {
        Ok(self.with_layout_of(spec)?.with_manifest(spec.fields.get().ok().flatten()))
    }

    /// Like [`tracking`](Self::tracking), for a download. That keeps every file which it replaces, because the file may be the
    /// result of a later batch, or an input.
    pub fn tracking_download(self, status: &Status) -> Result<Self, BatchError> {
        // A single step is not the whole result, so it makes no other file obsolete.
        let this = if status.spec.step.is_some() && status.spec.has::<TrackedOutput>() {
            self.with_layout_of(&status.spec)?.with_manifest(Some(TrackedOutput { identity: None }))
        } else {
            self.tracking(&status.parts()[0].spec)?
        };
        Ok(Self { drops_superseded: false, ..this })
    }

    fn with_layout_of(self, spec: &Spec) -> Result<Self, BatchError> {
        if !spec.has::<SideDirectory>() {
            return Ok(self);
        }

        let side = create_side_directory(&self.path).map_err(|error| {
            storage_error(format!("cannot record the results in {}: {error}", self.path.display()))
        })?;
        self.with_side_directory(&side)
    }

    pub(crate) fn with_manifest(self, output: Option<TrackedOutput>) -> Self {
        let manifest =
            output.map(|output| RefCell::new(Manifest::open(self.manifest_root(), output.identity)));
        Self { manifest, ..self }
    }

    /// Returns whether the directory keeps a manifest.
    pub fn is_tracked(&self) -> bool {
        self.manifest.is_some()
    }

    /// Refuses to replace the files at or below those `inputs` that are inside the directory.
    pub fn protecting<'a>(mut self, inputs: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let Ok(root) = self.path.canonicalize() else { return self };
        // Both a link and its target must stay.
        let unfollowed =
            |path: &Path| Some(path.with_file_name(".").canonicalize().ok()?.join(path.file_name()?));

        for real in inputs.into_iter().flat_map(|path| [path.canonicalize().ok(), unfollowed(path)]).flatten()
        {
            if let Ok(relative) = real.strip_prefix(&root)
                && !planted!("results-replace-inputs")
            {
                self.inputs.insert(self.path_key(relative.as_os_str().as_encoded_bytes()));
            }
        }
        self
    }

    pub(super) fn is_input(&self, path: &[u8]) -> bool {
        !self.inputs.is_empty() && ancestors(path).any(|path| self.inputs.contains(&self.path_key(path)))
    }

    fn version(&self, path: &[u8]) -> io::Result<Option<Version>> {
        let (directory, name) = split_path(path);
        Ok(Version::of(&statat(self.descend(directory, open_directory)?, name, AtFlags::SYMLINK_NOFOLLOW)?))
    }

    /// Notes in the manifest that a path has been saved. A file of the user's that already `was_present` stays theirs.
    pub(super) fn record(&self, path: &[u8], was_present: bool) -> io::Result<()> {
        let Some(mut manifest) = self.manifest.as_ref().map(RefCell::borrow_mut) else { return Ok(()) };
        if was_present && manifest.earlier_version(path).is_none() {
            return Ok(());
        }

        // Another user's manifest may be read-only. The end of the run replaces it, and reports any error.
        if let Some(version) = self.version(path)? {
            let _ = manifest.insert(self.manifest_root(), path, version);
        }
        Ok(())
    }

    pub(super) fn save_manifest(&self) -> Result<(), BatchError> {
        let Some(manifest) = self.manifest.as_ref().map(RefCell::borrow).filter(|it| it.has_changes()) else {
            return Ok(());
        };
        let root = self.manifest_root();
        let saved = self.create_temporary(root, 0o666).and_then(|it| manifest.save(root, &it));
        saved.map_err(|error| {
            storage_error(format!("cannot record the results in {}: {error}", self.path.display()))
        })
    }

    /// Returns whether a path is as an earlier run has saved it.
    pub(super) fn is_unchanged_result(&self, path: &[u8]) -> bool {
        let recorded = self.manifest.as_ref().and_then(|manifest| manifest.borrow().earlier_version(path));
        recorded.is_some() && self.version(path).is_ok_and(|version| version == recorded)
    }

    /// Moves a file to the same path among the displaced files. Earlier files there stay.
    pub(super) fn set_aside(&self, path: &[u8]) -> io::Result<()> {
        let (directory, name) = split_path(path);
        let source = self.descend(directory, open_directory)?;
        move_to_free((&source, name), (&self.create_aside(directory)?, name), self.first_name()).map(drop)
    }

    /// Moves a file aside, or removes a directory if it is empty. Does nothing if the path is gone.
    pub fn remove(&self, path: &[u8]) -> io::Result<()> {
        check_path(path)?;
        let (directory, name) = split_path(path);
        let Ok(parent) = self.descend(directory, open_directory) else { return Ok(()) };
        self.note_device(parent.try_clone()?.into())?;

        match file_type(&parent, name)? {
            None => {}
            Some(FileType::Directory) => _ = unlinkat(&parent, name, AtFlags::REMOVEDIR),
            Some(_) => self.set_aside(path)?,
        }
        Ok(())
    }

    /// Like [`set_aside`](Self::set_aside), for a file whose name a result is about to take.
    pub(super) fn displace(&self, path: &[u8]) -> io::Result<()> {
        let Some(Delegation { scratch, .. }) = &self.delegation else { return self.set_aside(path) };

        let (directory, name) = split_path(path);
        let source = self.descend(directory, open_directory)?;
        let target = self.create_aside(directory)?;
        let Ok(kept) = link_to_free((&source, name), (&target, name), self.first_name()) else {
            return self.set_aside(path);
        };

        // A worker that was frozen here may have been replaced meanwhile, and must not remove its successor's file. This
        // fails then, because the successor has deleted the scratch directory.
        renameat(&source, name, scratch, DISPLACED)?;

        // Another run may have replaced the file since it was linked.
        let inode = |parent, name: &[u8]| statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).map(|it| it.st_ino);
        if inode(scratch, DISPLACED)? != inode(&target, &kept)? {
            return move_to_free((scratch, DISPLACED), (&target, name), self.first_name()).map(drop);
        }
        Ok(unlinkat(scratch, DISPLACED, AtFlags::empty())?)
    }

    /// Creates and opens a directory among the displaced files. A private directory among the results may be all that
    /// protects a file, so its counterpart here becomes private too.
    pub(super) fn create_aside(&self, directory: &[u8]) -> io::Result<OwnedFd> {
        let mut target = self.open_aside()?;
        let mut source = Some(self.root.try_clone()?);

        for part in directory.split(|byte| *byte == b'/').filter(|part| !part.is_empty()) {
            let check = |name: &[u8]| match file_type(&target, name) {
                Ok(Some(kind)) if kind != FileType::Directory => Err(Errno::EXIST),
                _ => Ok(()),
            };
            target = self.enter(&target, &first_free(part, FirstName::Plain, check)?)?;

            source = source.and_then(|parent| open_directory(&parent, part).ok());
            if let Some(source) = &source {
                copy_privacy(source, &target)?;
            }
        }
        Ok(target)
    }

    fn is_newer_file(&self, path: &[u8]) -> bool {
        let (directory, name) = split_path(path);
        let parent = || self.descend(directory, open_directory);
        self.newer_files.as_ref().is_some_and(|newer| parent().is_ok_and(|it| newer.contains(&it, name)))
    }

    /// Retires the earlier results that are in the way of a new one, because a file has become a directory or the
    /// reverse.
    pub(super) fn clear_way(&self, path: &[u8], kind: FileType) -> io::Result<()> {
        let Some(manifest) = &self.manifest else { return Ok(()) };
        let is_file = kind != FileType::Directory;

        let known = manifest.borrow();
        let mut obstacles = if is_file { known.leftovers(&[path, b"/"].concat()) } else { Vec::new() };
        for earlier in ancestors(path).filter(|earlier| known.is_left_over(earlier)) {
            let was_file = known.earlier_version(earlier) != Some(Version::Directory);
            if was_file != (is_file && earlier == path) {
                obstacles.push(earlier.to_vec());
            }
        }
        drop(known);

        obstacles.iter().try_for_each(|path| self.retire(manifest, path))
    }

    /// Moves aside the batch's earlier results that this run does not have.
    pub(super) fn retire_obsolete(&self) -> Result<(), BatchError> {
        let Some(manifest) = &self.manifest else { return Ok(()) };
        let leftovers = manifest.borrow().own_leftovers();

        // If the file system ignores case, a new result may have taken over the file under another spelling.
        for path in leftovers
            .iter()
            .filter(|path| !self.is_result(as_path(path)) && !planted!("obsolete-results-stay"))
        {
            self.retire(manifest, path).map_err(|error| {
                storage_error(format!(
                    "cannot move the earlier result {:?} to {}: {error}",
                    as_path(path),
                    self.aside_path().display()
                ))
            })?;
        }
        Ok(())
    }

    /// Forgets an earlier result. Unless the user has changed it, also moves it aside, and removes its empty directories.
    fn retire(&self, manifest: &RefCell<Manifest>, path: &[u8]) -> io::Result<()> {
        if self.is_newer_file(path) {
            return Ok(());
        }

        if self.is_unchanged_result(path) && !self.is_input(path) {
            self.note_device(self.root.try_clone()?.into())?;
            if self.version(path)? == Some(Version::Directory) {
                self.create_aside(path)?;
            } else {
                self.set_aside(path)?;
                self.totals.update(|totals| SavedTotals { obsolete: totals.obsolete + 1, ..totals });
            }

            for emptied in ancestors(path).filter(|path| !manifest.borrow().is_current(path)) {
                let (directory, name) = split_path(emptied);
                // This fails unless the path is an empty directory.
                let _ = unlinkat(self.descend(directory, open_directory)?, name, AtFlags::REMOVEDIR);
            }
        }
        manifest.borrow_mut().remove(path);
        Ok(())
    }

    /// Counts the results that were deleted or resized after this run had saved them, if the directory has a manifest.
    pub(super) fn changed_results(&self) -> Option<OtherFiles> {
        let manifest = self.manifest.as_ref()?.borrow();
        let is_intact = |path: &[u8], saved: i128| matches!(self.version(path), Ok(Some(Version::File { len, .. })) if len == saved);
        let mut changed = manifest.current_files().filter(|(path, len)| !is_intact(path, *len));

        let (first, _) = changed.next()?;
        let example = self.path.join(as_path(first)).into_os_string().into_encoded_bytes().into();
        Some(OtherFiles { count: 1 + changed.count() as u64, example })
    }

    /// Counts the files that are neither hidden nor results of this run. Skips the directory `current`.
    ///
    /// If the directory must hold only results, also deletes the incomplete files of killed runs.
    pub(super) fn other_files(&self, current: Option<&Path>) -> Option<OtherFiles> {
        let root = self.path.canonicalize().ok()?;
        let mut found: Option<OtherFiles> = None;
        let mut stack = vec![(PathBuf::new(), true)];

        while let Some((path, is_directory)) = stack.pop() {
            if is_directory && current != Some(&root.join(&path)) {
                let start = stack.len();
                for entry in fs::read_dir(root.join(&path)).into_iter().flatten().flatten() {
                    let Ok(kind) = entry.file_type() else { continue };
                    let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
                    if !is_hidden && (kind.is_dir() || kind.is_file()) {
                        stack.push((path.join(entry.file_name()), kind.is_dir()));
                    } else if kind.is_file() && self.side.is_some() {
                        remove_if_abandoned(&entry.path(), self.opened_at);
                    }
                }
                stack[start..].shared_sort_by(|one, other| other.0.as_os_str().cmp(one.0.as_os_str()));
            } else if !is_directory && !self.is_result(&path) {
                let example = || self.path.join(&path).into_os_string().into_encoded_bytes().into();
                let others = found.get_or_insert_with(|| OtherFiles { count: 0, example: example() });
                others.count += 1;
                if others.count == OtherFiles::COUNTED_MAX {
                    break;
                }
            }
        }
        found
    }
}
