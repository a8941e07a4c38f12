//! Moves staged content to its destination. Each file is renamed into place, and directory modes are set
//! last.

use std::io::Read;

use super::{Stage, TREE};
use crate::files::dir::{Dir, FileKind};
use crate::files::error::{At, FilesError};
use crate::files::manifest::EntryKind;
use crate::files::path::{RelativePath, shown, stays_inside};

impl Stage {
    /// Checks in advance, as far as possible, that the copy can be moved to `path`.
    pub(in crate::files) fn check_destination(&self, path: &RelativePath) -> Result<(), FilesError> {
        let Some((parents, name)) = path.split() else {
            let is_directory = self.manifest.is_directory();
            return if is_directory { Ok(()) } else { Err(FilesError::IsAFolder { path: String::new() }) };
        };
        let mut parent = self.root.try_clone()?;
        for directory in parents {
            match parent.open_dir(directory) {
                Ok(next) => parent = next,
                Err(FilesError::NotFound { .. }) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        let path = shown(name);
        match (parent.find(name)?, self.manifest.is_directory()) {
            (FileKind::Directory, false) => Err(FilesError::IsAFolder { path }),
            (FileKind::File | FileKind::Other, true) => Err(FilesError::NotAFolder { path }),
            (FileKind::SymbolicLink, true) => Err(FilesError::SymbolicLink { path }),
            _ => Ok(()),
        }
    }

    /// Moves the completed content to `path`.
    pub(super) fn install(&self, path: &RelativePath) -> Result<(), FilesError> {
        let Some((parents, name)) = path.split() else {
            self.fill(&self.root.try_clone()?)?;
            return self.finish_directory(&self.root);
        };
        let parent = self.root.create_dir_all(parents)?;
        if self.manifest.is_directory() {
            self.install_directory(&parent, name)?;
        } else {
            self.dir.rename("0", &parent, name)?;
        }
        parent.sync(name)
    }

    /// Installs a directory. A new directory appears atomically, and an existing one is filled file by file.
    fn install_directory(&self, parent: &Dir, name: &str) -> Result<(), FilesError> {
        match parent.find(name)? {
            FileKind::Missing => {
                let tree = self.dir.create_dir(TREE, 0o700)?;
                self.fill(&tree)?;
                self.dir.rename(TREE, parent, name)?;
                // Set the mode last, because a read-only directory cannot be moved.
                self.finish_directory(&tree)
            }
            FileKind::Directory => {
                let top = parent.open_dir(name)?;
                self.fill(&top)?;
                self.finish_directory(&top)
            }
            FileKind::SymbolicLink => Err(FilesError::SymbolicLink { path: name.to_owned() }),
            FileKind::File | FileKind::Other => Err(FilesError::NotAFolder { path: name.to_owned() }),
        }
    }

    /// Creates a symbolic link, `depth` directories below the top, whose target was staged as file `number`.
    /// The sender is not trusted, so the target must stay inside the copy.
    fn install_link(&self, number: usize, depth: usize, parent: &Dir, name: &str) -> Result<(), FilesError> {
        let number = number.to_string();
        let mut target = String::new();
        self.dir.file(&number)?.read_to_string(&mut target).at(name)?;
        if !stays_inside(&target, depth) {
            return Err(FilesError::SymbolicLink { path: shown(name) });
        }
        self.dir.remove_file(&number)?;
        self.dir.make_link(&number, &target)?;
        self.dir.rename(&number, parent, name)
    }

    /// Sets the mode of the top directory.
    fn finish_directory(&self, top: &Dir) -> Result<(), FilesError> {
        let entries = self.manifest.entries().iter();
        for entry in entries.filter(|entry| entry.kind == EntryKind::Folder && entry.path.is_empty()) {
            top.set_mode(entry.mode)?;
            top.sync("")?;
        }
        Ok(())
    }

    /// Moves all entries into `top`, leaving its own mode to [`finish_directory`](Self::finish_directory).
    /// Existing read-only directories are made writable until they are filled.
    fn fill(&self, top: &Dir) -> Result<(), FilesError> {
        if self.manifest.is_directory() {
            top.let_owner_write()?;
        }
        for (number, entry) in self.manifest.entries().iter().enumerate() {
            let path = RelativePath::parse(entry.plain_path())?;
            let Some((parents, name)) = path.split() else { continue };
            if entry.skip_error().is_some() {
                continue;
            }
            let parent = top.walk(parents)?;
            match entry.kind {
                EntryKind::Folder => parent.create_dir(name, 0o700)?.let_owner_write()?,
                EntryKind::File { .. } if entry.is_link() => {
                    self.install_link(number, parents.len(), &parent, name)?;
                }
                EntryKind::File { .. } => self.dir.rename(&number.to_string(), &parent, name)?,
            }
        }
        // Set modes from the inside out, so that each directory is complete before it becomes read-only.
        for entry in self.manifest.entries().iter().rev() {
            if entry.kind == EntryKind::Folder && !entry.path.is_empty() {
                let directory = top.walk(RelativePath::parse(&entry.path)?.names())?;
                directory.set_mode(entry.mode)?;
                directory.sync(&entry.path)?;
            }
        }
        Ok(())
    }
}
