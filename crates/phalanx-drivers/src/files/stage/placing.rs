//! Moves staged content to its destination. Each file is renamed into place, and directory modes are set
//! last.

use std::io::Read;

use super::{Stage, TREE};
use crate::files::dir::{Dir, Found};
use crate::files::error::{At, FilesError};
use crate::files::manifest::EntryKind;
use crate::files::path::{RelativePath, shown, stays_inside};

impl Stage {
    /// Checks in advance, as far as possible, that the copy can be moved to `path`.
    pub(in crate::files) fn check_place(&self, path: &RelativePath) -> Result<(), FilesError> {
        let Some((folders, name)) = path.split() else {
            let is_folder = self.manifest.is_folder();
            return if is_folder { Ok(()) } else { Err(FilesError::IsAFolder { path: String::new() }) };
        };
        let mut parent = self.root.again()?;
        for folder in folders {
            match parent.folder(folder) {
                Ok(next) => parent = next,
                Err(FilesError::NotFound { .. }) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        let path = shown(name);
        match (parent.find(name)?, self.manifest.is_folder()) {
            (Found::Folder, false) => Err(FilesError::IsAFolder { path }),
            (Found::File | Found::Other, true) => Err(FilesError::NotAFolder { path }),
            (Found::SymbolicLink, true) => Err(FilesError::SymbolicLink { path }),
            _ => Ok(()),
        }
    }

    /// Moves the completed content to `path`.
    pub(super) fn place(&self, path: &RelativePath) -> Result<(), FilesError> {
        let Some((folders, name)) = path.split() else {
            self.fill(&self.root.again()?)?;
            return self.finish_folder(&self.root);
        };
        let parent = self.root.make_way(folders)?;
        if self.manifest.is_folder() {
            self.place_folder(&parent, name)?;
        } else {
            self.dir.rename("0", &parent, name)?;
        }
        parent.sync(name)
    }

    /// Installs a directory. A new directory appears atomically, and an existing one is filled file by file.
    fn place_folder(&self, parent: &Dir, name: &str) -> Result<(), FilesError> {
        match parent.find(name)? {
            Found::Nothing => {
                let tree = self.dir.make_folder(TREE, 0o700)?;
                self.fill(&tree)?;
                self.dir.rename(TREE, parent, name)?;
                // Set the mode last, because a read-only directory cannot be moved.
                self.finish_folder(&tree)
            }
            Found::Folder => {
                let top = parent.folder(name)?;
                self.fill(&top)?;
                self.finish_folder(&top)
            }
            Found::SymbolicLink => Err(FilesError::SymbolicLink { path: name.to_owned() }),
            Found::File | Found::Other => Err(FilesError::NotAFolder { path: name.to_owned() }),
        }
    }

    /// Creates a symbolic link, `depth` directories below the top, whose target was staged as file `number`.
    /// The sender is not trusted, so the target must stay inside the copy.
    fn place_link(&self, number: usize, depth: usize, parent: &Dir, name: &str) -> Result<(), FilesError> {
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
    fn finish_folder(&self, top: &Dir) -> Result<(), FilesError> {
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
        if self.manifest.is_folder() {
            top.let_owner_write()?;
        }
        for (number, entry) in self.manifest.entries().iter().enumerate() {
            let path = RelativePath::parse(entry.place())?;
            let Some((folders, name)) = path.split() else { continue };
            if entry.left_out().is_some() {
                continue;
            }
            let parent = top.walk(folders)?;
            match entry.kind {
                EntryKind::Folder => parent.make_folder(name, 0o700)?.let_owner_write()?,
                EntryKind::File { .. } if entry.is_link() => {
                    self.place_link(number, folders.len(), &parent, name)?;
                }
                EntryKind::File { .. } => self.dir.rename(&number.to_string(), &parent, name)?,
            }
        }
        // Set modes from the inside out, so that each directory is complete before it becomes read-only.
        for entry in self.manifest.entries().iter().rev() {
            if entry.kind == EntryKind::Folder && !entry.path.is_empty() {
                let folder = top.walk(RelativePath::parse(&entry.path)?.names())?;
                folder.set_mode(entry.mode)?;
                folder.sync(&entry.path)?;
            }
        }
        Ok(())
    }
}
