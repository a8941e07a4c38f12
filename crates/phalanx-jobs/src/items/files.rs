//! The files of an attempt that are not stored as chunks.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{BatchId, Content, ItemEnd, ItemRun, Launcher, Pieces};

/// The files that one attempt reads and writes as a whole. Each is a [`Content::Stored`] with a handle in place of its hash.
/// Unless the batch is cached, equal files have different handles.
pub trait AttemptFiles: Send + Sync {
    /// Copies an input into the empty `target`. Returns false if the input has to be [streamed](Content::stream). Blocks.
    ///
    /// # Errors
    /// Fails if the file has changed or vanished, or the disk fails.
    fn stage(&self, input: &Content, target: &File) -> io::Result<bool>;

    /// Returns which outputs [`keep`](Self::keep) takes, and at what cost.
    fn keeping(&self) -> Keeping;

    /// Keeps an output that consists of `range` of `file`, followed by `tail`. The file may get another hard link, so
    /// the caller must not change it afterwards. Returns `None` if the output has to be stored in chunks. Blocks.
    ///
    /// # Errors
    /// Returns the disk's error.
    fn keep(&self, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> io::Result<Option<Content>>;
}

/// How the outputs of an attempt are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeping {
    /// All outputs are stored as chunks.
    Chunks,
    /// All outputs are linked, which is quick enough to do while the attempt has its slot.
    Linked,
    /// The files of a success are synced to a disk, which is slow. All other outputs are stored as chunks.
    Synced,
}

/// The files of a run whose client, control node and worker are one process.
pub trait LocalRoute: Send + Sync + 'static {
    /// Runs an attempt with `launcher`, and gives it the local files.
    fn run(self: Arc<Self>, launcher: Arc<dyn Launcher>, run: ItemRun) -> BoxFuture<'static, ItemEnd>;

    /// Returns the bytes of `content`, if it is a local file.
    fn read(&self, content: &Content) -> Option<Pieces<'static>>;

    /// Notes that the recorded results of a batch have been delivered, and frees the files of the items at `indexes`.
    fn release_delivered(&self, batch: BatchId, indexes: &[u64]);
}
