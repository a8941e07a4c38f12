//! The files job class and the messages that its two ends exchange.
//!
//! Content is sent as transfers, in the same format in both directions: the *content stream* (the bytes of
//! all files, concatenated) from some offset, followed by the hash of each entry. The source is therefore
//! read only once. The small negotiation messages are sent as commands.

use phalanx_jobs::{JobClass, Nothing};
use serde::{Deserialize, Serialize};

use super::error::FilesError;
use super::manifest::{Digest, Entry};

/// The job class for copying files. A worker provides it once its application registers a
/// [`FileServer`](super::FileServer). Use it through [`FilesClient`](super::FilesClient).
#[derive(Debug)]
pub struct Files;

impl JobClass for Files {
    const NAME: &'static str = "driver.files";
    const VERSION: u32 = 2;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = FilesTask;
    type Output = Receipt;
    type Command = FilesCommand;
    type CommandReply = FilesReply;
    type Event = Progress;
    type Error = FilesError;
}

/// The input of a file copy task on a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesTask {
    /// Upload a file or directory to the worker. The content follows as a transfer.
    Put {
        /// The name of the destination root.
        root: String,
        /// The destination path, relative to the root.
        path: String,
        /// The kind of upload: a file or a directory.
        what: Announced,
    },
    /// Download a file or directory from the worker. The caller fetches the manifest and the content from the
    /// task; see [`Wanted`].
    Get {
        /// The name of the source root.
        root: String,
        /// The source path, relative to the root.
        path: String,
    },
}

/// The description of an upload, sent when its task starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Announced {
    /// A single file.
    File(Entry),
    /// A directory. Its manifest is sent as a separate transfer before the content.
    Folder,
}

/// A command for a running file copy task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesCommand {
    /// Ask how much of an upload the worker has already received.
    Arrived,
    /// Discard the part of an upload that has been received.
    Restart,
    /// Hash the source of a download up to an offset. The caller resumes an interrupted download only if its
    /// partial copy has the same hash.
    Hash {
        /// The offset in the content stream up to which to hash.
        through: u64,
    },
    /// The caller has finished the download.
    Done,
}

/// The reply to a [`FilesCommand`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilesReply {
    /// The worker is still scanning the data that it has already received for this upload. Repeat the
    /// command.
    Looking,
    /// The position up to which the upload has been received.
    Arrived(Place),
    /// The position up to which the source has been hashed. It can be before the requested offset, but is
    /// never after it.
    Hashed(Place),
    /// The acknowledgement of [`FilesCommand::Done`].
    Done,
}

/// The data that a caller requests from a download task. It is sent as the note that accompanies the fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// The manifest, which lists the entries of the download.
    List,
    /// The content stream (all files concatenated), followed by the hash of each entry.
    Content {
        /// The offset in the content stream at which to start.
        from: u64,
    },
}

/// A position in a copy's content stream (all files concatenated), with a hash of the content before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The number of content bytes before this position.
    pub offset: u64,
    /// The combined hash of all content before this position.
    pub so_far: Digest,
}

/// The progress of a copy. The worker emits it as an event every [`PROGRESS_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of bytes copied so far.
    pub bytes: u64,
    /// The total number of bytes to copy.
    pub bytes_total: u64,
}

/// The summary of a completed copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The number of files copied.
    pub files: u64,
    /// The total size of the files in bytes.
    pub bytes: u64,
    /// The number of bytes reused from an earlier, interrupted copy.
    pub resumed_bytes: u64,
    /// The hash of the file or, for a directory, of its manifest including the file hashes.
    pub blake3: Digest,
}

/// The number of bytes read and sent in one chunk of a transfer.
pub const CHUNK_BYTES: u32 = 256 << 10;

/// The number of bytes copied between the worker's progress events.
pub const PROGRESS_BYTES: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("files":
            FilesTask, Receipt, FilesCommand, FilesReply, Progress, FilesError
        );
    }
}
