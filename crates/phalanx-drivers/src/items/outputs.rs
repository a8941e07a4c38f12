//! Lists an attempt's output files within their limits, and stores them.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::{
    Cause, ChunkStore, Content, ItemFailure, NamedFile, TREE_BYTES_MAX, TREE_ENTRIES_MAX, transfer_files,
};

/// The number of files up to which the smallest ones stay in memory until the result is built.
const INLINE_FILES_MAX: usize = 1_000;

/// An upper bound on the bytes that a file takes in a tree, without its path.
pub(super) const ENTRY_BYTES: u64 = 50;

/// A modification time, in seconds and nanoseconds.
pub(crate) type Modified = (i64, i64);

/// The stored files of an attempt.
pub(crate) type Collected = Vec<(NamedFile, Modified)>;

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
    list_bytes: u64,
    bytes: u64,
    bytes_max: u64,
}

impl<T: Send> Outputs<T> {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { files: Vec::new(), list_bytes: 0, bytes: 0, bytes_max }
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

    /// Stores the files with `save`, many at a time, and returns them ordered by path.
    pub(crate) async fn store<'a>(
        mut self,
        store: &'a dyn ChunkStore,
        save: impl Fn(Output<T>) -> BoxFuture<'a, Result<Content, ItemFailure>> + Send,
    ) -> Result<Collected, ItemFailure> {
        self.files.shared_sort_by(|one, other| one.path.cmp(&other.path));
        let spills = self.files.len() > INLINE_FILES_MAX;
        let start = move |file: Output<T>| {
            let (path, Output { mode, len, modified, .. }) = (file.path.clone(), &file);
            let (is_executable, len, modified, saving) = (mode & 0o100 != 0, *len, *modified, save(file));
            let stored = async move {
                let content = if spills { saving.await?.spill(store).await? } else { saving.await? };
                Ok((NamedFile { path, is_executable, content }, modified))
            };
            (len, stored.boxed())
        };
        transfer_files(stream::iter(self.files).map(start)).boxed().try_collect().await
    }
}
