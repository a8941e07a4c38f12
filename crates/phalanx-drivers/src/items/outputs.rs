//! Lists an attempt's output files within their limits, and stores them.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use phalanx_base::planted;
use phalanx_base::sorted::{SharedSort, SortedSet};
use phalanx_jobs::items::{
    Cause, ChunkStore, Content, ItemFailure, NamedFile, OutputAttributes, TREE_BYTES_MAX, TREE_ENTRIES_MAX,
    transfer_files,
};

use super::directory::as_path;

/// The number of files up to which the smallest ones stay in memory until the result is built.
const INLINE_FILES_MAX: usize = 1_000;

/// An upper bound on the bytes that a file takes in a tree, without its path.
pub(super) const ENTRY_BYTES: u64 = 50;

/// A modification time, in seconds and nanoseconds.
pub(crate) type Modified = (i64, i64);

/// The stored files of an attempt.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) files: Vec<(NamedFile, Modified)>,
    pub(crate) attributes: OutputAttributes,
}

impl Collected {
    /// Returns whether any file has content.
    pub(crate) fn has_data(&self) -> bool {
        self.files.iter().any(|(file, _)| file.content.size() > 0)
    }

    /// Omits the empty directories that the worker has created itself, as the parents of `{out}`.
    pub(crate) fn omit_prepared(&mut self, prepared: &SortedSet<Vec<u8>>) {
        self.attributes.empty_directories.retain(|path| !prepared.contains(&[b"out/", &path[..]].concat()));
    }
}

/// A file below `out/`. `T` locates its bytes.
pub(crate) struct Output<T> {
    pub(crate) path: Bytes,
    pub(crate) mode: u32,
    pub(crate) len: u64,
    pub(crate) modified: Modified,
    pub(crate) location: T,
}

pub(crate) struct Outputs<T> {
    pub(crate) files: Vec<Output<T>>,
    directories: SortedSet<Bytes>,
    private_directories: SortedSet<PathBuf>,
    list_bytes: u64,
    bytes: u64,
    bytes_max: u64,
}

fn is_private(mode: u32) -> bool {
    mode & 0o077 == 0 && !planted!("private-files-open")
}

impl<T: Send> Outputs<T> {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self {
            files: Vec::new(),
            directories: SortedSet::new(),
            private_directories: SortedSet::new(),
            list_bytes: 0,
            bytes: 0,
            bytes_max,
        }
    }

    pub(crate) fn add(&mut self, file: Output<T>) -> Result<(), ItemFailure> {
        self.list_bytes += file.path.len() as u64 + ENTRY_BYTES;
        self.bytes = self.bytes.saturating_add(file.len);
        let excess = if self.files.len() == TREE_ENTRIES_MAX {
            format!("out/ has more than {TREE_ENTRIES_MAX} files: pack them into an archive")
        } else if self.list_bytes > TREE_BYTES_MAX {
            format!("the list of the files in out/ exceeds {TREE_BYTES_MAX} bytes: pack them into an archive")
        } else if self.bytes > self.bytes_max {
            format!("the files in out/ total more than {} bytes: split the item", self.bytes_max)
        } else {
            self.files.push(file);
            return Ok(());
        };
        Err(ItemFailure::new(Cause::OutputLimit, &excess))
    }

    pub(super) fn add_directory(&mut self, path: &Path) {
        // The path may end with a slash, or be that of `out/` itself.
        let path = path.components().as_path().as_os_str().as_encoded_bytes();
        if !path.is_empty() && !planted!("empty-directories-vanish") {
            self.directories.insert(Bytes::copy_from_slice(path));
        }
    }

    /// Notes the mode of a directory below `out/`. All files in a private directory count as private.
    pub(crate) fn note_mode(&mut self, directory: &Path, mode: u32) {
        if is_private(mode) && !directory.as_os_str().is_empty() {
            self.private_directories.insert(directory.to_owned());
        }
    }

    fn is_private(&self, file: &Output<T>) -> bool {
        is_private(file.mode)
            || as_path(&file.path).ancestors().any(|path| self.private_directories.contains(path))
    }

    fn attributes(&self) -> Result<OutputAttributes, ItemFailure> {
        let mut empty = self.directories.clone();
        for path in self.files.iter().map(|file| &file.path).chain(&self.directories) {
            if let Some(slash) = path.iter().rposition(|byte| *byte == b'/') {
                empty.remove(&path[..slash]);
            }
        }

        let list_bytes: u64 = empty.iter().map(|path| path.len() as u64 + ENTRY_BYTES).sum();
        if self.files.len() + empty.len() > TREE_ENTRIES_MAX || self.list_bytes + list_bytes > TREE_BYTES_MAX
        {
            let message = "out/ has too many files and empty directories: pack them into an archive";
            return Err(ItemFailure::new(Cause::OutputLimit, message));
        }

        let private = self.files.iter().filter(|file| self.is_private(file));
        Ok(OutputAttributes {
            empty_directories: empty.into_iter().collect(),
            private_files: private.map(|file| file.path.clone()).collect(),
        })
    }

    /// Stores the files with `save`, many at a time, and returns them ordered by path.
    pub(crate) async fn store<'a>(
        mut self,
        store: &'a dyn ChunkStore,
        save: impl Fn(Output<T>) -> BoxFuture<'a, Result<Content, ItemFailure>> + Send,
    ) -> Result<Collected, ItemFailure> {
        self.files.shared_sort_by(|one, other| one.path.cmp(&other.path));
        let attributes = self.attributes()?;

        let spills = self.files.len() > INLINE_FILES_MAX;
        let start = move |file: Output<T>| {
            let (path, Output { mode, len, modified, .. }) = (file.path.clone(), &file);
            let (is_executable, len, modified, saving) = (mode & 0o100 != 0, *len, *modified, save(file));
            let stored = async move {
                let content = if spills { saving.await?.spill(store).await? } else { saving.await? };
                Ok::<_, ItemFailure>((NamedFile { path, is_executable, content }, modified))
            };
            (len, stored.boxed())
        };
        let files = transfer_files(stream::iter(self.files).map(start)).boxed().try_collect().await?;
        Ok(Collected { files, attributes })
    }
}
