//! The requests with which a client saves and restores the files of a cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use phalanx_jobs::items::{BatchId, ChunkHash};
use serde::{Deserialize, Serialize};

/// A *holder*: the batch, pipeline, schedule template or artifact to which stored chunks belong. Backups
/// store this type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileHolder {
    /// The ID under which the chunks are stored.
    pub id: BatchId,
    /// The name for messages.
    pub name: String,
    /// The user who has submitted the batch, or `None` for an artifact.
    pub owner: Option<String>,
    /// The data set that stores the chunks.
    pub data_set: Option<String>,
}

/// A lease that delays the deletion of chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// A random number.
    pub id: u64,
    /// Whether the chunks are being restored, and not saved.
    pub is_restore: bool,
    /// The holders whose chunks stay, or `None` for all.
    pub holders: Option<BTreeSet<BatchId>>,
}

/// A step of a backup or restore. Only an admin may send one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupRequest {
    /// Creates a hold. Returns `Done`.
    Begin(Hold),
    /// Replaces a hold, and restarts its lease. Returns `Done`, or fails with `NotFound` if it has ended.
    Renew(Hold),
    /// Ends the hold with this ID. Returns `Done`.
    End(u64),
    /// Returns the sorted `Hashes` of the next chunks. Only the last page has fewer than 1,024.
    List(FileHolder, Option<ChunkHash>),
    /// Returns a listed `Chunk`, or `Done` if a deletion from before the hold has removed it.
    Get(FileHolder, ChunkHash),
    /// Lets a [`FileHolder`] share the chunks that others already store. The fields are its ID, the IDs of the others,
    /// and the wanted chunks. Returns the `Hashes` of the chunks that are still missing.
    Link(BatchId, Vec<BatchId>, Vec<ChunkHash>),
    /// Stores a chunk, even if the cluster state lacks its holder. Returns `Done`.
    Put(FileHolder, Bytes),
    /// Returns the Raft `Group`, which differs once the cluster has been created again.
    Group,
}

/// The progress of an audit, which compares the references of a holder with its stored chunks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditCursor {
    pub(crate) member: usize,
    pub(crate) series: usize,
    pub(crate) position: u64,
}

/// The outcome of one part of an audit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audit {
    /// The chunks before this cursor exist.
    Continue(AuditCursor),
    /// All remaining chunks exist.
    Complete,
    /// A chunk is lost.
    Missing,
    /// The part has timed out, a node is unreachable, or the batch has changed meanwhile.
    Unknown,
}
