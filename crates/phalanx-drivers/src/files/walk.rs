//! Walks a directory to build its manifest: files, directories, internal links and skipped entries.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use super::dir::{Dir, Found};
use super::error::{At, FilesError};
use super::manifest::{Entry, EntryKind, Unfit};
use super::path::{DEPTH_MAX, PARTIALS, shown, stays_inside};

/// A file's metadata when the manifest was built, used to detect changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

impl Mark {
    pub(super) fn of(file: &File, path: &str) -> Result<Self, FilesError> {
        let metadata = file.metadata().at(path)?;
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        Ok(Self { inode: metadata.ino(), bytes: metadata.len(), modified })
    }

    /// Returns whether the file appears only to have grown, as a log does.
    pub(super) fn has_grown_to(&self, now: &Self) -> bool {
        self.inode == now.inode && self.bytes < now.bytes
    }
}

/// The source of a manifest entry's content.
#[derive(Debug)]
pub(super) enum Origin {
    /// A file, with its metadata at the time of the walk.
    File(Mark),
    /// The target of a symbolic link.
    Link(String),
    /// An entry without content.
    Nothing,
}

/// The entries found by walking a directory.
pub(super) struct Walk {
    pub(super) entries: Vec<Entry>,
    pub(super) origins: Vec<Origin>,
    pub(super) left_out: Vec<Entry>,
    entries_max: usize,
}

impl Walk {
    pub(super) fn new(entries_max: usize) -> Self {
        Self { entries: Vec::new(), origins: Vec::new(), left_out: Vec::new(), entries_max }
    }

    fn add(&mut self, entry: Entry, origin: Origin) -> Result<(), FilesError> {
        if self.entries.len() + self.left_out.len() >= self.entries_max {
            return Err(FilesError::TooMany { entries_max: self.entries_max as u64 });
        }
        match entry.left_out() {
            Some(_) => self.left_out.push(entry),
            None => {
                self.entries.push(entry);
                self.origins.push(origin);
            }
        }
        Ok(())
    }

    fn leave_out(&mut self, path: &str, why: Unfit) -> Result<(), FilesError> {
        self.add(Entry::unfit(path, why), Origin::Nothing)
    }

    pub(super) fn add_file(&mut self, path: &str, file: &File) -> Result<(), FilesError> {
        let mark = Mark::of(file, path)?;
        let mode = file.metadata().at(path)?.mode() & 0o777;
        let kind = EntryKind::File { bytes: mark.bytes, blake3: None };
        self.add(Entry { path: path.to_owned(), mode, kind }, Origin::File(mark))
    }

    fn add_link(&mut self, path: &str, target: Option<String>, depth: usize) -> Result<(), FilesError> {
        match target.filter(|target| stays_inside(target, depth)) {
            Some(target) => self.add(Entry::link(path, &target), Origin::Link(target)),
            None => self.leave_out(path, Unfit::Link),
        }
    }

    pub(super) fn add_folder(&mut self, path: &str, folder: &Dir, depth: usize) -> Result<(), FilesError> {
        if depth > DEPTH_MAX {
            return Err(FilesError::Path { path: shown(path), why: "it is too deep".to_owned() });
        }
        let entry = Entry { path: path.to_owned(), mode: folder.mode()?, kind: EntryKind::Folder };
        self.add(entry, Origin::Nothing)?;
        for name in folder.names(self.entries_max)? {
            let below = if path.is_empty() { name.text.clone() } else { format!("{path}/{}", name.text) };
            if name.text == PARTIALS {
                continue;
            }
            if !name.is_plain {
                self.leave_out(&below, Unfit::Name)?;
                continue;
            }
            match folder.find(&name.text)? {
                Found::File => self.add_file(&below, &folder.file(&name.text)?)?,
                Found::Folder => self.add_folder(&below, &folder.folder(&name.text)?, depth + 1)?,
                Found::SymbolicLink => self.add_link(&below, folder.read_link(&name.text)?, depth)?,
                // The entry was removed after the listing, for example by log rotation.
                Found::Nothing => {}
                Found::Other => self.leave_out(&below, Unfit::Other)?,
            }
        }
        Ok(())
    }
}
