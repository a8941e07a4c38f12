//! Files that a batch passes by reference, because its client and its workers share a process or a file system.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use futures_util::stream::BoxStream;

use super::{Content, ContentError};

/// Files that are not split into chunks. Each is a [`Content::Stored`] with a handle in place of its hash. Unless the batch
/// is cached, equal files have different handles. Only `stream` does not block.
pub trait WholeFiles: Send + Sync {
    /// Returns a handle for a file of the user, without reading it.
    ///
    /// # Errors
    /// Fails unless `path` is a readable regular file.
    fn refer(&self, path: &Path) -> io::Result<Content>;

    /// Keeps an output that consists of `range` of `file`, followed by `tail`. The file may get another hard link, so
    /// the caller must not change it afterwards. Returns `None` if the output has to be stored in chunks.
    ///
    /// # Errors
    /// Returns the disk's error.
    fn keep(&self, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> io::Result<Option<Content>>;

    /// Copies a file into the empty `target`. Returns `false` if `content` is not a handle.
    ///
    /// # Errors
    /// Fails if the file has changed or vanished, or the disk fails.
    fn copy_to(&self, content: &Content, target: &File) -> io::Result<bool>;

    /// Implements [`Content::stream`], or returns `None` if `content` is not a handle.
    fn stream(&self, content: &Content) -> Option<BoxStream<'static, Result<Bytes, ContentError>>>;
}
