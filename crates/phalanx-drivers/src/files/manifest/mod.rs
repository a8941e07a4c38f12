//! The manifest of a copy: the list of its entries, in the order in which their bytes are sent.
//!
//! The files of a manifest are concatenated into one *content stream*, so a single offset describes the
//! progress of a copy.

use phalanx_base::sorted::SortedSet;
use serde::{Deserialize, Serialize};

use super::error::FilesError;
use super::path::{PATH_BYTES_MAX, RelativePath, shown};

/// The BLAKE3 hash of a file.
pub type Digest = [u8; 32];

/// The maximum number of files and directories in one copy.
pub const ENTRIES_MAX: usize = 100_000;

/// The maximum size of an encoded manifest in bytes: enough for [`ENTRIES_MAX`] entries with typical paths.
pub const LIST_BYTES_MAX: usize = 16 << 20;

/// A file, directory or symbolic link in a manifest.
///
/// A link is listed as a file whose content is the link's target, and its mode has the link type bits. Its
/// path has a trailing `/`, which makes earlier versions of Phalanx reject the entry. A special file that
/// cannot be copied is listed like a link, but without content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The path relative to the top of the copy. Empty for the top entry itself.
    pub path: String,
    /// The permission bits, plus the file type bits for a link or special file.
    pub mode: u32,
    /// Whether the entry is a file or a directory.
    pub kind: EntryKind,
}

/// The kind of a manifest entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// A directory.
    Folder,
    /// A file.
    File {
        /// The file's size in bytes.
        bytes: u64,
        /// The file's hash, if it is known in advance.
        blake3: Option<Digest>,
    },
}

/// The mask of a mode's file type bits, as in `stat`.
const TYPE: u32 = 0o170_000;
/// The file type bits of a symbolic link.
const LINK: u32 = 0o120_000;
/// The file type bits of a FIFO, used for anything that is not a file, directory or link.
const OTHER: u32 = 0o010_000;

/// The reason why an entry is skipped when its directory is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SkipReason {
    /// A link that points outside the directory.
    Link,
    /// A pipe, a socket or a device.
    Other,
    /// A name that is reserved or not UTF-8.
    Name,
}

impl Entry {
    /// Creates the entry for a symbolic link.
    pub(super) fn link(path: &str, target: &str) -> Self {
        let kind = EntryKind::File { bytes: target.len() as u64, blake3: None };
        Self { path: format!("{path}/"), mode: LINK | 0o777, kind }
    }

    /// Creates a placeholder for an entry that is skipped.
    pub(super) fn skipped(path: &str, why: SkipReason) -> Self {
        let mode = match why {
            SkipReason::Link => LINK,
            SkipReason::Other => OTHER,
            SkipReason::Name => 0,
        };
        Self { path: format!("{path}/"), mode, kind: EntryKind::File { bytes: 0, blake3: None } }
    }

    /// Returns the entry's path without the trailing `/` that marks links and skipped entries.
    pub(super) fn plain_path(&self) -> &str {
        self.path.strip_suffix('/').unwrap_or(&self.path)
    }

    pub(super) fn is_link(&self) -> bool {
        self.path.ends_with('/') && self.mode & TYPE == LINK && self.bytes() > 0
    }

    /// Returns the reason why the entry is skipped, or `None` if it is copied.
    pub(super) fn skip_error(&self) -> Option<FilesError> {
        let path = shown(self.plain_path());
        match self.mode & TYPE {
            _ if !self.path.ends_with('/') || self.kind == EntryKind::Folder || self.bytes() > 0 => None,
            LINK => Some(FilesError::SymbolicLink { path }),
            0 => {
                let why = "its name is reserved or not UTF-8: rename it".to_owned();
                Some(FilesError::Path { path, why })
            }
            _ => Some(FilesError::NotAFile { path }),
        }
    }

    /// Returns the number of bytes that the entry adds to the content stream.
    pub(super) fn bytes(&self) -> u64 {
        match self.kind {
            EntryKind::Folder => 0,
            EntryKind::File { bytes, .. } => bytes,
        }
    }
}

/// The size limits of one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) file_bytes_max: u64,
    pub(super) bytes_max: u64,
    pub(super) entries_max: usize,
}

impl Limits {
    /// No limits beyond those of the manifest format.
    pub(super) const NONE: Self =
        Self { file_bytes_max: u64::MAX, bytes_max: u64::MAX, entries_max: ENTRIES_MAX };
}

/// A validated list of the entries that a file copy transfers, in the order in which they are sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    entries: Vec<Entry>,
    /// The end offset of each entry in the content stream.
    ends: Vec<u64>,
}

impl Manifest {
    /// Validates a list of entries: the top entry comes first, each directory precedes its contents, and no
    /// path is repeated or leads outside.
    ///
    /// # Errors
    /// [`FilesError::List`], [`FilesError::Path`], [`FilesError::TooMany`], [`FilesError::TooLarge`].
    pub(super) fn new(entries: Vec<Entry>, limits: Limits) -> Result<Self, FilesError> {
        if entries.len() > limits.entries_max {
            return Err(FilesError::TooMany { entries_max: limits.entries_max as u64 });
        }
        let refuse = |why: &str| FilesError::List { why: why.to_owned() };
        match entries.first() {
            Some(top) if top.path.is_empty() => {}
            _ => return Err(refuse("it does not start with the top-level entry")),
        }
        let (mut directories, mut files) = (SortedSet::new(), SortedSet::new());
        let (mut ends, mut end) = (Vec::with_capacity(entries.len()), 0_u64);
        for entry in &entries {
            let path = RelativePath::parse(entry.plain_path())?;
            let is_good_link = entry.is_link() && entry.bytes() <= PATH_BYTES_MAX as u64;
            let is_known = !entry.path.ends_with('/') || entry.skip_error().is_some() || is_good_link;
            if !is_known {
                return Err(refuse("a symbolic link has an invalid target"));
            }
            let parent = path.split().map(|(parent, _)| parent.to_vec());
            let has_parent = parent.is_none_or(|parent| directories.contains(&parent));
            if !has_parent {
                return Err(refuse("an entry precedes its parent directory"));
            }
            let names = path.names().to_vec();
            // Skipped entries may share a path, because different invalid names can convert to the same text.
            if entry.skip_error().is_none() {
                let is_new = !directories.contains(&names) && !files.contains(&names);
                if !is_new {
                    return Err(refuse("a path is listed twice"));
                }
                match entry.kind {
                    EntryKind::Folder => directories.insert(names),
                    EntryKind::File { .. } => files.insert(names),
                };
            }
            let too_large =
                |bytes, bytes_max| FilesError::TooLarge { path: shown(&entry.path), bytes, bytes_max };
            if entry.bytes() > limits.file_bytes_max {
                return Err(too_large(entry.bytes(), limits.file_bytes_max));
            }
            end = end.checked_add(entry.bytes()).ok_or_else(|| refuse("its total size is too large"))?;
            if end > limits.bytes_max {
                return Err(too_large(end, limits.bytes_max));
            }
            ends.push(end);
        }
        Ok(Self { entries, ends })
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the total size of all files in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Returns whether the top entry is a directory.
    pub(super) fn is_directory(&self) -> bool {
        self.entries.first().is_some_and(|top| top.kind == EntryKind::Folder)
    }

    /// Returns the number of files, including links but not skipped entries.
    pub(super) fn files(&self) -> u64 {
        let is_file = |entry: &&Entry| entry.kind != EntryKind::Folder && entry.skip_error().is_none();
        self.entries.iter().filter(is_file).count() as u64
    }

    /// Returns an entry's start offset in the content stream, or the stream's length if `index` is past the
    /// last entry.
    pub(super) fn start(&self, index: usize) -> u64 {
        match index.checked_sub(1) {
            Some(before) => self.ends.get(before).copied().unwrap_or_else(|| self.bytes()),
            None => 0,
        }
    }

    /// Returns the index of the entry that contains `offset` and the offset within that entry, or `None` at
    /// the end of the content stream.
    pub(super) fn locate(&self, offset: u64) -> Option<(usize, u64)> {
        let index = self.ends.partition_point(|end| *end <= offset);
        (index < self.entries.len()).then(|| (index, offset - self.start(index)))
    }

    /// Returns the manifest with the file hashes filled in.
    pub(super) fn with_digests(mut self, digests: &[Digest]) -> Self {
        for (entry, digest) in self.entries.iter_mut().zip(digests) {
            if let EntryKind::File { blake3, .. } = &mut entry.kind {
                *blake3 = Some(*digest);
            }
        }
        self
    }

    /// Serializes the manifest for sending.
    pub(super) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&self.entries).unwrap_or_default()
    }

    /// Deserializes and validates a manifest. The entry limit is checked before any entry is decoded.
    ///
    /// # Errors
    ///
    /// Same as [`Manifest::new`].
    pub(super) fn decode(bytes: &[u8], limits: Limits) -> Result<Self, FilesError> {
        let refuse = || FilesError::List { why: "it cannot be decoded".to_owned() };
        let (count, mut rest) = postcard::take_from_bytes::<u64>(bytes).map_err(|_| refuse())?;
        if count > limits.entries_max as u64 {
            return Err(FilesError::TooMany { entries_max: limits.entries_max as u64 });
        }
        let mut entries = Vec::new();
        for _ in 0..count {
            let (entry, left) = postcard::take_from_bytes(rest).map_err(|_| refuse())?;
            entries.push(entry);
            rest = left;
        }
        if rest.is_empty() { Self::new(entries, limits) } else { Err(refuse()) }
    }

    /// Returns the hash of the whole copy: the hash of a single file, or of a directory's manifest.
    pub(super) fn digest(&self) -> Digest {
        match self.entries.as_slice() {
            [Entry { kind: EntryKind::File { blake3: Some(digest), .. }, .. }] => *digest,
            _ => *blake3::hash(&self.encode()).as_bytes(),
        }
    }

    /// Returns the name of the staging directory for this manifest and destination. Equal names imply the
    /// same manifest and destination. The content is compared separately.
    pub(super) fn stage_name(&self, destination: &[&str]) -> String {
        let mut hasher = blake3::Hasher::new();
        for component in destination {
            hasher.update(&(component.len() as u64).to_le_bytes());
            hasher.update(component.as_bytes());
        }
        hasher.update(&self.encode());
        hasher.finalize().to_hex()[..32].to_owned()
    }
}

/// Computes one hash for all content before an offset. It combines the hashes of the completed files with the
/// hash of the processed part of the current file. Entries without bytes are ignored, because of two cursors
/// at the same offset, one may have passed such an entry and the other not.
pub(super) fn prefix_digest(manifest: &Manifest, digests: &[Digest], prefix: Option<Digest>) -> Digest {
    let done = manifest.entries.iter().zip(digests).filter(|(entry, _)| entry.bytes() > 0);
    let mut hasher = blake3::Hasher::new();
    for digest in done.map(|(_, digest)| digest).chain(&prefix) {
        hasher.update(digest);
    }
    *hasher.finalize().as_bytes()
}

/// The position up to which a content stream has been read or written, with its hash state.
#[derive(Debug, Clone, Default)]
pub(super) struct Cursor {
    within: u64,
    hasher: blake3::Hasher,
    /// The hashes of the entries before the current one. Directories have an all-zero hash.
    digests: Vec<Digest>,
}

impl Cursor {
    /// Returns the index of the current entry.
    pub(super) fn index(&self) -> usize {
        self.digests.len()
    }

    /// Returns the offset within the current entry.
    pub(super) fn within(&self) -> u64 {
        self.within
    }

    pub(super) fn offset(&self, manifest: &Manifest) -> u64 {
        manifest.start(self.index()) + self.within
    }

    pub(super) fn current<'a>(&self, manifest: &'a Manifest) -> Option<&'a Entry> {
        manifest.entries().get(self.index())
    }

    /// Hashes more bytes of the current entry and advances past them.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.within += bytes.len() as u64;
    }

    /// Returns the hash of the current file's bytes, from its start up to the cursor.
    pub(super) fn prefix(&self) -> Digest {
        *self.hasher.finalize().as_bytes()
    }

    /// Returns the combined hash of all content before the cursor.
    pub(super) fn prefix_digest(&self, manifest: &Manifest) -> Digest {
        prefix_digest(manifest, &self.digests, (self.within > 0).then(|| self.prefix()))
    }

    /// Records the hash of the current manifest entry and moves to the next entry.
    pub(super) fn next(&mut self, is_directory: bool) {
        self.digests.push(if is_directory { [0; 32] } else { self.prefix() });
        self.restart_entry();
    }

    /// Moves the cursor back to the start of the current entry.
    pub(super) fn restart_entry(&mut self) {
        self.hasher.reset();
        self.within = 0;
    }

    pub(super) fn digests(&self) -> &[Digest] {
        &self.digests
    }
}

#[cfg(test)]
mod tests;
