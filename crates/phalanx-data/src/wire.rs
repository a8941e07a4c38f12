//! The messages of the job class [`Copies`], through which a worker's replicas are read, written and
//! repaired.
//!
//! A released message format never changes. New messages need a new job class.

use bytes::Bytes;
use phalanx_jobs::{JobClass, Nothing};
use serde::{Deserialize, Serialize};

use crate::compat;
use crate::digest::ObjectDigest;
use crate::entry::Entry;
use crate::name::{ObjectName, SetName};
use crate::replica_set::{Orders, PlacesNumber};
use crate::shard::{Part, PartOf};
use crate::store::{Found, Held, Released, Size, Sum, Version, Written};
use crate::timestamp::Stamp;

/// The job class of replicated storage. A worker offers it once the application has registered a
/// [`DataServer`](crate::DataServer).
#[derive(Debug)]
pub enum Copies {}

impl JobClass for Copies {
    const NAME: &'static str = "driver.data";
    const VERSION: u32 = 1;
    type Request = CopyQuestion;
    type Reply = CopyAnswer;
    type Task = CopyTask;
    type Output = CopyTaskEnd;
    type Command = CopyCommand;
    type CommandReply = CopySoFar;
    type Event = Nothing;
    type Error = CopyError;
}

/// The maximum number of names in one reply.
pub const NAMES_MAX: usize = 1_000;

/// The maximum number of checksums in one reply.
pub const SUMS_MAX: usize = 4_096;

/// The maximum total size in bytes of the small objects in one message.
pub const CONTENT_BYTES_MAX: usize = 512 << 10;

/// The maximum number of bytes of a large object in one reply.
pub const PIECE_BYTES_MAX: usize = 256 << 10;

/// An entry as it is sent in a write request, with its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntrySent {
    /// The name of the object.
    pub name: ObjectName,
    /// The entry to write: an object's metadata or a tombstone.
    pub entry: Entry,
    /// The bytes of a small object.
    pub content: Option<Bytes>,
    /// The ID under which the bytes of a large object were uploaded.
    pub arrived: Option<u128>,
}

/// A request to a worker's replica store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyQuestion {
    /// Writes entries that all belong to one shard.
    Write {
        /// The shard to write to.
        of: PartOf,
        /// The shard's configuration, as the writer knows it.
        orders: Orders,
        /// The entries to write.
        entries: Vec<EntrySent>,
    },
    /// Reads the current entry of each name, or its version with a given digest.
    Read {
        /// The shard to read from.
        of: PartOf,
        /// The object names, each with the digest of the wanted version, or `None` for the current one.
        names: Vec<(ObjectName, Option<ObjectDigest>)>,
    },
    /// Reads up to [`PIECE_BYTES_MAX`] bytes of a large object from an offset.
    Piece {
        /// The shard that holds the object.
        of: PartOf,
        /// The name of the object.
        name: ObjectName,
        /// The version of the object to read.
        entry: Entry,
        /// The byte offset at which to start.
        from: u64,
    },
    /// Lists the stored versions of an object.
    History {
        /// The shard that holds the object.
        of: PartOf,
        /// The name of the object.
        name: ObjectName,
    },
    /// Lists a page of a shard's objects.
    List {
        /// The shard to list.
        of: PartOf,
        /// The prefix that the listed names must have.
        prefix: String,
        /// The last name of the previous page.
        after: Option<ObjectName>,
        /// The maximum number of objects to return, capped at [`NAMES_MAX`].
        count_max: u32,
    },
    /// Fetches up to [`SUMS_MAX`] checksums of a replica's entries. The entries are grouped by the minute of
    /// their timestamp, and each checksum covers a range of minutes.
    Sums {
        /// The shard to summarize.
        of: PartOf,
        /// The shard's configuration, which the worker persists before it handles the request.
        orders: Orders,
        /// The range of minutes since the Unix epoch; the end is exclusive.
        minutes: (u64, u64),
        /// The length in minutes of each interval for which the replica returns a checksum.
        step: u64,
    },
    /// Lists up to [`NAMES_MAX`] entries whose timestamps lie in a range of minutes.
    WrittenIn {
        /// The shard to list.
        of: PartOf,
        /// The range of minutes since the Unix epoch; the end is exclusive.
        minutes: (u64, u64),
        /// The timestamp and name of the previous page's last entry.
        after: Option<(Stamp, ObjectName)>,
    },
    /// Deletes a replica that is no longer in the shard's replica set, after the current replicas have
    /// received all its entries.
    Release {
        /// The shard of the replica.
        of: PartOf,
        /// The version number of the replica set on which the decision to delete this replica was based.
        number: PlacesNumber,
    },
    /// Fetches the sizes of the worker's replicas of a set.
    Sizes {
        /// The name of the data set.
        set: SetName,
    },
    /// Pins an object as the input of a task that is about to start on this worker.
    Hold {
        /// The shard that holds the object.
        of: PartOf,
        /// The name of the object.
        name: ObjectName,
        /// The timestamp of the oldest acceptable version.
        since: Stamp,
        /// A random ID for the pin. A task later presents this ID to get access to the pinned object.
        number: u128,
    },
    /// Lists up to [`NAMES_MAX`] of the worker's replicas.
    Report {
        /// The last shard of the previous page.
        after: Option<PartOf>,
    },
}

/// A replica store's reply to a [`CopyQuestion`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyAnswer {
    /// The result of each write, in request order.
    Written(Vec<Written>),
    /// The version found for each name, in request order. The list ends early if the rest would not fit into
    /// one message.
    Read(Vec<Option<Found>>),
    /// A chunk of a large object; empty at the end of the object.
    Piece(Bytes),
    /// The versions of an object, the newest first.
    History(Vec<Version>),
    /// A page of objects, sorted by name.
    List(Vec<(ObjectName, Entry)>),
    /// The replica's entry count and checksum for each requested time interval, and the shard configuration
    /// that the replica knows.
    Sums(Vec<Sum>, Orders),
    /// A page of entries, sorted by timestamp.
    WrittenIn(Vec<(ObjectName, Entry)>),
    /// The result of releasing the replica.
    Released(Released),
    /// The size of each of the worker's replicas of the set.
    Sizes(Vec<(Part, Size)>),
    /// The result of pinning the object.
    Held(Held),
    /// A page of the worker's replicas, with the store's usage and capacity.
    Report {
        /// The replicas, sorted by data set and shard.
        copies: Vec<CopyReport>,
        /// The bytes that the worker's store uses on disk.
        bytes: u64,
        /// The store's capacity in bytes.
        bytes_max: u64,
    },
}

/// A worker's report on one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The shard of the replica.
    pub of: PartOf,
    /// The shard's configuration, as this worker knows it.
    pub orders: Orders,
    /// The replica's size and checksum.
    pub size: Size,
}

/// A task that uploads a large object to a worker, or downloads one from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyTask {
    /// Receives an upload as a transfer, resuming where an earlier attempt was interrupted.
    Take {
        /// The upload ID, by which a retry finds the bytes received so far.
        id: u128,
        /// The size of the object in bytes.
        bytes: u64,
    },
    /// Sends an object to the caller. Each fetch request gives the byte offset at which to start in its
    /// `note`.
    Give {
        /// The shard that holds the object.
        of: PartOf,
        /// The name of the object.
        name: ObjectName,
        /// The version of the object to send.
        entry: Entry,
    },
}

/// A command to an upload or download task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyCommand {
    /// Reports how many bytes have been uploaded so far.
    SoFar,
    /// Discards the bytes uploaded so far, because the source has changed.
    Restart,
    /// Ends a download task, because no more fetches will follow.
    Done,
}

/// The progress of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySoFar {
    /// The number of bytes received so far.
    pub bytes: u64,
    /// The hash of the bytes received so far.
    pub digest: ObjectDigest,
}

/// The output of an upload or download task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyTaskEnd {
    /// The upload is complete on disk, and has this hash.
    Taken(ObjectDigest),
    /// The caller has ended the download.
    Given,
}

/// An error returned by a worker's replica store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CopyError {
    /// The worker's disk or index failed, or the object is damaged.
    #[error("storage error: {0}")]
    Disk(String),
    /// The worker has no space for the data.
    #[error("the worker {} for {}", compat::NO_SPACE, if *bytes == 0 { "the data".to_owned() } else { format!("{bytes} bytes") })]
    Full {
        /// The declared size of the upload in bytes, or 0 if the size is not known.
        bytes: u64,
    },
    /// Another caller is uploading the same bytes, or the replica set changed during a repair.
    #[error("another caller is uploading the same bytes, or the replica set changed during a repair")]
    Busy,
    /// The worker no longer has this version of the object.
    #[error("the worker no longer has this object")]
    Gone,
    /// The received bytes do not match their declared size or hash.
    #[error("the bytes do not match their declared size or hash")]
    Corrupt,
    /// The transfer was interrupted. The bytes received so far are kept for a retry.
    #[error("the transfer was interrupted")]
    Interrupted,
}

impl CopyError {
    pub(crate) fn damaged() -> Self {
        Self::Disk(compat::DAMAGED.to_owned())
    }

    /// Whether the worker has the object, but its bytes are missing or do not match its hash.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        matches!(self, Self::Disk(text) if compat::is_damaged(text))
    }

    /// Whether the error is transient, so that a retry on the same worker may succeed.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Busy | Self::Interrupted | Self::Corrupt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::{Reply, Request};
    use crate::probe::ReplicaStatus;
    use crate::sets::{SetAnswer, SetQuestion, SetReply, SetRequest};

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("messages":
            EntrySent, CopyQuestion, CopyAnswer, CopyTask, CopyCommand, CopySoFar, CopyTaskEnd, CopyError,
            SetQuestion, SetAnswer, SetRequest, SetReply, Request, Reply, ReplicaStatus
        );
    }
}
