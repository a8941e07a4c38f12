//! The source of a copy: a file or directory, its manifest, and random access to its content stream.

use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::{Bytes, BytesMut};

use super::dir::{Dir, FileKind};
use super::error::{At, FilesError};
use super::manifest::{Cursor, Digest, Entry, EntryKind, Limits, Manifest, prefix_digest};
use super::path::{RelativePath, shown};
use super::walk::{FileSnapshot, Origin, Walk};

/// The read size used when content is only hashed.
const HASH_BYTES: u64 = 1 << 20;

/// The top-level file or directory of a source.
#[derive(Debug)]
enum Top {
    /// A file, given by its parent directory and its name.
    File(Dir, String),
    Directory(Dir),
}

/// A file or directory that is being read for a copy. Files may grow during the copy and are read up to their
/// initial size. Any other change is detected.
#[derive(Debug)]
pub(super) struct Source {
    top: Top,
    manifest: Manifest,
    origins: Vec<Origin>,
    /// The entries that are skipped because they cannot be copied or point outside the source.
    skipped: Vec<Entry>,
    /// The path by which the source was requested.
    name: String,
    /// The most recently read file and its entry index.
    open: Option<(usize, File)>,
    /// The position up to which the content stream has been hashed.
    cursor: Cursor,
    bytes_read: u64,
    /// The indexes of files that have grown and must be hashed again. They are taken from the end of the
    /// list, and `rehash` holds the progress on the current file.
    grown: Vec<usize>,
    rehash: Box<Prefix>,
}

/// The hash of the first bytes of one file. It is computed separately from the hashing at the source's
/// current read position.
#[derive(Debug, Default)]
pub(super) struct Prefix {
    hasher: blake3::Hasher,
    bytes: u64,
}

/// The result of one step of hashing.
pub(super) enum HashStep {
    Done(Digest),
    /// More steps are needed, continuing from this state.
    Partial(Box<Prefix>),
}

impl Source {
    /// Opens the file or directory at `path` and builds its manifest.
    pub(super) fn open(root: &Dir, path: &RelativePath, limits: Limits) -> Result<Self, FilesError> {
        let mut walk = Walk::new(limits.entries_max);
        let top = match path.split() {
            None => Top::Directory(root.try_clone()?),
            Some((parents, name)) => {
                let parent = root.walk(parents)?;
                match parent.find(name)? {
                    FileKind::Directory => Top::Directory(parent.open_dir(name)?),
                    _ => Top::File(parent, name.to_owned()),
                }
            }
        };
        match &top {
            Top::File(parent, name) => walk.add_file("", &parent.file(name)?)?,
            Top::Directory(directory) => walk.add_directory("", directory, 0)?,
        }
        let manifest = Manifest::new(walk.entries, limits)?;
        Ok(Self {
            top,
            manifest,
            origins: walk.origins,
            skipped: walk.skipped,
            name: path.to_string(),
            open: None,
            cursor: Cursor::default(),
            bytes_read: 0,
            grown: Vec::new(),
            rehash: Box::default(),
        })
    }

    /// Returns an error for each directory entry that the copy skips.
    pub(super) fn skipped(&self) -> impl Iterator<Item = FilesError> + '_ {
        self.skipped.iter().filter_map(Entry::skip_error)
    }

    /// Adds the skipped entries to the manifest, so that the downloading side can report them.
    pub(super) fn with_skipped(mut self) -> Result<Self, FilesError> {
        if !self.skipped.is_empty() {
            self.origins.extend(self.skipped.iter().map(|_| Origin::Empty));
            let entries = self.manifest.entries().iter().chain(&self.skipped).cloned().collect();
            self.manifest = Manifest::new(entries, Limits::NONE)?;
        }
        Ok(self)
    }

    pub(super) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the number of bytes read from files, including reads for hashing.
    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Returns the position up to which the content stream has been hashed.
    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Reads `bytes_max` bytes of the content stream from `offset`, or fewer if the stream ends first. If the
    /// bytes directly follow the part that is already hashed, they are also added to the running hash.
    pub(super) fn read(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, FilesError> {
        let left = self.manifest.bytes().saturating_sub(offset);
        let wanted = bytes_max.min(usize::try_from(left).unwrap_or(usize::MAX));
        let mut read = BytesMut::zeroed(wanted);
        let mut done = 0;
        while done < wanted {
            let at = offset + done as u64;
            let Some((index, within)) = self.manifest.locate(at) else { break };
            let remaining = self.manifest.entries()[index].bytes() - within;
            let take = (wanted - done).min(usize::try_from(remaining).unwrap_or(usize::MAX));
            let piece = &mut read[done..done + take];
            self.read_file(index, within, piece)?;
            self.skip_completed();
            // The read may start before the cursor, because a restarted worker can resume at any offset.
            let hashed = self.cursor.within();
            if self.cursor.index() == index && (within..within + take as u64).contains(&hashed) {
                self.cursor.feed(&piece[(hashed - within) as usize..]);
                self.skip_completed();
            }
            done += take;
        }
        Ok(read.freeze())
    }

    /// Hashes the content stream up to offset `through`, reading at most `budget` bytes.
    pub(super) fn hash_through(&mut self, through: u64, budget: u64) -> Result<(), FilesError> {
        self.skip_completed();
        let from = self.cursor.offset(&self.manifest);
        let through = through.min(self.manifest.bytes()).min(from.saturating_add(budget));
        loop {
            let at = self.cursor.offset(&self.manifest);
            if at >= through {
                return Ok(());
            }
            self.read(at, usize::try_from((through - at).min(HASH_BYTES)).unwrap_or(usize::MAX))?;
        }
    }

    /// Returns up to `bytes_max` bytes to send, starting at offset `at`. The data to send consists of the
    /// content stream followed by the hashes of all entries. Returns an empty chunk at the end. Everything
    /// before `at` must already have been hashed.
    pub(super) fn piece(&mut self, at: u64, bytes_max: usize) -> Result<Bytes, FilesError> {
        let bytes = self.manifest.bytes();
        if at < bytes {
            return self.read(at, bytes_max);
        }
        self.skip_completed();
        let hashes = self.cursor.digests().as_flattened();
        let from = usize::try_from(at - bytes).unwrap_or(usize::MAX).min(hashes.len());
        Ok(Bytes::copy_from_slice(&hashes[from..hashes.len().min(from.saturating_add(bytes_max))]))
    }

    /// Like [`piece`](Self::piece), but first verifies any files that have grown, before it returns the
    /// hashes that follow the content. Each call reads at most `budget` bytes for this, and returns `None` if
    /// the verification is not finished yet.
    pub(super) fn verified_piece(
        &mut self,
        at: u64,
        bytes_max: usize,
        budget: u64,
    ) -> Result<Option<Bytes>, FilesError> {
        let is_verified = at < self.manifest.bytes() || self.confirm(budget)?;
        is_verified.then(|| self.piece(at, bytes_max)).transpose()
    }

    /// Returns the combined hash of the content before `offset`.
    #[cfg(test)]
    pub(super) fn prefix_digest(&mut self, offset: u64) -> Result<Digest, FilesError> {
        let mut prefix = Box::<Prefix>::default();
        loop {
            match self.prefix_digest_step(offset, prefix, HASH_BYTES)? {
                HashStep::Done(digest) => return Ok(digest),
                HashStep::Partial(next) => prefix = next,
            }
        }
    }

    /// Continues to compute the hash of all content before `offset`. Each call reads at most `budget` bytes,
    /// so the hash may take several calls.
    pub(super) fn prefix_digest_step(
        &mut self,
        offset: u64,
        mut prefix: Box<Prefix>,
        budget: u64,
    ) -> Result<HashStep, FilesError> {
        self.hash_through(offset, budget)?;
        let hashed = self.cursor.offset(&self.manifest);
        if hashed == offset {
            return Ok(HashStep::Done(self.cursor.prefix_digest(&self.manifest)));
        }
        if hashed < offset.min(self.manifest.bytes()) {
            return Ok(HashStep::Partial(prefix));
        }
        let Some((index, within)) = self.manifest.locate(offset) else { return Err(FilesError::OutOfTurn) };
        self.hash_file(index, within.min(prefix.bytes.saturating_add(budget)), &mut prefix)?;
        if prefix.bytes < within {
            return Ok(HashStep::Partial(prefix));
        }
        let prefix = (within > 0).then(|| *prefix.hasher.finalize().as_bytes());
        Ok(HashStep::Done(prefix_digest(&self.manifest, &self.cursor.digests()[..index], prefix)))
    }

    /// Extends `prefix` by hashing the file at `index` up to offset `through`.
    fn hash_file(&mut self, index: usize, through: u64, prefix: &mut Prefix) -> Result<(), FilesError> {
        let mut buffer = vec![0; HASH_BYTES as usize];
        while prefix.bytes < through {
            let take = usize::try_from((through - prefix.bytes).min(HASH_BYTES)).unwrap_or(usize::MAX);
            self.read_file(index, prefix.bytes, &mut buffer[..take])?;
            prefix.hasher.update(&buffer[..take]);
            prefix.bytes += take as u64;
        }
        Ok(())
    }

    /// Rehashes the source files that have grown during the copy, to verify that the bytes already read from
    /// them are unchanged. Reads at most `budget` bytes per call. Returns whether the verification is
    /// complete.
    pub(super) fn confirm(&mut self, budget: u64) -> Result<bool, FilesError> {
        let mut left = budget;
        self.skip_completed();
        while let Some(index) = self.grown.last().copied() {
            let bytes = self.manifest.entries()[index].bytes();
            let mut rehash = std::mem::take(&mut self.rehash);
            let through = bytes.min(rehash.bytes.saturating_add(left));
            left -= through - rehash.bytes;
            self.hash_file(index, through, &mut rehash)?;
            if rehash.bytes < bytes {
                self.rehash = rehash;
                return Ok(false);
            }
            if self.cursor.digests().get(index) != Some(rehash.hasher.finalize().as_bytes()) {
                let path = shown(&self.manifest.entries()[index].path);
                return Err(FilesError::Changed { path }.with_default_path(&self.name));
            }
            self.grown.retain(|grown| *grown != index);
        }
        Ok(true)
    }

    fn read_file(&mut self, index: usize, within: u64, piece: &mut [u8]) -> Result<(), FilesError> {
        self.read_entry(index, within, piece).map_err(|error| error.with_default_path(&self.name))
    }

    fn read_entry(&mut self, index: usize, within: u64, piece: &mut [u8]) -> Result<(), FilesError> {
        let path = shown(&self.manifest.entries()[index].path);
        if let Origin::Link(target) = &self.origins[index] {
            let from = usize::try_from(within).unwrap_or(usize::MAX);
            let bytes = target.as_bytes().get(from..).and_then(|bytes| bytes.get(..piece.len()));
            piece.copy_from_slice(bytes.ok_or(FilesError::OutOfTurn)?);
            return Ok(());
        }
        self.bytes_read += piece.len() as u64;
        if self.open.as_ref().is_none_or(|(open, _)| *open != index) {
            let file = self.open_file(index)?;
            self.check(index, &file)?;
            self.open = Some((index, file));
        }
        // Take the file out of `self` for the duration of the read.
        let Some((_, file)) = self.open.take() else { return Err(FilesError::Changed { path }) };
        match file.read_exact_at(piece, within) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                return Err(FilesError::Changed { path });
            }
            Err(error) => return Err(error).at(&path),
        }
        // Check after the read, so that a change during the read is detected.
        self.check(index, &file)?;
        self.open = Some((index, file));
        Ok(())
    }

    fn open_file(&self, index: usize) -> Result<File, FilesError> {
        match &self.top {
            Top::File(parent, name) => parent.file(name),
            Top::Directory(directory) => {
                let path = RelativePath::parse(&self.manifest.entries()[index].path)?;
                let (parents, name) = path.split().ok_or(FilesError::OutOfTurn)?;
                directory.walk(parents)?.file(name)
            }
        }
    }

    fn check(&mut self, index: usize, file: &File) -> Result<(), FilesError> {
        let path = shown(&self.manifest.entries()[index].path);
        let now = FileSnapshot::of(file, &path)?;
        match &self.origins[index] {
            Origin::File(then) if *then == now => Ok(()),
            Origin::File(then) if then.has_grown_to(&now) => {
                if !self.grown.contains(&index) {
                    self.grown.push(index);
                }
                Ok(())
            }
            _ => Err(FilesError::Changed { path }),
        }
    }

    /// Advances the cursor to the next entry that has unhashed bytes.
    fn skip_completed(&mut self) {
        while let Some(entry) = self.cursor.current(&self.manifest) {
            if self.cursor.within() < entry.bytes() {
                break;
            }
            self.cursor.next(entry.kind == EntryKind::Folder);
        }
    }
}
