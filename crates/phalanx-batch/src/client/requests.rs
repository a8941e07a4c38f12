//! A typed method for each request that the front ends send, apart from those of the writer and the reader.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use phalanx_base::NodeId;
use phalanx_jobs::items::{BatchId, InputRequest, Item};

use super::{Batches, unexpected};
use crate::model::backend::{Change, EXPIRED_RANGES_MAX, Request, Response, WAIT_MAX};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::revision::{Amendment, Patch};
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::model::{ItemResult, LiveAttempt, RunId, RunningItem, RunningItems, Spec, Status};

/// The indexes of all items.
pub const ALL_ITEMS: Range<u64> = 0..u64::MAX;

/// The timeout for cancelling or removing the batch of a client that gives up.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of the end of a log that is returned as text.
pub const TAIL_BYTES: usize = 64 << 10;

/// The number of items that one request asks for.
const INDEXES_MAX: usize = 4_096;

#[doc(hidden)]
impl Batches {
    /// Returns the batch, step or pipeline with this name or ID.
    pub async fn find(&self, name: &str) -> Result<Status, BatchError> {
        match self.call(Request::Find(name.to_owned())).await? {
            Response::Status(status) => Ok(*status),
            _ => Err(unexpected()),
        }
    }

    /// Returns the items at these indexes, in the same order.
    pub async fn items(&self, id: BatchId, indexes: &[u64]) -> Result<Vec<Item>, BatchError> {
        let mut items = Vec::new();
        while items.len() < indexes.len() {
            let wanted = indexes[items.len()..].iter().copied().take(INDEXES_MAX).collect();
            match self.call(Request::Items(id, wanted)).await? {
                Response::Items(page) if !page.is_empty() => items.extend(page),
                _ => return Err(unexpected()),
            }
        }
        Ok(items)
    }

    /// Returns a batch's status once it is finished, or after `wait`.
    pub async fn status(&self, id: BatchId, wait: Duration) -> Result<Status, BatchError> {
        match self.call(Request::Status { id, wait }).await? {
            Response::Status(status) => Ok(*status),
            _ => Err(unexpected()),
        }
    }

    /// Waits until a batch is known to be finished.
    pub async fn final_status(&self, id: BatchId) -> Result<Status, BatchError> {
        let batches = self.persistent();
        loop {
            let status = batches.status(id, WAIT_MAX).await?;
            if status.is_settled() {
                return Ok(status);
            }
        }
    }

    /// Returns some of the batches whose names sort after `name`, or none at the end.
    pub async fn list_after(&self, name: String) -> Result<Vec<Status>, BatchError> {
        match self.call(Request::List(name)).await? {
            Response::List(page) => Ok(page),
            _ => Err(unexpected()),
        }
    }

    /// Checks that the cluster would accept a batch, and returns the warnings.
    pub async fn check(&self, spec: Spec) -> Result<Vec<String>, BatchError> {
        match self.call(Request::Check(Box::new(spec))).await? {
            Response::Warnings(warnings) => Ok(warnings),
            _ => Err(unexpected()),
        }
    }

    /// Fails unless the caller may read the values and the output of a batch's items.
    pub async fn check_readable(&self, id: BatchId) -> Result<(), BatchError> {
        self.call(Request::Items(id, Vec::new())).await.map(drop)
    }

    pub async fn change(&self, id: BatchId, change: Change) -> Result<(), BatchError> {
        self.call(Request::Change(id, change)).await.map(drop)
    }

    /// Changes settings or retries items, and returns the warnings. A plain retry also works with older control nodes.
    pub async fn amend(&self, id: BatchId, amendment: Amendment) -> Result<Vec<String>, BatchError> {
        let is_plain = amendment.patch == Patch::default();
        let request = match amendment.retry {
            Some((round, indexes)) if is_plain && indexes.is_empty() => {
                Request::Change(id, Change::Retry(round))
            }
            Some((round, indexes)) if is_plain => Request::RetryItems { id, round, indexes },
            _ => Request::Amend(id, Box::new(amendment)),
        };

        match self.call(request).await? {
            Response::Warnings(warnings) => Ok(warnings),
            _ => Ok(Vec::new()),
        }
    }

    /// Restarts the lease of a batch.
    pub async fn renew(&self, id: BatchId) -> Result<(), BatchError> {
        self.call(Request::Renew(id)).await.map(drop)
    }

    /// Removes a batch or pipeline, whether or not it has started. Returns whether that is confirmed in time.
    pub async fn withdraw(&self, id: BatchId) -> bool {
        let remove = async {
            // Cancelling fails if the batch is missing or has not started, and then it is not needed.
            let _ = self.change(id, Change::Cancel).await;
            self.change(id, Change::Remove).await
        };
        matches!(select(pin!(remove), pin!(self.sleep(CLEANUP_TIMEOUT))).await, Either::Left((Ok(()), _)))
    }

    /// Cancels items as [`Request::CancelItems`] describes, and returns the cancelled ones.
    pub async fn cancel_items(
        &self,
        id: BatchId,
        indexes: Vec<u64>,
        kills: bool,
        cursor: u64,
    ) -> Result<Vec<Range<u64>>, BatchError> {
        match self.call(Request::CancelItems { id, indexes, kills, cursor }).await? {
            Response::Indexes(cancelled) => Ok(cancelled),
            _ => Err(unexpected()),
        }
    }

    /// Returns the items that workers last reported as running, without contacting the workers.
    pub async fn running_indexes(&self, id: BatchId) -> Result<Vec<Range<u64>>, BatchError> {
        match self.call(Request::Running(id)).await? {
            Response::Indexes(running) => Ok(running),
            _ => Err(unexpected()),
        }
    }

    /// Returns the items among `indexes` whose results have expired, unless the control node is too old to list them. The
    /// list is complete up to the index that comes with it.
    pub async fn expired_items(
        &self,
        id: BatchId,
        indexes: Range<u64>,
    ) -> Result<Option<(Vec<Range<u64>>, u64)>, BatchError> {
        match self.call(Request::Expired(id, indexes.clone())).await {
            Ok(Response::Indexes(expired)) => {
                let end = expired.get(EXPIRED_RANGES_MAX - 1).map_or(indexes.end, |last| last.end);
                Ok(Some((expired, end)))
            }
            Ok(_) => Err(unexpected()),
            Err(error) if error.kind() == BatchErrorKind::Unsupported => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns all running items among `indexes`. They are unknown if the control node is too old to list them.
    pub async fn running_items(&self, id: BatchId, indexes: Range<u64>) -> Result<RunningItems, BatchError> {
        match self.list_running(id, indexes).await {
            Err(error) if error.kind() == BatchErrorKind::Unsupported => Ok(RunningItems::default()),
            running => running,
        }
    }

    /// Like [`running_items`](Self::running_items), but fails if the control node is too old.
    pub async fn list_running(&self, id: BatchId, indexes: Range<u64>) -> Result<RunningItems, BatchError> {
        let mut all = RunningItems { next: Some(indexes.start), is_known: true, ..RunningItems::default() };
        while let Some(first) = all.next {
            let Response::RunningItems(page) =
                self.call(Request::RunningItems(id, first..indexes.end)).await?
            else {
                return Err(unexpected());
            };

            all.items.extend(page.items);
            all.next = page.next;
            all.is_known &= page.is_known;
            all.now_ms = all.now_ms.max(page.now_ms);
        }
        Ok(all)
    }

    /// Returns the attempts among `indexes` that a cancellation has stopped.
    pub async fn stopped_attempts(
        &self,
        id: BatchId,
        mut indexes: Range<u64>,
    ) -> Result<Vec<ItemResult>, BatchError> {
        let mut all = Vec::new();
        while !indexes.is_empty()
            && let Some(Response::Stopped(page)) =
                self.call_if_supported(Request::Stopped(id, indexes.clone())).await?
            && let Some(last) = page.last()
        {
            indexes.start = last.index + 1;
            all.extend(page);
        }
        Ok(all)
    }

    /// Returns the batch's name and the index of each item that a worker runs, if they are known.
    pub async fn worker_items(
        &self,
        worker: NodeId,
    ) -> Result<Option<Vec<(String, u64, LiveAttempt)>>, BatchError> {
        match self.call(Request::WorkerItems(worker)).await? {
            Response::WorkerItems(items) => Ok(items),
            _ => Err(unexpected()),
        }
    }

    /// Returns a piece of a running attempt's standard output and standard error, from these offsets on.
    pub async fn live_output(
        &self,
        id: BatchId,
        worker: NodeId,
        run: RunId,
        offsets: [u64; 2],
    ) -> Result<Option<[Bytes; 2]>, BatchError> {
        match self.call(Request::Output { id, worker, run, offsets }).await? {
            Response::Output(pieces) => Ok(pieces),
            _ => Err(unexpected()),
        }
    }

    /// Returns the ends of a running item's standard output and standard error, if its worker provides them.
    pub async fn live_tails(&self, id: BatchId, item: RunningItem) -> Result<Option<[Bytes; 2]>, BatchError> {
        let Some(LiveAttempt { run, sizes: Some(sizes), .. }) = item.live else { return Ok(None) };
        self.live_output(id, item.worker, run, sizes.map(|size| size.saturating_sub(TAIL_BYTES as u64))).await
    }

    /// Waits briefly for items to request the inputs that the client holds.
    pub async fn input_requests(&self, id: BatchId) -> Result<Vec<(NodeId, InputRequest)>, BatchError> {
        match self.persistent().call(Request::InputRequests(id)).await? {
            Response::InputRequests(requests) => Ok(requests),
            _ => Err(unexpected()),
        }
    }

    /// Returns the route for answering such a request directly, if the worker accepts connections.
    pub async fn input_route(
        &self,
        id: BatchId,
        worker: NodeId,
        token: u128,
    ) -> Result<Option<Bytes>, BatchError> {
        match self.call(Request::InputRoute(id, worker, token)).await? {
            Response::Route(route) => Ok(Some(route)),
            _ => Ok(None),
        }
    }

    /// Returns whether the provisioned workers share the control node's file system.
    pub async fn shares_files(&self) -> Result<bool, BatchError> {
        Ok(matches!(self.call_if_supported(Request::SharesFiles).await?, Some(Response::SharesFiles(true))))
    }

    /// Sends a request about stored files. A change has no response.
    pub async fn storage(&self, request: StorageRequest) -> Result<Option<StorageResponse>, BatchError> {
        match self.call(Request::Storage(request)).await? {
            Response::Storage(response) => Ok(Some(response)),
            _ => Ok(None),
        }
    }

    /// Sends an optional request. Returns `None` if the control node is too old for it.
    async fn call_if_supported(&self, request: Request) -> Result<Option<Response>, BatchError> {
        match self.call(request).await {
            Err(error) if error.kind() == BatchErrorKind::Unsupported => Ok(None),
            response => response.map(Some),
        }
    }
}
