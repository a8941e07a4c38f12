//! Artifacts: the trees of files that a job ships to its workers.
//!
//! An artifact is one [`Content`]: the bytes of its files, padding, the encoded list of its [`Entry`]s, and the length
//! of that list as a little-endian `u64`. It has no times or owners, so equal files give an equal hash.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::content::{ChunkHash, ChunkStore, Content, INLINE_BYTES_MAX};
use super::tree::link_stays_inside;

/// The limit on the artifacts of a job.
pub const ARTIFACTS_MAX: usize = 16;

/// The limits on all artifacts of a job together: the size of their files, and the number of entries.
pub const BYTES_MAX: u64 = 16 << 30;
pub const ENTRIES_MAX: usize = 100_000;

/// The limit on the paths and link targets of a job's artifacts, and on one artifact's encoded entries.
const PATHS_BYTES_MAX: usize = 16 << 20;
pub const INDEX_BYTES_MAX: u64 = 2 * PATHS_BYTES_MAX as u64;

/// The limits on one path, which leave space for the task's directory, and on each of its components.
const PATH_BYTES_MAX: usize = 2_048;
const DEPTH_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 255;

/// Separates the name from the hash in a reference.
pub const SEPARATOR: &str = "@blake3:";

/// A reference to an artifact, which is written as `NAME@blake3:HASH-LENGTH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Artifact {
    /// The name in messages. The content alone determines the paths of the files.
    pub name: String,
    /// The size of the content.
    pub len: u64,
    /// The root chunk of the content.
    pub hash: ChunkHash,
}

impl Artifact {
    /// Returns the artifact's bytes.
    #[must_use]
    pub fn content(&self) -> Content {
        Content::Stored { len: self.len, hash: self.hash }
    }
}

impl fmt::Display for Artifact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{SEPARATOR}{}-{}", self.name, blake3::Hash::from(self.hash), self.len)
    }
}

impl FromStr for Artifact {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (name, rest) = text.rsplit_once(SEPARATOR)?;
            let (hash, len) = rest.split_once('-')?;
            let hash = blake3::Hash::from_hex(hash).ok()?.into();
            let len = len.parse().ok()?;
            let is_valid = !name.contains(char::is_control) && len <= BYTES_MAX + 2 * INDEX_BYTES_MAX;
            is_valid.then(|| Self { name: name.to_owned(), len, hash })
        };
        parse().ok_or("invalid reference to an artifact: copy it from `phalanx job show`")
    }
}

/// A worker's access to the artifacts of its jobs.
pub trait ArtifactSource: fmt::Debug + Send + Sync {
    /// Returns the chunks of an artifact. Its calls wait for as long as no control node serves them.
    fn chunks(&self, artifact: &Artifact) -> Arc<dyn ChunkStore>;
}

/// A file, directory or link in an artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The path below the task's directory. Parents need no entries.
    pub path: String,
    /// The type of the entry.
    pub kind: EntryKind,
}

/// The type of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// A directory.
    Directory,
    /// A regular file, whose bytes follow those of the previous one.
    File {
        /// The size of the file.
        len: u64,
        /// Whether the file may be executed.
        is_executable: bool,
    },
    /// A symbolic link with this target.
    Link(String),
}

/// Returns the bytes that follow the files of an artifact. The padding keeps it from being inline content.
#[must_use]
pub fn trailer(entries: &[Entry]) -> Vec<u8> {
    let index = postcard::to_vec(entries).unwrap_or_default();
    [&[0; INLINE_BYTES_MAX][..], &index, &(index.len() as u64).to_le_bytes()].concat()
}

/// Checks that the entries of a job's artifacts fit together, stay in the task's directory, and are within the limits.
#[derive(Debug, Default)]
pub struct Tree {
    /// Whether each path is a directory.
    paths: SortedMap<String, bool>,
    paths_bytes: usize,
    bytes: u64,
}

impl Tree {
    /// Adds an entry.
    ///
    /// # Errors
    /// Returns a message that names the entry.
    pub fn add(&mut self, Entry { path, kind }: &Entry) -> Result<(), String> {
        let depth = path.split('/').count();
        if path.len() > PATH_BYTES_MAX || depth > DEPTH_MAX || !path.split('/').all(is_name) {
            let path: String = path.chars().take(NAME_BYTES_MAX).collect();
            return Err(format!("the path {path:?} is absolute, contains `..`, or is too long"));
        }

        match kind {
            EntryKind::Link(target)
                if target.len() > PATH_BYTES_MAX
                    || !link_stays_inside(path.as_bytes(), target.as_bytes()) =>
            {
                return Err(format!(
                    "the link {path:?} may lead out of the task's directory: replace it with a copy, or with \
                     a relative link that has `..` only at its start"
                ));
            }
            EntryKind::Link(target) => self.paths_bytes += target.len(),
            EntryKind::File { len, .. } => self.bytes = self.bytes.saturating_add(*len),
            EntryKind::Directory => {}
        }

        path.match_indices('/').try_for_each(|(end, _)| self.insert(&path[..end], true))?;
        self.insert(path, *kind == EntryKind::Directory)?;

        if self.bytes > BYTES_MAX || self.paths.len() > ENTRIES_MAX || self.paths_bytes > PATHS_BYTES_MAX {
            return Err(format!(
                "a job's artifacts may unpack to at most {} GiB and {ENTRIES_MAX} entries, with {} MiB of paths",
                BYTES_MAX >> 30,
                PATHS_BYTES_MAX >> 20
            ));
        }
        Ok(())
    }

    fn insert(&mut self, path: &str, is_directory: bool) -> Result<(), String> {
        match self.paths.get(path) {
            Some(true) if is_directory => {}
            Some(_) => {
                return Err(format!("{path:?} occurs twice in the job's artifacts: remove or rename one"));
            }
            None => {
                self.paths_bytes += path.len();
                self.paths.insert(path.to_owned(), is_directory);
            }
        }
        Ok(())
    }

    /// Returns the size of all files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

fn is_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.len() <= NAME_BYTES_MAX && !name.contains('\0')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds entries of the forms `file`, `directory/` and `link>target`.
    fn check(entries: &str) -> Result<(), String> {
        let mut tree = Tree::default();
        entries.split(' ').try_for_each(|text| {
            let (path, kind) = match (text.split_once('>'), text.strip_suffix('/')) {
                (Some((path, target)), _) => (path, EntryKind::Link(target.to_owned())),
                (_, Some(path)) => (path, EntryKind::Directory),
                _ => (text, EntryKind::File { len: BYTES_MAX / 2, is_executable: false }),
            };
            tree.add(&Entry { path: path.to_owned(), kind })
        })
    }

    #[test]
    fn entries_cannot_escape_collide_or_exceed_the_limit() {
        assert_eq!(check("a/b a/ a/c>../d d e>./a/b a/up>.."), Ok(()));
        for (entries, expected) in [
            ("../a", "contains `..`"),
            ("/a", "is absolute"),
            ("a>/b", "may lead out"),
            ("a/b>../..", "may lead out"),
            ("a/up>.. b>a/up/..", "may lead out"),
            ("a>b a/c", "twice"),
            ("a/c a>b", "twice"),
            ("a a", "twice"),
            ("a b c", "at most 16 GiB"),
        ] {
            assert!(check(entries).unwrap_err().contains(expected), "{entries}");
        }
    }

    #[test]
    fn references_are_found_in_an_encoded_environment() {
        let artifact = Artifact { name: "a@b".to_owned(), len: 2_000, hash: [7; 32] };
        let environment =
            [("A", Artifact::KEY.to_owned()), (Artifact::KEY, format!("{artifact}\n{artifact}"))];
        let encoded = postcard::to_vec(&environment).unwrap();
        assert_eq!(Artifact::find_all(&encoded), [artifact.clone(), artifact]);
    }
}
