//! The items of batches, and the interface through which a worker runs them.

pub mod artifact;
mod command;
mod content;
mod file_name;
mod files;
mod inheritance;
mod item;
mod launcher;
mod layout;
mod outputs;
mod probe;
pub mod s3;
#[cfg(feature = "tokio")]
mod stop;
mod tree;
mod warning;
mod window;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::extensions::Extension;
use phalanx_base::fields::{Extensible, Fields};
use serde::{Deserialize, Serialize};

use crate::outcome::truncate_reason;

pub use crate::context::EventSink;
pub use command::{Command, Piece, Pool, Transform, Word};
pub use content::{
    CHUNK_BYTES, ChunkHash, ChunkStore, Content, ContentError, ContentWriter, FileId, INLINE_BYTES_MAX,
    InputRequest, Location, Pieces,
};
pub use file_name::file_name_key;
pub use files::{AttemptFiles, Keeping, LocalRoute};
pub use inheritance::{Inheritance, VariableGroup};
pub use item::{Item, Origin, Repetitions};
pub use launcher::{ItemRun, Launcher, OnExit, Remainder, UnixUser};
pub use layout::{Feed, FileList, ItemLayout, ValueNames};
pub use outputs::OutputAttributes;
pub use probe::{ItemUsage, LIVE_BYTES_MAX, LiveOutput, Probe, Readings};
#[cfg(feature = "tokio")]
pub use stop::{STOP_GRACE, StopListener, StopSignal, StopTerms};
pub use tree::{
    TREE_BYTES_MAX, TREE_ENTRIES_MAX, TreeEntry, Uploads, ages, link_stays_inside, read_tree, tree_order,
    write_tree,
};
pub use warning::{ItemWarning, WarningKind};
pub use window::transfer_files;

/// The random ID of a batch. The submitter draws it, so that a repeated submission is the same batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BatchId(pub u64);

impl fmt::Display for BatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A file that is shipped to workers, or collected from an item.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedFile {
    /// The relative path. A reader must validate it.
    pub path: Bytes,
    /// Whether the file may be executed.
    pub is_executable: bool,
    /// The file's bytes.
    pub content: Content,
}

impl NamedFile {
    /// Returns the entry for a directory, in the lists of inputs that have no other type of entry.
    #[must_use]
    pub fn directory(path: &[u8]) -> Self {
        Self { path: [path, b"/"].concat().into(), is_executable: false, content: Content::default() }
    }

    /// Returns the path of the [directory](Self::directory), if the entry is one.
    #[must_use]
    pub fn directory_path(&self) -> Option<Bytes> {
        self.path.strip_suffix(b"/").map(|path| self.path.slice_ref(path))
    }
}

/// The outcome of one attempt of an item. Its encoding has at most [`END_BYTES_MAX`] bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemEnd {
    /// Why the attempt failed, or `None` if it succeeded.
    pub failure: Option<ItemFailure>,
    /// The standard output, or the encoded output or error of a job class.
    pub output: Content,
    /// The standard error.
    pub log: Content,
    /// The collected files, or a placeholder for a long list. Read them with [`read_files`](Self::read_files).
    pub files: Vec<NamedFile>,
    /// The fields that were added after 0.1.13.
    pub fields: Fields<Self>,
}

impl Extensible for ItemEnd {
    const KIND: u8 = 4;
    const TAGS: &'static [u16] = &[
        ItemWarning::TAG,
        ItemUsage::TAG,
        outputs::PartialFiles::TAG,
        outputs::Ages::TAG,
        outputs::AttributeList::TAG,
        NoRetry::TAG,
    ];
}

/// Marks a failure that its handler has declared final.
#[derive(Debug, Serialize, Deserialize)]
pub struct NoRetry;

impl Extension for NoRetry {
    const TAG: u16 = 16;
    const IS_CRITICAL: bool = false;
}

/// The size limit of an encoded [`ItemEnd`].
pub const END_BYTES_MAX: usize = 128 << 10;

/// The reason why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemFailure {
    /// The category by which failures are grouped.
    pub cause: Cause,
    /// The details in at most 512 bytes, such as the last line of standard error.
    pub message: String,
    /// Whether the worker lacked a resource, which is a [`Cause::Shortage`] if the program has not started yet.
    #[serde(skip)]
    pub lacks_resources: bool,
}

impl ItemFailure {
    /// Creates a failure, and truncates its message.
    #[must_use]
    pub fn new(cause: Cause, message: &str) -> Self {
        Self { cause, message: truncate_reason(message), lacks_resources: false }
    }

    /// Returns the failure of an attempt that exceeded `timeout`.
    #[must_use]
    pub fn timeout(timeout: Duration) -> Self {
        Self::new(Cause::Timeout, &format!("the item ran for longer than the batch's timeout of {timeout:?}"))
    }
}

impl From<ContentError> for ItemFailure {
    fn from(error: ContentError) -> Self {
        Self::new(Cause::Storage, &error.0)
    }
}

impl From<ItemFailure> for ItemEnd {
    fn from(failure: ItemFailure) -> Self {
        Self { failure: Some(failure), ..Self::default() }
    }
}

/// The category of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// The program exited with this code.
    Exit(i32),
    /// This signal killed the program.
    Signal(i32),
    /// The handler of a job class returned an error, which is the output.
    Error,
    /// The handler panicked, or could not decode the item or encode its output. Or a program's output is unusable.
    Aborted,
    /// The attempt exceeded the batch's timeout.
    Timeout,
    /// The attempt exceeded its memory limit.
    OutOfMemory,
    /// The attempt exceeded the limit on its output or files.
    OutputLimit,
    /// The worker's policy refused the item, or its program could not start.
    NotStarted,
    /// A disk or the transfer of a file failed.
    Storage,
    /// The item was running on too many workers that were lost.
    WorkerLost,
    /// The batch's owner cancelled the item.
    Cancelled,
    /// The worker cannot start the item for now, for example for lack of disk space. The item waits.
    Shortage,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exit(code) => return write!(f, "exit code {code}"),
            Self::Signal(signal) => return write!(f, "signal {signal}"),
            Self::Error => "handler error",
            Self::Aborted => "aborted",
            Self::Timeout => "timeout",
            Self::OutOfMemory => "out of memory",
            Self::OutputLimit => "output limit",
            Self::NotStarted => "cannot start",
            Self::Storage => "storage error",
            Self::WorkerLost => "worker lost",
            Self::Cancelled => "cancelled",
            Self::Shortage => "resource shortage",
        })
    }
}
