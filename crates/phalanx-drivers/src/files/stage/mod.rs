//! The staging area for incoming copies.
//!
//! Files are written to a staging directory near their destination, named by entry index. They are hashed as
//! they arrive and synced. The destination is not touched until all files are complete, and then each one is
//! renamed into place. An interrupted copy is found by a name derived from its manifest, hashed again,
//! compared with the source, and resumed.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::PermissionsExt;

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_jobs::items::file_name_key;

use super::dir::{Dir, FileKind, mode_of};
use super::error::{At, FilesError};
use super::manifest::{Cursor, Entry, EntryKind, Manifest};
use super::path::{PARTIALS, RelativePath, shown, stays_inside};
use crate::file_lock::FileLock;

/// The number of interrupted copies that a root keeps before the oldest are deleted. A few are enough,
/// because callers that resume do so within minutes.
const PARTIALS_MAX: usize = 64;

/// The maximum number of entries listed in the directory of partial copies.
const PARTIALS_SEEN_MAX: usize = 4_096;

/// The read size for hashing staged files.
const HASH_BYTES: usize = 1 << 20;

/// The typical file system block size, which is the granularity of holes.
const BLOCK_BYTES: usize = 4 << 10;
/// A block of zeros.
const HOLE: &[u8] = &[0; BLOCK_BYTES];

/// How many times to retry creating a staging directory whose parent another call has just removed.
const OPEN_RETRIES: usize = 3;

/// The subdirectory of the staging directory in which a new destination directory is assembled.
const TREE: &str = "tree";

/// The lock file in a staging directory. The directory itself is locked too, because 0.1.13 tests only that.
const LOCK: &str = "lock";

/// The staging directory of one incoming copy. It holds the content received so far for the files in the
/// copy's manifest.
#[derive(Debug)]
pub(super) struct Stage {
    root: Dir,
    name: String,
    dir: Dir,
    _directory_lock: FileLock,
    lock: FileLock,
    manifest: Manifest,
    cursor: Cursor,
    /// The staged file of the current entry, once it is open.
    file: Option<File>,
    is_scanned: bool,
    resumed_bytes: u64,
}

impl Stage {
    /// Opens or creates the staging directory `name` for an incoming copy, and locks it until the returned
    /// value is dropped.
    ///
    /// # Errors
    ///
    /// [`FilesError::InUse`] if another transfer holds the lock.
    pub(super) fn open(root: &Dir, name: &str, manifest: Manifest) -> Result<Self, FilesError> {
        let mut tries = OPEN_RETRIES;
        let (dir, directory_lock, lock) = loop {
            match Self::open_directory(root, name) {
                Err(FilesError::NotFound { .. }) if tries > 0 => tries -= 1,
                opened => break opened?,
            }
        };
        dir.remove_all(TREE)?;
        Ok(Self {
            root: root.try_clone()?,
            name: name.to_owned(),
            dir,
            _directory_lock: directory_lock,
            lock,
            manifest,
            cursor: Cursor::default(),
            file: None,
            is_scanned: false,
            resumed_bytes: 0,
        })
    }

    fn open_directory(root: &Dir, name: &str) -> Result<(Dir, FileLock, FileLock), FilesError> {
        let partials = root.create_dir(PARTIALS, 0o700)?;
        evict(&partials, name)?;
        let dir = partials.create_dir(name, 0o700)?;
        let directory_lock = dir.lock()?;
        let lock = dir.lock_file(LOCK)?;
        Ok((dir, directory_lock, lock))
    }

    pub(super) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Returns the number of content bytes staged.
    pub(super) fn offset(&self) -> u64 {
        self.cursor.offset(&self.manifest)
    }

    /// Returns the number of bytes that were already staged when this call started.
    pub(super) fn resumed_bytes(&self) -> u64 {
        self.resumed_bytes
    }

    /// Hashes previously staged content, reading at most `budget` bytes. Returns whether the scan is
    /// complete.
    pub(super) fn scan(&mut self, budget: u64) -> Result<bool, FilesError> {
        let mut left = budget;
        while !self.is_scanned {
            let Some(entry) = self.cursor.current(&self.manifest) else {
                self.is_scanned = true;
                break;
            };
            if entry.kind == EntryKind::Folder {
                self.cursor.next(true);
                continue;
            }
            let entry = entry.clone();
            if !self.scan_file(&entry, &mut left)? {
                return Ok(false);
            }
        }
        self.resumed_bytes = self.offset();
        Ok(true)
    }

    /// Continues hashing the current staged file, and subtracts the bytes read from the budget `left`.
    /// Returns `false` if the budget runs out before the end of the file.
    fn scan_file(&mut self, entry: &Entry, left: &mut u64) -> Result<bool, FilesError> {
        let number = self.cursor.index().to_string();
        if self.file.is_none() {
            match self.reopen(&number) {
                Ok(file) => self.file = Some(file),
                Err(FilesError::NotFound { .. }) => {
                    self.is_scanned = true;
                    return Ok(true);
                }
                Err(error) => return Err(error),
            }
        }
        let Some(file) = &mut self.file else { return Err(FilesError::OutOfTurn) };
        let staged_bytes = file.metadata().at(&number)?.len();
        let mut buffer = vec![0; HASH_BYTES.min(usize::try_from(staged_bytes).unwrap_or(usize::MAX)).max(1)];
        while staged_bytes <= entry.bytes() && self.cursor.within() < staged_bytes {
            if *left == 0 {
                return Ok(false);
            }
            let read = file.read(&mut buffer).at(&number)?;
            if read == 0 {
                break;
            }
            self.cursor.feed(&buffer[..read]);
            *left = left.saturating_sub(read as u64);
        }
        let is_complete = self.cursor.within() == entry.bytes() && staged_bytes == entry.bytes();
        if is_complete && hash_matches(&self.cursor, entry) {
            self.finish_file(entry)?;
            return Ok(true);
        }
        self.is_scanned = true;
        if is_complete || self.cursor.within() != staged_bytes {
            self.restart_file()?;
        }
        Ok(true)
    }

    /// Opens a staged file for resuming. A completed file already has its final mode, which may be read-only.
    fn reopen(&self, number: &str) -> Result<File, FilesError> {
        match self.dir.file_to_write(number) {
            Err(FilesError::Denied { .. }) => {
                self.dir.make_writable(number)?;
                self.dir.file_to_write(number)
            }
            opened => opened,
        }
    }

    fn restart_file(&mut self) -> Result<(), FilesError> {
        self.cursor.restart_entry();
        self.file = None;
        self.dir.remove_file(&self.cursor.index().to_string())
    }

    /// Discards the staged content and starts again from offset 0.
    pub(super) fn restart(&mut self) -> Result<(), FilesError> {
        empty(&self.dir)?;
        (self.cursor, self.file, self.is_scanned, self.resumed_bytes) = (Cursor::default(), None, true, 0);
        Ok(())
    }

    /// Appends the next bytes of the content stream.
    ///
    /// # Errors
    ///
    /// [`FilesError::Corrupt`] if a file's hash differs from the manifest, [`FilesError::DiskFull`], and
    /// other I/O errors. The position is then the same as before that file. Staged content is kept until it
    /// is discarded.
    pub(super) fn write(&mut self, mut bytes: &[u8]) -> Result<(), FilesError> {
        loop {
            let Some(entry) = self.cursor.current(&self.manifest).cloned() else {
                let why = "more bytes arrived than it declares".to_owned();
                return if bytes.is_empty() { Ok(()) } else { Err(FilesError::List { why }) };
            };
            if entry.kind == EntryKind::Folder {
                self.cursor.next(true);
                continue;
            }
            let remaining = usize::try_from(entry.bytes() - self.cursor.within()).unwrap_or(usize::MAX);
            if bytes.is_empty() && remaining > 0 {
                return Ok(());
            }
            let (now, later) = bytes.split_at(remaining.min(bytes.len()));
            self.write_file(&entry, now)?;
            bytes = later;
        }
    }

    fn write_file(&mut self, entry: &Entry, bytes: &[u8]) -> Result<(), FilesError> {
        if self.file.is_none() {
            let made = self.dir.create_file(&self.cursor.index().to_string());
            let file = made.map_err(|error| error.with_path(&entry.path))?;
            file.set_len(0).at(&entry.path)?;
            self.file = Some(file);
        }
        let Some(file) = &mut self.file else { return Err(FilesError::OutOfTurn) };
        write_sparse(file, self.cursor.within(), bytes).at(&entry.path)?;
        self.cursor.feed(bytes);
        if self.cursor.within() == entry.bytes() {
            if !hash_matches(&self.cursor, entry) {
                return Err(FilesError::Corrupt { path: shown(&entry.path) });
            }
            self.finish_file(entry)?;
        }
        Ok(())
    }

    /// Sets the mode of the completed current file, syncs it, and moves to the next entry.
    fn finish_file(&mut self, entry: &Entry) -> Result<(), FilesError> {
        if let Some(file) = self.file.take() {
            let mode = mode_of(entry.mode).as_raw_mode();
            #[allow(clippy::useless_conversion, reason = "modes have 16 bits on some systems")]
            file.set_permissions(std::fs::Permissions::from_mode(mode.into())).at(&entry.path)?;
            file.sync_all().at(&entry.path)?;
        }
        self.cursor.next(false);
        Ok(())
    }

    /// Returns whether all content has been staged.
    pub(super) fn is_complete(&mut self) -> Result<bool, FilesError> {
        // An empty write creates any remaining empty files.
        self.write(&[])?;
        Ok(self.cursor.current(&self.manifest).is_none())
    }

    /// Moves the staged content to `path`, creating missing parent directories.
    ///
    /// # Errors
    ///
    /// [`FilesError::Interrupted`] if the content is incomplete. After any other error the staged content is
    /// deleted, and an existing destination directory may contain some of the files, each of them complete.
    pub(super) fn commit(mut self, path: &RelativePath) -> Result<(), FilesError> {
        if !self.is_complete()? {
            return Err(FilesError::Interrupted);
        }
        let placed = self.install(path);
        let discarded = self.discard();
        placed.and(discarded)
    }

    /// Deletes the staged content.
    pub(super) fn discard(self) -> Result<(), FilesError> {
        remove(&self.root.open_dir(PARTIALS)?, &self.name, &self.dir, self.lock)?;
        // This fails if another copy still has a stage there.
        let _ = self.root.remove_dir(PARTIALS);
        Ok(())
    }
}

/// Deletes everything in a staging directory except its lock file.
fn empty(stage: &Dir) -> Result<(), FilesError> {
    let names = stage.names(usize::MAX)?;
    names.iter().filter(|name| name.text != LOCK).try_for_each(|name| stage.remove_all(&name.text))
}

/// Deletes the staging directory `stage`, which is `name` in `partials`.
fn remove(partials: &Dir, name: &str, stage: &Dir, lock: FileLock) -> Result<(), FilesError> {
    empty(stage)?;
    stage.remove_file(LOCK)?;
    // NFS cannot remove a directory that contains an open file.
    drop(lock);
    partials.remove_dir(name)
}

/// Appends bytes to a file positioned at `within`. Full blocks of zeros become holes, so that sparse files
/// stay sparse.
fn write_sparse(file: &mut File, within: u64, bytes: &[u8]) -> io::Result<()> {
    let (mut left, mut at) = (bytes, within);
    while !left.is_empty() {
        let is_hole = |bytes: &[u8]| bytes == HOLE;
        // The write may start in the middle of a block.
        let first = (BLOCK_BYTES - (at % BLOCK_BYTES as u64) as usize).min(left.len());
        let mut end = first;
        let makes_hole = is_hole(&left[..first]);
        while end < left.len() && is_hole(&left[end..(end + BLOCK_BYTES).min(left.len())]) == makes_hole {
            end = (end + BLOCK_BYTES).min(left.len());
        }
        let (now, later) = left.split_at(end);
        at += now.len() as u64;
        if makes_hole {
            file.set_len(at)?;
            file.seek(SeekFrom::Start(at))?;
        } else {
            file.write_all(now)?;
        }
        left = later;
    }
    Ok(())
}

/// Returns whether the current file matches its hash in the manifest, if the manifest has one.
fn hash_matches(cursor: &Cursor, entry: &Entry) -> bool {
    match entry.kind {
        EntryKind::File { blake3: Some(expected), .. } => cursor.prefix() == expected,
        EntryKind::File { blake3: None, .. } | EntryKind::Folder => true,
    }
}

/// Deletes the staging directories of the oldest interrupted copies when there are too many. A directory that
/// a running transfer has locked is kept.
fn evict(partials: &Dir, wanted: &str) -> Result<(), FilesError> {
    let names = partials.names(PARTIALS_SEEN_MAX)?;
    if names.len() < PARTIALS_MAX || names.iter().any(|name| name.text == wanted) {
        return Ok(());
    }
    let mut directories = Vec::new();
    for name in names {
        if let Ok(directory) = partials.open_dir(&name.text)
            && let Ok(directory_lock) = directory.lock()
        {
            directories.push((directory.changed_at()?, name.text, directory, directory_lock));
        }
    }
    directories.shared_sort_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    let surplus = (directories.len() + 1).saturating_sub(PARTIALS_MAX);
    for (_, name, directory, _directory_lock) in directories.into_iter().take(surplus) {
        let Ok(lock) = directory.lock_file(LOCK) else { continue };
        tracing::info!(name, "deleting the oldest interrupted transfer to make space for newer ones");
        remove(partials, &name, &directory, lock)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;

// Moves staged content to its destination. Each file is renamed into place, and directory modes are set
// last.
impl Stage {
    /// Checks in advance, as far as possible, that the copy can be moved to `path`.
    pub(in crate::files) fn check_destination(&self, path: &RelativePath) -> Result<(), FilesError> {
        self.check_names()?;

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

    /// Refuses two entries whose names collide on the destination's file system.
    fn check_names(&self) -> Result<(), FilesError> {
        let ignores_case = self.dir.find(&LOCK.to_uppercase())? != FileKind::Missing;

        let mut paths = SortedMap::new();
        for entry in self.manifest.entries().iter().filter(|entry| entry.skip_error().is_none()) {
            let path = entry.plain_path();
            let first = *paths.entry(file_name_key(path.as_bytes(), ignores_case)).or_insert(path);
            if first != path {
                let why = format!(
                    "it collides with {:?} on the destination's file system; rename one of them, or use a \
                     case-sensitive file system",
                    shown(first)
                );
                return Err(FilesError::Path { path: shown(path), why });
            }
        }
        Ok(())
    }

    /// Moves the completed content to `path`.
    fn install(&self, path: &RelativePath) -> Result<(), FilesError> {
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

    /// Moves a staged directory to its destination. If the destination does not exist, the directory appears
    /// atomically. Otherwise, the files are added to the existing directory one by one.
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

    /// Sets the permission bits of the copy's top-level directory, as given in the manifest.
    fn finish_directory(&self, top: &Dir) -> Result<(), FilesError> {
        let entries = self.manifest.entries().iter();
        for entry in entries.filter(|entry| entry.kind == EntryKind::Folder && entry.path.is_empty()) {
            top.set_mode(entry.mode)?;
            top.sync("")?;
        }
        Ok(())
    }

    /// Moves all staged entries into the directory `top`. The permissions of `top` itself are set later, by
    /// [`finish_directory`](Self::finish_directory). Existing read-only directories are made writable until
    /// they are filled.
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
