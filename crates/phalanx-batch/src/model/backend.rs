//! The requests about batches that every control node serves.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::NodeId;
use phalanx_jobs::items::{BatchId, ChunkHash, InputRequest, Item};
use phalanx_node::OperatorToken;
use phalanx_node::internal::Claimant;
use serde::{Deserialize, Serialize};

use crate::model::artifact::ArtifactRequest;
use crate::model::error::BatchError;
use crate::model::quota::{Quota, UsageReport};
use crate::model::revision::Amendment;
use crate::model::schedule::{ScheduleRequest, ScheduleRun, ScheduleStatus};
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::model::{ItemResult, Items, LiveAttempt, RunId, RunningItems, Spec, Status};

/// The longest time for which a long-polling request waits for a batch's status or results to change.
pub const WAIT_MAX: Duration = Duration::from_secs(20);

/// The limit on the indexes of one [`Request::CancelItems`].
pub const CANCELLED_MAX: usize = 4_096;

/// The limit on the ranges in the response to a [`Request::Expired`].
pub(crate) const EXPIRED_RANGES_MAX: usize = 4_096;

/// The limit on the delay of a [`Request::Push`].
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// A control node's batch service, in this process or over a connection.
pub trait Backend: Send + Sync {
    /// Sends a request once.
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, BatchError>>;

    /// Starts to connect for the transfer of chunks, in parallel with the requests that precede it.
    fn prepare_transfers(&self) {}
}

/// The operator on whose behalf a request is served.
pub trait Principal: Send + Sync {
    /// Returns the name that identifies the owner of a batch.
    fn name(&self) -> &str;
    /// Returns the name of the operator's login. Several logins can have one [`name`](Self::name).
    fn login(&self) -> &str {
        self.name()
    }
    /// Returns whether the operator may change the batches of others.
    fn is_admin(&self) -> bool;
    /// Checks the permission to run a job class.
    ///
    /// # Errors
    /// Returns the message for the operator.
    fn may_run(&self, class: &str) -> Result<(), String>;
    /// Checks the permission to read the results, logs and files that items of a job class have produced.
    ///
    /// # Errors
    /// Returns the message for the operator.
    fn may_read_output(&self, class: &str) -> Result<(), String> {
        self.may_run(class)
    }
    /// Returns the credential on which the operator's schedules depend.
    fn identity(&self) -> Identity {
        Identity::Operator { issued_ms: None }
    }
}

/// Returns the standing of `principal` at a limit that all users share.
pub(crate) fn claimant(principal: &dyn Principal) -> Claimant {
    if principal.is_admin() { Claimant::Admin } else { Claimant::User }
}

/// How the owner of a schedule has authenticated, which decides what revokes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Identity {
    /// With the cluster's secret or an agent's socket, or as the application. It cannot be revoked.
    Cluster,
    /// With a certificate, or at the application. Revoking the name revokes it.
    Operator {
        /// When the certificate was issued. `None` stands for the time of the request.
        issued_ms: Option<u64>,
    },
    /// With a token, of which these are the claims. Revoking the name or the token revokes it.
    Token(OperatorToken),
}

/// A request. Repeating one has no further effect. It and its response have at most 480 KiB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Validates a spec and checks that a worker could run it, without creating a batch. Returns `Warnings`.
    Check(Box<Spec>),
    /// Creates a batch after the same checks. Returns `Warnings`.
    Create {
        /// The batch's ID.
        id: BatchId,
        /// The batch's settings.
        spec: Box<Spec>,
        /// The first items.
        items: Items,
        /// A change that takes effect in the same transaction. Without one, the batch is `Submitting`.
        start: Option<Start>,
    },
    /// Appends items to a batch that is `Submitting` or open. Returns `Added`.
    Add {
        /// The batch.
        id: BatchId,
        /// The idempotency key of these items. A key that was used for other items is a conflict.
        key: u128,
        /// The items.
        items: Items,
        /// Whether the input ends with these items. A repetition must agree, which detects a longer or
        /// shorter input.
        is_last: bool,
    },
    /// Changes a batch, or all steps of a pipeline. Returns `Done`.
    ///
    /// A step is started and removed only with its pipeline. A retry of a step includes the steps that depend on it.
    Change(BatchId, Change),
    /// Stores a chunk of a batch that has not succeeded. Returns `Done`.
    PutChunk(BatchId, Bytes),
    /// Returns a `Chunk`.
    GetChunk(BatchId, ChunkHash),
    /// Returns a `List` of the batches and pipelines whose names follow this one, sorted by name. An empty list is the
    /// end. Steps appear only within their pipeline.
    List(String),
    /// Returns the `Status` of the batch, step or pipeline with this name, or with this ID in hexadecimal.
    Find(String),
    /// Returns the `Status` of a batch or pipeline as soon as it is finished, or after `wait`.
    Status {
        /// The batch.
        id: BatchId,
        /// The longest wait, of at most 20 seconds.
        wait: Duration,
    },
    /// Returns `Results` in the order in which they were recorded.
    Results {
        /// The batch.
        id: BatchId,
        /// The first page, counted from 0.
        cursor: u64,
        /// The attempts to return.
        filter: Filter,
        /// How long to wait for a result, up to 20 seconds.
        wait: Duration,
    },
    /// Returns the `Items` at these indexes, or as many of the first ones as fit.
    Items(BatchId, Vec<u64>),
    /// Restarts the [lease](Spec::lease) of a batch. Returns `Done`.
    Renew(BatchId),
    /// Gives items a final result with the cause `Cancelled`. Returns the `Indexes` of those that have one recorded.
    CancelItems {
        /// The batch.
        id: BatchId,
        /// At most [`CANCELLED_MAX`] items.
        indexes: Vec<u64>,
        /// Whether to cancel and kill items that may have started. Otherwise a returned item has never started, and
        /// starts only if the batch's failures are retried.
        kills: bool,
        /// A cursor of `Results` before which none of the items has a result. The search for them begins there.
        cursor: u64,
    },
    /// Returns the `Indexes` of the items that workers last reported as running, or none if the scheduler does not
    /// respond.
    Running(BatchId),
    /// A request about schedules.
    Schedule(ScheduleRequest),
    /// A step in the upload of a job's artifact.
    Artifact {
        /// The job's class, which the caller must be allowed to run.
        class: String,
        /// The artifact's root chunk.
        hash: ChunkHash,
        /// The step.
        request: ArtifactRequest,
    },
    /// Returns the new `InputRequests` of a batch, or none after about a second. Each is returned only once.
    InputRequests(BatchId),
    /// Returns the `RunningItems` among these indexes. Reads no results.
    RunningItems(BatchId, Range<u64>),
    /// Returns the `WorkerItems` of all batches on one worker.
    WorkerItems(NodeId),
    /// Returns the `Output` of a running attempt.
    Output {
        /// The batch.
        id: BatchId,
        /// The attempt's worker.
        worker: NodeId,
        /// The attempt.
        run: RunId,
        /// The offsets in standard output and standard error.
        offsets: [u64; 2],
    },
    /// Returns the first `Stopped` attempts among these indexes, or none if there are no more.
    Stopped(BatchId, Range<u64>),
    /// Retries the given items, which have failed or lost their files. Returns `Done` or `Warnings`.
    RetryItems {
        /// The batch.
        id: BatchId,
        /// The round that the caller has seen. Items that were reopened since then are skipped.
        round: u32,
        /// The items, each of which must have failed.
        indexes: Vec<u64>,
    },
    /// Adds to a batch those of at most 1,024 chunks that its owner has already stored. Returns the `Hashes` of the
    /// others, or `Done` if there is nothing to link from, now or later.
    Link(BatchId, Vec<ChunkHash>),
    /// A request about stored files. Returns `Storage`.
    Storage(StorageRequest),
    /// Returns a `Route` for reading a batch's chunks, or with `true` for adding some, or `Done` if it does not use
    /// storage workers. Without a batch, the route is empty, and only shows that the cluster has storage workers.
    Route(Option<(BatchId, bool)>),
    /// Changes the settings of a batch, or of steps of a pipeline. Returns `Warnings`.
    Amend(BatchId, Box<Amendment>),
    /// Returns a `Route` for answering a worker's input request with this token, or `Done` if it accepts no peers.
    InputRoute(BatchId, NodeId, u128),
    /// Asks whether the provisioned workers share the control node's file system.
    SharesFiles,
    /// Returns the `Usage` of this month, or of the current one.
    Usage(Option<String>),
    /// Returns the `Quotas`.
    Quotas,
    /// Sets or removes a user's quota. Returns `Done`.
    SetQuota(String, Option<Quota>),
    /// Appends one item to a queue. Returns `Pushed`.
    Push {
        /// The queue.
        id: BatchId,
        /// The idempotency key. If it has added an item before, that one is returned, whatever its value.
        key: u128,
        /// The item.
        item: Item,
        /// The time before which the item does not start.
        delay: Duration,
    },
    /// Returns the `Indexes` of those of these items whose results have expired.
    Expired(BatchId, Range<u64>),
}

/// The end of a batch's submission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// Whether the batch is a queue, which accepts items until it is closed. In a pipeline, this applies to the steps
    /// that depend on no other.
    pub is_open: bool,
}

/// A change of a batch's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Accepts the batch, and starts its items.
    Start(Start),
    /// Refuses further items, so that a queue can finish.
    Close,
    /// Starts no further items.
    Pause,
    /// Ends a pause.
    Resume,
    /// Stops the running items, and starts no further ones.
    Cancel,
    /// Retries the items that failed in this round, and continues a batch that was cancelled or aborted.
    Retry(u32),
    /// Deletes a batch that is finished or `Submitting`, or has a lease.
    Remove,
}

/// A selection of recorded attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// The result of each item, without superseded failures.
    Final,
    /// Like `Final`, but only failures.
    Failed,
    /// Every attempt of the item at this index.
    Item(u64),
    /// Every attempt, without its output, log and files.
    Timings,
    /// Like `Final`, with the failed attempts that led to each result.
    Attempts,
    /// Like `Attempts` for a range of items, without logs and files. A caller who may not read output gets
    /// the contents of `Timings`.
    Summaries {
        /// The first index.
        first: u64,
        /// The index after the last one.
        end: u64,
        /// Whether to select only final failures.
        only_failed: bool,
    },
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// The request has taken effect.
    Done,
    /// The batch is acceptable, with these caveats.
    Warnings(Vec<String>),
    /// The items are in the batch.
    Added {
        /// The index of the first item.
        first: u64,
        /// Whether an earlier request with the same key had added them.
        is_repeated: bool,
    },
    /// A chunk.
    Chunk(Bytes),
    /// Some batches.
    List(Vec<Status>),
    /// One batch.
    Status(Box<Status>),
    /// Some results.
    Results {
        /// The selected attempts, which may be none although more follow.
        results: Vec<ItemResult>,
        /// The cursor of the next request.
        cursor: u64,
        /// Whether the cursor has reached the last recorded page.
        is_caught_up: bool,
        /// Whether it has, and the batch is finished.
        is_end: bool,
    },
    /// Some items.
    Items(Vec<Item>),
    /// The indexes of some items, in ascending order.
    Indexes(Vec<Range<u64>>),
    /// One schedule.
    Schedule(Box<ScheduleStatus>),
    /// Some schedules.
    Schedules(Vec<ScheduleStatus>),
    /// A run of a schedule.
    ScheduleRun(ScheduleRun),
    /// The hashes of some chunks.
    Hashes(Vec<ChunkHash>),
    /// The workers whose items wait for inputs from the client.
    InputRequests(Vec<(NodeId, InputRequest)>),
    /// Some running items.
    RunningItems(RunningItems),
    /// The name of the batch and the index of each item, or `None` if the worker is too old or did not respond.
    WorkerItems(Option<Vec<(String, u64, LiveAttempt)>>),
    /// A piece of standard output and of standard error, or `None` if the attempt has ended or is unreachable.
    Output(Option<[Bytes; 2]>),
    /// Attempts that a cancellation has stopped and no retry has superseded, sorted by index.
    Stopped(Vec<ItemResult>),
    /// The response to a request about stored files.
    Storage(StorageResponse),
    /// The encoded addresses of the storage workers, with tickets.
    Route(Bytes),
    /// Whether the provisioned workers share the control node's file system.
    SharesFiles(bool),
    /// The usage of all users.
    Usage(UsageReport),
    /// The quotas by user.
    Quotas(BTreeMap<String, Quota>),
    /// The item is in the queue.
    Pushed {
        /// The item's index.
        index: u64,
        /// A cursor of `Results` before which the item has none.
        cursor: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_jobs::items::Command;
    use phalanx_jobs::items::artifact::Entry;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("requests": Request, Response, BatchError, Command, Entry);
    }
}
