//! The requests about stored files and storage workers.

use phalanx_base::NodeId;
use phalanx_jobs::items::BatchId;
use serde::{Deserialize, Serialize};

use crate::model::backup::{Audit, AuditCursor, BackupRequest};

/// A request about the storage of files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageRequest {
    /// Returns the `Files` of a batch or pipeline.
    Describe(BatchId),
    /// Frees the name of an incomplete submission, and keeps its files for a day. Returns `Done`.
    Abandon(BatchId),
    /// Returns the `Workers`.
    Workers,
    /// Changes the list of storage workers. Returns `Done`.
    Change(NodeId, WorkerChange),
    /// A step of a backup or restore, whose response is not a [`StorageResponse`].
    Backup(BackupRequest),
    /// Returns the next part of the `Audit` of a batch or pipeline, for a backup.
    Audit(BatchId, AuditCursor),
    /// Returns the size of the caller's result `Cache`.
    Cache {
        /// Whether to select the caches of all users, which only an admin may do.
        is_for_all: bool,
        /// Whether to remove the results afterwards.
        clears: bool,
    },
    /// Returns the `Findings` of the background audit. Version 0.1.14 refuses this.
    Findings,
    /// Returns the `CurrentFindings` for one batch or pipeline, or for all, without waiting for the audit's pending work.
    /// Version 0.1.15 refuses this.
    CurrentFindings(Option<BatchId>),
}

/// A change of the list of storage workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerChange {
    /// Adds the worker, or cancels its retirement.
    Add,
    /// Removes the worker once other nodes have its files.
    Retire,
    /// Removes the worker at once.
    Forget,
}

/// The response to a [`StorageRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageResponse {
    /// The request has taken effect.
    Done,
    /// The state of a batch's files.
    Files(StoredFiles),
    /// The storage workers, and whether new files go to them.
    Workers(Vec<StorageWorker>, bool),
    /// The outcome of one part of an audit.
    Audit(Audit),
    /// The selected users that have cached results.
    Cache(Vec<CacheUsage>),
    /// The ID of the Raft group.
    Group(Option<u64>),
    /// The names of the batches, schedules and artifacts whose files have a problem.
    Findings(FileFindings<String>),
    /// The IDs of the holders whose files have a problem.
    CurrentFindings(FileFindings<BatchId>),
}

/// The holders whose files have a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFindings<T> {
    /// The holders with a file that no node has.
    pub lost: Vec<T>,
    /// The holders with a file that only unreachable nodes may have.
    pub unavailable: Vec<T>,
    /// The holders with a file that has too few reachable copies.
    pub short: Vec<T>,
    /// Whether all copies have been counted since a node last started or stopped, and no sign of a loss awaits its check.
    pub is_complete: bool,
}

/// The size of one user's result cache.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CacheUsage {
    /// The user.
    pub owner: String,
    /// The number of entries.
    pub entries: u64,
    /// The size of all replicas, including what batches share.
    pub bytes: u64,
    /// Whether a node has not answered.
    pub is_partial: bool,
}

/// The files of a batch or pipeline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFiles {
    /// The size of all replicas, including what other batches share.
    pub bytes: u64,
    /// The number of nodes that have any.
    pub nodes: u32,
    /// The number of nodes that may have some, and have not answered.
    pub unanswered: u32,
    /// Whether a file was found to have too few reachable replicas.
    pub is_short: bool,
    /// Whether a file was found that no node has.
    pub is_lost: bool,
    /// Whether a file was found that only nodes which have not answered may have.
    pub is_unavailable: bool,
}

/// A worker that stores files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageWorker {
    /// The worker's name.
    pub node: NodeId,
    /// The worker's condition.
    pub state: StorageState,
    /// The stored bytes and their limit, unless the worker is unreachable.
    pub bytes: Option<(u64, u64)>,
}

/// The condition of a storage worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageState {
    /// The worker accepts files.
    Ready,
    /// The worker has reached its limit, or its disk's reserve.
    Full,
    /// The worker has found damaged files, or cannot read a database.
    Damaged,
    /// The worker's files are being copied to other nodes.
    Retiring,
    /// The worker's store does not respond.
    Unreachable,
    /// The worker runs without `store-files`. The metrics count it as unreachable.
    Unconfigured,
}

impl StorageState {
    pub(crate) const ALL: [Self; 5] =
        [Self::Ready, Self::Full, Self::Damaged, Self::Retiring, Self::Unreachable];

    /// Returns the name in metrics and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["ready", "full", "damaged", "retiring", "unreachable", "unconfigured"][self as usize]
    }
}
