//! Trees: lists of files that are stored as [`Content`], outside the cluster state.
//!
//! A tree is a sequence of encoded [`TreeEntry`]s in [`tree_order`]. The entries below a path follow it directly, so a
//! reader finds duplicates, and entries below a file or a link, by comparing each entry with the previous one.

use std::cmp::Ordering;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_base::sorted::SharedSort;
use serde::{Deserialize, Serialize};

use super::{ChunkStore, Content, ContentError, ContentWriter, NamedFile};

/// The limit on the entries of a tree.
pub const TREE_ENTRIES_MAX: usize = 1_000_000;

/// The size limit of a tree, without its files. An entry takes about 40 bytes more than its path.
pub const TREE_BYTES_MAX: u64 = 128 << 20;

/// The limits on the length of a path and of each of its components, as on Linux.
const PATH_BYTES_MAX: usize = 4_095;
const NAME_BYTES_MAX: usize = 255;

/// An upper bound on the size of a valid entry.
const ENTRY_BYTES_MAX: usize = 3 * PATH_BYTES_MAX;

/// A path in a tree. Its parent directories need no entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TreeEntry {
    /// A regular file and its [age](ages).
    File(NamedFile, u32),
    /// A directory.
    Directory(Bytes),
    /// A symbolic link.
    Link {
        /// The link's own path.
        path: Bytes,
        /// A relative path that stays in the tree, even through other links.
        target: Bytes,
    },
    /// A file or directory that has the same path in [`Uploads::shared`].
    Shared(Bytes),
}

impl TreeEntry {
    /// Returns the entry for an input, which may stand for a [directory](NamedFile::directory).
    #[must_use]
    pub fn of_input(file: NamedFile, age: u32) -> Self {
        file.directory_path().map_or(Self::File(file, age), Self::Directory)
    }

    /// Returns the relative path.
    #[must_use]
    pub fn path(&self) -> &Bytes {
        match self {
            Self::File(NamedFile { path, .. }, _)
            | Self::Directory(path)
            | Self::Link { path, .. }
            | Self::Shared(path) => path,
        }
    }
}

/// The files that every attempt of a batch finds in its directory. The totals are the client's, and only for display.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uploads {
    /// The tree of which each slot has its own copy.
    pub tree: Content,
    /// The tree of which a worker has one read-only copy.
    pub shared: Option<Content>,
    /// The number and the size of the files in `tree`.
    pub totals: (u64, u64),
    /// The number and the size of the files in `shared`.
    pub shared_totals: (u64, u64),
    /// The number of symbolic links in `tree`.
    pub links: u64,
}

/// Returns the *age* for each modification time: the number of distinct later times. Unlike the times themselves, the
/// ages of equal trees are equal.
pub fn ages<T: Ord>(times: impl IntoIterator<Item = T>) -> Vec<u32> {
    let times: Vec<T> = times.into_iter().collect();
    let mut distinct: Vec<&T> = times.iter().collect();
    distinct.shared_sort_by(|one, other| other.cmp(one));
    distinct.dedup();
    times.iter().map(|time| distinct.partition_point(|other| *other > time) as u32).collect()
}

/// Compares paths by their components, which is the order of a tree's entries.
#[must_use]
pub fn tree_order(one: &[u8], other: &[u8]) -> Ordering {
    names(one).cmp(names(other))
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && name.len() <= NAME_BYTES_MAX && !name.contains(&0)
}

/// Returns whether the link at `path` stays in its tree. A `..` after a name is refused, because that name may be
/// another link.
#[must_use]
pub fn link_stays_inside(path: &[u8], target: &[u8]) -> bool {
    let parts = || names(target).filter(|part| !matches!(*part, b"" | b"."));
    let ups = parts().take_while(|part| *part == b"..").count();
    let is_relative = (1..=PATH_BYTES_MAX).contains(&target.len()) && !target.starts_with(b"/");
    is_relative && ups < names(path).count() && parts().skip(ups).all(is_name)
}

#[derive(Default)]
struct Validator {
    previous: Bytes,
    is_directory: bool,
    entries: usize,
    bytes: u64,
}

impl Validator {
    /// Checks the next entry, whose encoding has `len` bytes.
    fn admit(&mut self, entry: &TreeEntry, len: usize) -> Result<(), ContentError> {
        self.entries += 1;
        self.bytes += len as u64;
        if self.entries > TREE_ENTRIES_MAX || self.bytes > TREE_BYTES_MAX {
            return Err(ContentError(format!(
                "the list of files exceeds {TREE_ENTRIES_MAX} entries or {} MiB: pack them into an archive",
                TREE_BYTES_MAX >> 20
            )));
        }

        let path = entry.path();
        let is_below = path.strip_prefix(&*self.previous).is_some_and(|rest| rest.starts_with(b"/"));
        let problem = if len > ENTRY_BYTES_MAX || path.len() > PATH_BYTES_MAX || !names(path).all(is_name) {
            "is absolute, contains `..`, or is too long"
        } else if tree_order(&self.previous, path).is_ge() {
            "occurs twice or out of order"
        } else if is_below && !self.is_directory {
            "is below a file or a link"
        } else if matches!(entry, TreeEntry::Link { target, .. } if !link_stays_inside(path, target)) {
            "is a link that may lead outside"
        } else {
            self.previous = path.clone();
            self.is_directory = matches!(entry, TreeEntry::Directory(_));
            return Ok(());
        };
        Err(invalid(path, problem))
    }
}

pub(super) fn invalid(path: &[u8], problem: &str) -> ContentError {
    let path = path[..path.len().min(NAME_BYTES_MAX)].escape_ascii();
    ContentError(format!("the list of files is invalid: \"{path}\" {problem}"))
}

pub(super) fn damaged() -> ContentError {
    ContentError("the list of files is damaged".to_owned())
}

/// Stores entries that are in [`tree_order`]. The caller stores the contents of the files.
///
/// # Errors
/// Fails if the store does, or if a reader would refuse an entry.
pub async fn write_tree(entries: &[TreeEntry], store: &dyn ChunkStore) -> Result<Content, ContentError> {
    let mut writer = ContentWriter::new(store);
    let mut validator = Validator::default();
    for entry in entries {
        let bytes = postcard::to_vec(entry).map_err(|_| damaged())?;
        validator.admit(entry, bytes.len())?;
        writer.write(&bytes).await?;
    }
    writer.finish().await
}

/// Returns the entries of a tree, in bounded memory. The stream ends with an error at the first invalid one.
pub fn read_tree<'a>(
    tree: &Content,
    store: &'a dyn ChunkStore,
) -> BoxStream<'a, Result<TreeEntry, ContentError>> {
    let state = (tree.stream(store), BytesMut::new(), Validator::default());
    let entries = stream::try_unfold(state, |(mut pieces, mut buffer, mut validator)| async move {
        while buffer.len() < ENTRY_BYTES_MAX {
            let Some(piece) = pieces.try_next().await? else {
                pieces = stream::empty().boxed();
                break;
            };
            buffer.extend_from_slice(&piece);
        }
        if buffer.is_empty() {
            return Ok(None);
        }
        let (entry, rest) = postcard::take_from_bytes(&buffer).map_err(|_| damaged())?;
        let len = buffer.len() - rest.len();
        validator.admit(&entry, len)?;
        buffer.advance(len);
        Ok(Some((entry, (pieces, buffer, validator))))
    });
    entries.boxed()
}

impl Content {
    /// Moves inline bytes into a chunk, unless the reference would be as long. This keeps long lists of files small.
    ///
    /// # Errors
    /// Returns the store's error.
    pub async fn spill(self, store: &dyn ChunkStore) -> Result<Self, ContentError> {
        match self {
            Self::Inline(bytes) if bytes.len() > blake3::OUT_LEN => {
                let stored = Self::Stored { len: bytes.len() as u64, hash: blake3::hash(&bytes).into() };
                store.put(bytes).await.map(|()| stored)
            }
            // The bytes may be a part of a large buffer.
            Self::Inline(bytes) => Ok(Self::Inline(Bytes::copy_from_slice(&bytes))),
            stored @ Self::Stored { .. } => Ok(stored),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::content::tests::Memory;
    use super::*;

    /// Encodes entries of the forms `file`, `directory/` and `link>target`, without validation.
    fn encode(entries: &'static str) -> Vec<u8> {
        let entry = |text: &'static str| match (text.split_once('>'), text.strip_suffix('/')) {
            (Some((path, target)), _) => TreeEntry::Link { path: path.into(), target: target.into() },
            (_, Some(path)) => TreeEntry::Directory(path.into()),
            _ => TreeEntry::File(
                NamedFile { path: text.into(), is_executable: true, content: Content::default() },
                0,
            ),
        };
        entries.split(' ').flat_map(|text| postcard::to_vec(&entry(text)).unwrap()).collect()
    }

    async fn read(bytes: Vec<u8>) -> Result<Vec<TreeEntry>, ContentError> {
        read_tree(&Content::Inline(bytes.into()), &Memory::default()).try_collect().await
    }

    #[tokio::test]
    async fn reader_refuses_entries_that_escape_or_collide() {
        assert_eq!(read(encode("a/ a/b a/up>.. a.c d>./a/up/a")).await.unwrap().len(), 5);
        for (entries, expected) in [
            ("../a", "contains `..`"),
            ("/a", "is absolute"),
            ("a a", "twice"),
            ("a>b a.c a/c", "out of order"),
            ("a>b a/c", "below a file or a link"),
            ("a a/c", "below a file or a link"),
            ("a>/b", "outside"),
            ("a/b>../..", "outside"),
            ("a/up>.. b>a/up/..", "outside"),
        ] {
            assert!(read(encode(entries)).await.unwrap_err().0.contains(expected), "{entries}");
        }
        assert_eq!(read(encode("a b")[..10].to_vec()).await, Err(damaged()));
    }
}
