//! Walks a directory to build its manifest: files, directories, internal links and skipped entries.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use super::dir::{Dir, FileKind};
use super::error::{At, FilesError};
use super::manifest::{Entry, EntryKind, SkipReason};
use super::path::{DEPTH_MAX, PARTIALS, shown, stays_inside};

/// A file's metadata when the manifest was built, used to detect changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileSnapshot {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

impl FileSnapshot {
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
    /// A regular file, with its metadata from when the directory was scanned.
    File(FileSnapshot),
    /// The target of a symbolic link.
    Link(String),
    /// An entry without content.
    Empty,
}

/// The entries found by walking a directory.
pub(super) struct Walk {
    pub(super) entries: Vec<Entry>,
    pub(super) origins: Vec<Origin>,
    pub(super) skipped: Vec<Entry>,
    entries_max: usize,
}

impl Walk {
    pub(super) fn new(entries_max: usize) -> Self {
        Self { entries: Vec::new(), origins: Vec::new(), skipped: Vec::new(), entries_max }
    }

    fn add(&mut self, entry: Entry, origin: Origin) -> Result<(), FilesError> {
        if self.entries.len() + self.skipped.len() >= self.entries_max {
            return Err(FilesError::TooMany { entries_max: self.entries_max as u64 });
        }
        match entry.skip_error() {
            Some(_) => self.skipped.push(entry),
            None => {
                self.entries.push(entry);
                self.origins.push(origin);
            }
        }
        Ok(())
    }

    fn skip(&mut self, path: &str, why: SkipReason) -> Result<(), FilesError> {
        self.add(Entry::skipped(path, why), Origin::Empty)
    }

    pub(super) fn add_file(&mut self, path: &str, file: &File) -> Result<(), FilesError> {
        let snapshot = FileSnapshot::of(file, path)?;
        let mode = file.metadata().at(path)?.mode() & 0o777;
        let kind = EntryKind::File { bytes: snapshot.bytes, blake3: None };
        self.add(Entry { path: path.to_owned(), mode, kind }, Origin::File(snapshot))
    }

    fn add_link(&mut self, path: &str, target: Option<String>, depth: usize) -> Result<(), FilesError> {
        match target.filter(|target| stays_inside(target, depth)) {
            Some(target) => self.add(Entry::link(path, &target), Origin::Link(target)),
            None => self.skip(path, SkipReason::Link),
        }
    }

    pub(super) fn add_directory(
        &mut self,
        path: &str,
        directory: &Dir,
        depth: usize,
    ) -> Result<(), FilesError> {
        if depth > DEPTH_MAX {
            return Err(FilesError::Path { path: shown(path), why: "it is too deep".to_owned() });
        }
        let entry = Entry { path: path.to_owned(), mode: directory.mode()?, kind: EntryKind::Folder };
        self.add(entry, Origin::Empty)?;
        for name in directory.names(self.entries_max)? {
            let below = if path.is_empty() { name.text.clone() } else { format!("{path}/{}", name.text) };
            if name.text == PARTIALS {
                continue;
            }
            if !name.is_plain {
                self.skip(&below, SkipReason::Name)?;
                continue;
            }
            match directory.find(&name.text)? {
                FileKind::File => self.add_file(&below, &directory.file(&name.text)?)?,
                FileKind::Directory => {
                    self.add_directory(&below, &directory.open_dir(&name.text)?, depth + 1)?
                }
                FileKind::SymbolicLink => self.add_link(&below, directory.read_link(&name.text)?, depth)?,
                // The entry was removed after the listing, for example by log rotation.
                FileKind::Missing => {}
                FileKind::Other => self.skip(&below, SkipReason::Other)?,
            }
        }
        Ok(())
    }
}
